// The audit log: who changed what over HTTP, on all nodes.
import { ScrollText } from 'lucide-preact'
import { PAGE_SIZE } from '../../api/paging'
import { useApi } from '../../api/polling'
import type { ListItem } from '../../api/types'
import { useUrlFilters } from '../../shell/route'
import { Card } from '../../ui/card'
import { SearchInput } from '../../ui/controls'
import { EmptyState, MissingNodesAlert, NoMatches, StatusBadge } from '../../ui/feedback'
import { capitalize, NO_VALUE } from '../../ui/format'
import { PageHeader } from '../../ui/navigation'
import { type Column, Pagination, Table, usePagination } from '../../ui/table'
import { NodeLink, Time } from '../../ui/text'

const POLL_INTERVAL_MS = 3_000

const Result = ({ status }: { status?: number | null }) => {
  if (!status)
    return (
      <span title="The caller disconnected before the response.">
        <StatusBadge status="unknown" />
      </span>
    )
  const failure = status < 500 ? 'refused' : 'failed'
  return (
    <span title={`HTTP status ${status}`}>
      <StatusBadge status={status < 400 ? 'succeeded' : failure} />
    </span>
  )
}

const userName = (entry: ListItem<'audit'>) => entry.user ?? 'Anonymous'

const COLUMNS: Column<ListItem<'audit'>>[] = [
  { header: 'Time', cell: (entry) => <Time at={entry.time} /> },
  {
    header: 'User',
    desktopOnly: true,
    cell: (entry) => (
      <>
        {userName(entry)} {entry.role && <span class="muted">({entry.role})</span>}
      </>
    ),
  },
  {
    header: 'Action',
    cell: (entry) => (
      <>
        <div title={`${entry.method} ${entry.path}`}>{capitalize(entry.what)}</div>
        <small class="phone-only">by {userName(entry)}</small>
      </>
    ),
  },
  { header: 'Result', cell: (entry) => <Result status={entry.status} /> },
  {
    header: 'Address',
    desktopOnly: true,
    cell: (entry) =>
      entry.forwarded_for ? `${entry.forwarded_for} via ${entry.address}` : (entry.address ?? NO_VALUE),
  },
  { header: 'Node', desktopOnly: true, cell: (entry) => <NodeLink name={entry.node} /> },
]

export const AuditView = ({ parameters }: { parameters: URLSearchParams }) => {
  const [{ search }, setFilters] = useUrlFilters('#/audit', ['search'], parameters)
  const pagination = usePagination(search)
  const { data, error } = useApi(
    'audit',
    { search, limit: PAGE_SIZE, cursor: pagination.cursor },
    { intervalMs: POLL_INTERVAL_MS },
  )
  const empty = (
    <EmptyState icon={ScrollText} title="No changes yet">
      Add a user or a policy under <a href="#/access">Access control</a>, and it is recorded here.
    </EmptyState>
  )
  return (
    <>
      <PageHeader
        title="Audit log"
        description={
          <>
            Changes made on this page, with <code>rollcall ctl</code> or through the API. Published messages are not
            listed.
          </>
        }
      />
      <MissingNodesAlert nodes={data?.missing} />
      <Card>
        <div class="toolbar">
          <SearchInput
            label="Search"
            placeholder="Search by user, action, address or node"
            value={search}
            onChange={(text) => setFilters({ search: text })}
          />
        </div>
        <Table
          label="Audit log"
          rows={data?.items}
          rowKey={(entry) => `${entry.time} ${entry.node} ${entry.path}`}
          error={error}
          columns={COLUMNS}
          empty={search === '' ? empty : <NoMatches noun="changes" />}
        />
        <Pagination pagination={pagination} next={data?.next} />
      </Card>
    </>
  )
}
