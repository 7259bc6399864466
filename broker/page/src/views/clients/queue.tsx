// The messages that wait in the queue of a client's session. An operator can cancel those that have not been sent.
import { Inbox } from 'lucide-preact'
import { useState } from 'preact/hooks'
import { hasStatus, request, routePath } from '../../api/client'
import { PAGE_SIZE } from '../../api/paging'
import { useApi } from '../../api/polling'
import type { DeleteResponse, ListItem, SessionDetails } from '../../api/types'
import { useHasRole } from '../../shell/context'
import { Card } from '../../ui/card'
import { ConfirmDialog } from '../../ui/dialog'
import { Alert, EmptyState, StatusBadge, type Tone } from '../../ui/feedback'
import { NO_VALUE } from '../../ui/format'
import { type Column, Pagination, Table, usePagination } from '../../ui/table'
import { ClientLink, Time } from '../../ui/text'
import { MessageContent } from '../shared-groups/messages'

/** Pages are small by default, because each message comes with its whole payload. */
const MESSAGES_PER_PAGE = 5
const MESSAGE_ROUTE = 'sessions/{clientid}/messages/{id}'

type QueuedMessage = ListItem<'sessions/{clientid}/messages'>
type CancelOutcome = { tone: Tone; text: string }

const cancelMessage = async (clientid: string, id: string): Promise<CancelOutcome> => {
  try {
    const path = routePath(MESSAGE_ROUTE, { clientid, id })
    const response = await request<DeleteResponse<typeof MESSAGE_ROUTE>>(path, { method: 'DELETE' })
    return response.may_have_been_sent
      ? { tone: 'warning', text: "The message is cancelled, but may have been sent before the client's node failed." }
      : { tone: 'good', text: 'The message is cancelled.' }
  } catch (cause) {
    if (hasStatus(cause, 404)) return { tone: 'warning', text: 'Too late: the message is no longer in the queue.' }
    // The dialog shows a 409 in the node's words: it is too late, or an upgrade is not finalized.
    throw cause
  }
}

const deliveryStatus = ({ sent }: QueuedMessage) => {
  if (typeof sent !== 'boolean') return 'unknown'
  return sent ? 'sent' : 'waiting'
}

const COLUMNS: Column<QueuedMessage>[] = [
  { header: 'Content', cell: (item) => <MessageContent message={item.message} /> },
  { header: 'Status', cell: (item) => <StatusBadge status={deliveryStatus(item)} /> },
  {
    header: 'From',
    desktopOnly: true,
    cell: (item) => (item.from_clientid ? <ClientLink clientId={item.from_clientid} /> : NO_VALUE),
  },
  { header: 'Published', desktopOnly: true, cell: (item) => <Time at={item.queued_at} /> },
  { header: 'Expires', desktopOnly: true, cell: (item) => (item.expires_at ? <Time at={item.expires_at} /> : 'Never') },
]

export const QueueCard = ({ session: { clientid, online } }: { session: SessionDetails }) => {
  const [limit, setLimit] = useState(MESSAGES_PER_PAGE)
  const pagination = usePagination(limit)
  const { data, error, refresh } = useApi(
    'sessions/{clientid}/messages',
    { clientid, limit, cursor: pagination.cursor },
    { version: online },
  )
  // The dialog is outside the table, so that it stays open if its message is delivered meanwhile.
  const [selected, setSelected] = useState<QueuedMessage>()
  const [outcome, setOutcome] = useState<CancelOutcome>()
  const select = (item: QueuedMessage) => {
    setOutcome(undefined)
    setSelected(item)
  }
  const actionColumn: Column<QueuedMessage> = {
    header: 'Actions',
    alignRight: true,
    cell: (item) =>
      !item.sent && (
        <div class="row-actions">
          <button type="button" class="danger" onClick={() => select(item)}>
            Cancel
          </button>
        </div>
      ),
  }
  const columns = useHasRole('operator') ? [...COLUMNS, actionColumn] : COLUMNS
  const showMore = limit < PAGE_SIZE && data?.next && (
    <button type="button" onClick={() => setLimit(PAGE_SIZE)}>
      Show {PAGE_SIZE}
    </button>
  )
  return (
    <Card title="Queued messages" subtitle="oldest first" actions={showMore}>
      {outcome && (
        <Alert tone={outcome.tone} role="status">
          {outcome.text}
        </Alert>
      )}
      <Table
        label="Queued messages"
        rows={data?.items}
        rowKey={(item) => item.id}
        error={error}
        columns={columns}
        empty={
          <EmptyState icon={Inbox} title={pagination.cursor ? 'No further messages' : 'No queued messages'}>
            Messages stay here until the client acknowledges them.
          </EmptyState>
        }
      />
      <Pagination pagination={pagination} next={data?.next} />
      {selected && (
        <ConfirmDialog
          label="Cancel message"
          question="Cancel this message?"
          isDestructive
          action={() => cancelMessage(clientid, selected.id).then(setOutcome)}
          onDone={refresh}
          onClose={() => setSelected(undefined)}
        >
          The message to <code>{selected.topic}</code> is removed from this client's queue. Other subscribers still
          receive it.
        </ConfirmDialog>
      )}
    </Card>
  )
}
