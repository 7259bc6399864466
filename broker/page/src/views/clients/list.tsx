// The clients that are connected or have a session.
import { MonitorSmartphone } from 'lucide-preact'
import { get, ignoreNotFound } from '../../api/client'
import { PAGE_SIZE } from '../../api/paging'
import { usePolling } from '../../api/polling'
import type { GetResponse, Session } from '../../api/types'
import { useCluster } from '../../shell/context'
import { useUrlFilters } from '../../shell/route'
import { fullName, useTenant } from '../../shell/tenant'
import { Card } from '../../ui/card'
import { FilterSelect, ONLINE_OPTIONS, SearchInput, toOptions } from '../../ui/controls'
import { EmptyState, NoMatches, OnlineBadge } from '../../ui/feedback'
import { formatCount, formatNumber, formatProtocol, NO_VALUE } from '../../ui/format'
import { PageHeader } from '../../ui/navigation'
import { type Column, Pagination, type SortOrder, Table, usePagination } from '../../ui/table'
import { ClientLink, NodeLink, Time } from '../../ui/text'
import { Reason } from '../monitor/reasons'
import { OfflineMatches } from '../presence/table'
import { BulkActions, type SessionFilters } from './bulk-actions'

const POLL_INTERVAL_MS = 10_000
const DEFAULT_SORT = 'clientid'
const URL_PARAMETERS = ['text', 'online', 'node', 'sort', 'descending'] as const

type SessionPage = Pick<GetResponse<'sessions'>, 'items'> & Partial<GetResponse<'sessions'>>

const COLUMNS: Column<Session>[] = [
  { header: 'Client ID', sortKey: 'clientid', cell: (session) => <ClientLink clientId={session.clientid} /> },
  {
    header: 'Status',
    cell: (session) => (
      <div class="inline">
        <OnlineBadge online={session.online} />{' '}
        <Reason reason={session.disconnect_reason} detail={session.disconnect_detail} />
      </div>
    ),
  },
  {
    header: 'Since',
    sortKey: 'since',
    cell: (session) => <Time at={session.online ? session.connected_at : session.disconnected_at} />,
  },
  { header: 'Username', sortKey: 'username', desktopOnly: true, cell: (session) => session.username ?? NO_VALUE },
  { header: 'Address', sortKey: 'address', desktopOnly: true, cell: (session) => session.peername },
  { header: 'Node', desktopOnly: true, cell: (session) => <NodeLink name={session.node} /> },
  { header: 'MQTT', desktopOnly: true, cell: (session) => formatProtocol(session.proto_ver) },
  {
    header: 'Subscriptions',
    desktopOnly: true,
    alignRight: true,
    cell: (session) => formatNumber(session.subscription_count),
  },
]

/** Loads a page. In a plain search, the client with exactly that ID comes first, and is shown without waiting for the scan. */
const loadSessions = async (
  query: SessionFilters & SortOrder & { cursor?: string },
  signal: AbortSignal,
  showPartial: (page: SessionPage) => void,
) => {
  const isPlainSearch =
    query.text !== '' &&
    !query.cursor &&
    !query.online &&
    !query.node &&
    query.sort === DEFAULT_SORT &&
    !query.descending
  const findExact = async () => {
    const clientid = fullName(query.tenant, query.text)
    const session = await get('sessions/{clientid}', { clientid }, signal).catch(ignoreNotFound)
    if (session) showPartial({ items: [session] })
    return session
  }
  const [exact, page] = await Promise.all([
    isPlainSearch && findExact(),
    get('sessions', { ...query, limit: PAGE_SIZE }, signal),
  ])
  return exact
    ? { ...page, items: [exact, ...page.items.filter((session) => session.clientid !== exact.clientid)] }
    : page
}

const NoClients = () => (
  <EmptyState icon={MonitorSmartphone} title="No clients yet">
    Connect an MQTT client to any <a href="#/nodes">node</a>. Clients that have left without a session are under{' '}
    <a href="#/presence?show=all">Presence</a>.
  </EmptyState>
)

export const ClientListView = ({ parameters }: { parameters: URLSearchParams }) => {
  const cluster = useCluster()
  const [state, update] = useUrlFilters('#/clients', URL_PARAMETERS, parameters)
  const tenant = useTenant()
  const { sort, descending, ...filters } = { ...state, tenant }
  const order = { sort: sort || DEFAULT_SORT, descending: descending === 'true' }
  const pagination = usePagination(state)
  const query = { ...filters, ...order, cursor: pagination.cursor }
  const { data, error, refresh } = usePolling<SessionPage>(
    JSON.stringify(query),
    (signal, showPartial) => loadSessions(query, signal, showPartial),
    { intervalMs: POLL_INTERVAL_MS, version: cluster?.seq },
  )
  const isFiltered = Object.values(filters).some((value) => value !== '')
  const nodeNames = cluster?.groups.flatMap((group) => [...group.voters, ...group.learners]).sort() ?? []
  const sorting = {
    order,
    onChange: (next: SortOrder) => update({ sort: next.sort, descending: next.descending ? 'true' : '' }),
  }
  return (
    <>
      <PageHeader title="Clients" description="Clients that are connected or have a persistent session." />
      <Card>
        <div class="toolbar">
          <SearchInput
            label="Search"
            placeholder="Client ID, username or address"
            value={filters.text}
            onChange={(text) => update({ text })}
          />
          <FilterSelect
            label="Status"
            options={ONLINE_OPTIONS}
            value={filters.online}
            onChange={(online) => update({ online })}
          />
          <FilterSelect
            label="Node"
            options={toOptions(nodeNames)}
            value={filters.node}
            onChange={(node) => update({ node })}
          />
          <div class="actions">
            <output>{typeof data?.total === 'number' && formatCount(data.total, 'client')}</output>
            {isFiltered && data?.total !== 0 && <BulkActions filters={filters} onDone={refresh} />}
          </div>
        </div>
        <Table
          label="Clients"
          rows={data?.items}
          rowKey={(session) => session.clientid}
          error={error}
          columns={COLUMNS}
          sorting={sorting}
          empty={isFiltered ? <NoMatches noun="clients" /> : <NoClients />}
        />
        <Pagination pagination={pagination} next={data?.next} />
      </Card>
      {filters.text !== '' && filters.online !== 'true' && filters.node === '' && (
        <OfflineMatches search={filters.text} listedIds={data?.items.map((session) => session.clientid)} />
      )}
    </>
  )
}
