// Actions on all clients that match a search. They affect the clients that were counted for the confirmation, and no others.
import { useState } from 'preact/hooks'
import { ApiError, get, request } from '../../api/client'
import { useMutation } from '../../api/mutation'
import { useHasRole } from '../../shell/context'
import { ConfirmDialog } from '../../ui/dialog'
import { ErrorAlert } from '../../ui/feedback'
import { formatCount, formatNumber } from '../../ui/format'
import { CodeList } from '../../ui/text'

const BATCH_SIZE = 1_000
const MAX_CLIENTS = 100_000
const EXAMPLE_COUNT = 5

export type SessionFilters = Record<'text' | 'online' | 'node' | 'tenant', string>

interface BulkAction {
  label: string
  /** The action's name in the API. */
  name: string
  consequence: string
  needsConnection?: boolean
}

const BULK_ACTIONS: BulkAction[] = [
  {
    label: 'Disconnect',
    name: 'disconnect',
    needsConnection: true,
    consequence: 'Closes their connections. Most clients reconnect.',
  },
  {
    label: 'Block',
    name: 'block',
    consequence: 'Creates a block rule for each client, which refuses it until the rule is deleted.',
  },
  {
    label: 'Delete',
    name: 'forget',
    consequence: 'Disconnects the clients and permanently deletes their sessions, subscriptions and queued messages.',
  },
]

const findClientIds = async (filters: SessionFilters) => {
  const clientIds: string[] = []
  let cursor: string | null | undefined
  do {
    const page = await get('sessions', { ...filters, limit: BATCH_SIZE, cursor })
    clientIds.push(...page.items.map((session) => session.clientid))
    if (clientIds.length > MAX_CLIENTS)
      throw new ApiError(
        0,
        `More than ${formatNumber(MAX_CLIENTS)} clients match. Narrow the search, or use a block rule.`,
      )
    cursor = page.next
  } while (cursor)
  if (clientIds.length === 0)
    throw new ApiError(
      0,
      filters.online === 'true' ? 'None of these clients is online.' : 'No client matches any more.',
    )
  return clientIds
}

interface Selection {
  action: BulkAction
  clientIds: string[]
}

const BulkConfirmation = ({
  action,
  clientIds,
  onClose,
  onDone,
}: Selection & { onClose: () => void; onDone: () => void }) => {
  // After a failure, a second attempt continues with the batch that failed.
  const [doneCount, setDoneCount] = useState(0)
  const label = `${action.label} ${formatCount(clientIds.length, 'client')}`
  const applyInBatches = async () => {
    for (let start = doneCount; start < clientIds.length; start += BATCH_SIZE) {
      await request('sessions', {
        method: 'POST',
        body: { action: action.name, clientids: clientIds.slice(start, start + BATCH_SIZE) },
      })
      setDoneCount(Math.min(clientIds.length, start + BATCH_SIZE))
    }
  }
  return (
    <ConfirmDialog
      label={label}
      question={`${label}?`}
      isDestructive
      action={applyInBatches}
      onClose={onClose}
      onDone={onDone}
    >
      <div class="stack">
        <p>{action.consequence}</p>
        <p>
          <CodeList values={clientIds.slice(0, EXAMPLE_COUNT)} />
          {clientIds.length > EXAMPLE_COUNT && ` and ${formatNumber(clientIds.length - EXAMPLE_COUNT)} more`}
        </p>
        {doneCount > 0 && (
          <p role="status">
            {formatNumber(doneCount)} of {formatNumber(clientIds.length)} done
          </p>
        )}
      </div>
    </ConfirmDialog>
  )
}

export const BulkActions = ({ filters, onDone }: { filters: SessionFilters; onDone: () => void }) => {
  const [selection, setSelection] = useState<Selection>()
  const { isBusy, error, run } = useMutation()
  if (!useHasRole('admin')) return null
  const select = (action: BulkAction) =>
    run(async () =>
      setSelection({
        action,
        clientIds: await findClientIds(action.needsConnection ? { ...filters, online: 'true' } : filters),
      }),
    )
  return (
    <>
      {BULK_ACTIONS.filter((action) => !action.needsConnection || filters.online !== 'false').map((action) => (
        <button
          key={action.name}
          type="button"
          class={action.needsConnection ? undefined : 'danger'}
          disabled={isBusy}
          onClick={() => select(action)}
        >
          {action.label} all
        </button>
      ))}
      <ErrorAlert error={error} />
      {selection && <BulkConfirmation {...selection} onClose={() => setSelection(undefined)} onDone={onDone} />}
    </>
  )
}
