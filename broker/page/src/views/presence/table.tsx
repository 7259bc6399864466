// The table of presence records, for the fleet view and for the client search.
import type { ComponentChildren } from 'preact'
import { PAGE_SIZE } from '../../api/paging'
import { useApi } from '../../api/polling'
import type { GetParameters, PresenceRecord } from '../../api/types'
import { fleetLink, presenceGroupLink } from '../../shell/route'
import { useTenant } from '../../shell/tenant'
import { Card } from '../../ui/card'
import { ErrorAlert, OnlineBadge, StatusBadge } from '../../ui/feedback'
import { formatDuration, formatNumber, NO_VALUE } from '../../ui/format'
import { Table } from '../../ui/table'
import { ClientLink, NodeLink, Time, Wrappable } from '../../ui/text'
import { Reason } from '../monitor/reasons'

const LIST_DEBOUNCE_MS = 250
const LIST_POLL_INTERVAL_MS = 2_000
const PAST_LIST_POLL_INTERVAL_MS = 60_000

/** Polls a page of `GET /presence`. Each request scans all clients, so it is not sent for every keystroke. */
export const usePresenceList = (parameters: GetParameters<'presence'>) =>
  useApi(
    'presence',
    { limit: PAGE_SIZE, ...parameters },
    { debounceMs: LIST_DEBOUNCE_MS, intervalMs: parameters.at ? PAST_LIST_POLL_INTERVAL_MS : LIST_POLL_INTERVAL_MS },
  )

/** Returns the last refusal, unless the client has connected or disconnected since. */
export const currentRefusal = ({ online, since, last_refusal }: PresenceRecord) =>
  !online && last_refusal && last_refusal.at >= (since ?? 0) ? last_refusal : undefined

export const GroupLinks = ({ names }: { names: string[] }) =>
  names.length === 0
    ? NO_VALUE
    : names.map((name, index) => (
        <span key={name}>
          {index > 0 && ', '}
          <a class="subtle" href={presenceGroupLink(name)}>
            <Wrappable text={name} />
          </a>
        </span>
      ))

export const PresenceBadges = ({ record }: { record: PresenceRecord }) => (
  <>
    {record.since ? <OnlineBadge online={record.online} /> : <StatusBadge status="never connected" />}
    {record.conflict && <StatusBadge status="shared ID" />}
    {record.flapping && <StatusBadge status="flapping" />}
  </>
)

const StatusCell = ({ record }: { record: PresenceRecord }) => {
  const refusal = currentRefusal(record)
  return (
    <div class="inline">
      {(record.since || !refusal) && <PresenceBadges record={record} />}
      {!record.online && <Reason reason={record.reason} detail={record.detail} />}
      {refusal && (
        <>
          <StatusBadge status="refused" />
          <Reason reason={refusal.reason} />
        </>
      )}
    </div>
  )
}

/** Returns the username, address and node of the client's latest connection or attempt. */
const latestAttempt = (record: PresenceRecord) => currentRefusal(record) ?? record

interface PresenceTableProps {
  label: string
  records?: PresenceRecord[]
  /** The time that the records describe. */
  at?: number
  error?: Error
  empty?: ComponentChildren
}

export const PresenceTable = ({ label, records, at, error, empty }: PresenceTableProps) => (
  <Table
    label={label}
    rows={records}
    rowKey={(record) => record.clientid}
    error={error}
    empty={empty}
    columns={[
      { header: 'Client ID', cell: (record) => <ClientLink clientId={record.clientid} /> },
      { header: 'Status', cell: (record) => <StatusCell record={record} /> },
      { header: 'Since', cell: (record) => <Time at={record.since ?? record.last_refusal?.at} /> },
      {
        header: 'Duration',
        desktopOnly: true,
        cell: ({ since }) => <span class="nowrap">{since && at ? formatDuration(at - since) : NO_VALUE}</span>,
      },
      { header: 'Groups', desktopOnly: true, cell: (record) => <GroupLinks names={record.groups} /> },
      { header: 'Username', desktopOnly: true, cell: (record) => latestAttempt(record).username ?? NO_VALUE },
      { header: 'Address', desktopOnly: true, cell: (record) => latestAttempt(record).peername ?? NO_VALUE },
      { header: 'Node', desktopOnly: true, cell: (record) => <NodeLink name={latestAttempt(record).node} /> },
    ]}
  />
)

/** Lists the offline and refused clients that match a search, except those in `listedIds`. */
export const OfflineMatches = ({ search, listedIds }: { search: string; listedIds?: string[] }) => {
  const filters = { search, online: false, tenant: useTenant() }
  const { data: list, error } = usePresenceList(filters)
  if (list === undefined || listedIds === undefined) return <ErrorAlert error={error} />
  const records = list.items.filter((record) => !listedIds.includes(record.clientid))
  if (records.length === 0 && !list.next) return null
  return (
    <Card
      title="Offline and refused clients"
      actions={list.next && <a href={fleetLink(filters)}>Show all {formatNumber(list.count)} offline matches</a>}
    >
      <PresenceTable label="Offline and refused clients" records={records} at={list.at} />
    </Card>
  )
}
