// The delayed messages that are waiting.
import { Timer } from 'lucide-preact'
import { request, withQuery } from '../../api/client'
import { useFullPage } from '../../api/paging'
import { useApi } from '../../api/polling'
import type { DelayedMessage, DeleteResponse } from '../../api/types'
import { useUrlFilters } from '../../shell/route'
import { fullName, useTenant } from '../../shell/tenant'
import { Card } from '../../ui/card'
import { SearchInput } from '../../ui/controls'
import { ConfirmButton } from '../../ui/dialog'
import { EmptyState, NoMatches } from '../../ui/feedback'
import { formatBytes, formatCount, NO_VALUE } from '../../ui/format'
import { PageHeader } from '../../ui/navigation'
import { type Column, Pagination, Table, usePagination } from '../../ui/table'
import { ClientLink, Time, Wrappable } from '../../ui/text'
import { ExpandablePayload } from './payload'

/** Each request scans a limited number of messages. */
const cancelMatching = async (filter: string) => {
  let cursor: string | null | undefined
  let tooLate = 0
  do {
    const path = withQuery('delayed', { filter, cursor })
    const result: DeleteResponse<'delayed'> = await request(path, { method: 'DELETE' })
    cursor = result.next
    tooLate += result.too_late
  } while (cursor)
  if (tooLate > 0) {
    throw new Error(`It was too late to cancel ${formatCount(tooLate, 'message')}. All others were cancelled.`)
  }
}

const COLUMNS: Column<DelayedMessage>[] = [
  {
    header: 'Topic',
    cell: (message) => (
      <strong>
        <Wrappable text={message.topic} />
      </strong>
    ),
  },
  { header: 'Due', cell: (message) => <Time at={message.due_at} /> },
  { header: 'Payload', cell: (message) => <ExpandablePayload message={message} /> },
  {
    header: 'Publisher',
    desktopOnly: true,
    cell: ({ clientid }) => (typeof clientid === 'string' ? <ClientLink clientId={clientid} /> : NO_VALUE),
  },
  { header: 'QoS', desktopOnly: true, cell: ({ qos, retain }) => `${qos}${retain ? ', retained' : ''}` },
  { header: 'Size', alignRight: true, desktopOnly: true, cell: (message) => formatBytes(message.size) },
]

export const DelayedView = ({ parameters }: { parameters: URLSearchParams }) => {
  const [{ filter }, update] = useUrlFilters('#/delayed', ['filter'], parameters)
  const tenant = useTenant()
  const fullFilter = tenant === '' ? filter : fullName(tenant, filter || '#')
  const pagination = usePagination(fullFilter)
  const page = useFullPage('delayed', filter === '' ? { tenant } : { filter: fullFilter }, pagination.cursor)
  const totals = useApi('delayed', { limit: 1 }, { enabled: tenant === '' })
  const refresh = () => {
    page.refresh()
    totals.refresh()
  }
  const count = page.data?.items.length ?? 0
  const actionColumn: Column<DelayedMessage> = {
    header: 'Actions',
    alignRight: true,
    cell: (message) => (
      <div class="row-actions">
        <ConfirmButton
          label="Cancel"
          requires="operator"
          isDestructive
          question={`Cancel the delayed message for ${message.topic}?`}
          action={() => request(`delayed/${encodeURIComponent(message.id)}`, { method: 'DELETE' })}
          onDone={refresh}
        >
          It will not be published. Its publisher is not notified.
        </ConfirmButton>
      </div>
    ),
  }
  const empty = (
    <EmptyState icon={Timer} title="No delayed messages">
      Publish to <code>$delayed/SECONDS/TOPIC</code> on a listener with <code>delayed_publishing</code>, and the message
      waits here.
    </EmptyState>
  )
  return (
    <>
      <PageHeader
        title="Delayed"
        description="Messages that wait to be published, in the order in which they are due."
      />
      <Card>
        <div class="toolbar">
          <SearchInput
            label="Topic filter"
            placeholder="Topic filter, such as plant/7/#"
            value={filter}
            onChange={(text) => update({ filter: text })}
          />
          {totals.data && (
            <span class="muted">
              {formatCount(totals.data.total_messages, 'message')} in the cluster,{' '}
              {formatBytes(totals.data.total_bytes)}
            </span>
          )}
          {filter !== '' && count > 0 && (
            <div class="actions">
              <ConfirmButton
                label="Cancel all"
                requires="operator"
                isDestructive
                question={`Cancel all delayed messages matching ${fullFilter}?`}
                action={() => cancelMatching(fullFilter)}
                onDone={refresh}
              >
                Cancels {page.data?.next || pagination.cursor ? 'at least ' : ''}
                {formatCount(count, 'message')}. Their publishers are not notified.
              </ConfirmButton>
            </div>
          )}
        </div>
        <Table
          label="Delayed messages"
          rows={page.data?.items}
          rowKey={(message) => message.id}
          error={page.error}
          columns={[...COLUMNS, actionColumn]}
          empty={fullFilter === '' ? empty : <NoMatches noun="messages" />}
        />
        <Pagination pagination={pagination} next={page.data?.next} />
      </Card>
    </>
  )
}
