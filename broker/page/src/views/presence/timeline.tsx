// The uptime of one client: a timeline, and its connections with the reasons why they ended.
import { WifiOff } from 'lucide-preact'
import { routePath } from '../../api/client'
import { useApi } from '../../api/polling'
import type { PresenceHistory, PresenceRecord } from '../../api/types'
import { formatInstant } from '../../charts/axis'
import { clientLink, fleetLink } from '../../shell/route'
import { Card } from '../../ui/card'
import { EmptyState, OnlineBadge } from '../../ui/feedback'
import { formatDuration, formatNumber, NO_VALUE } from '../../ui/format'
import { Pagination, Table, usePagination } from '../../ui/table'
import { NodeLink, Time } from '../../ui/text'
import { Reason } from '../monitor/reasons'
import { useOutages } from './outages'
import { HistoryError, RangePicker, type TimeRange, UptimeSummary } from './time-range'

const ROWS = 5
const POLL_INTERVAL_MS = 15_000
const AXIS_LABEL_POSITIONS = [0, 0.25, 0.5, 0.75, 1]

/** A part of the timeline. It is `unknown` if the response left out its connections. */
interface Period {
  state: 'online' | 'offline' | 'unknown'
  start: number
  end: number
  reason?: string | null
}

/** Splits the range into consecutive periods. The time before the client's first connect has none. */
const toPeriods = ({ intervals, since, counted_since = since, until, next }: PresenceHistory) => {
  const periods: Period[] = [
    { state: next ? 'unknown' : 'offline', start: counted_since, end: intervals[0]?.connected_at ?? until },
  ]
  // The connections of a registered client can overlap.
  let onlineUntil = since
  intervals.forEach(({ connected_at, disconnected_at, reason }, index) => {
    const end = Math.min(disconnected_at ?? until, until)
    onlineUntil = Math.max(onlineUntil, end)
    periods.push({ state: 'online', start: Math.max(connected_at, since), end })
    periods.push({ state: 'offline', start: onlineUntil, end: intervals[index + 1]?.connected_at ?? until, reason })
  })
  return periods.filter(({ start, end }) => end > start)
}

/** Counts the disconnects in the range by reason, the most frequent first. */
const countReasons = ({ intervals, until }: PresenceHistory) => {
  const counts = new Map<string, number>()
  for (const { reason, disconnected_at } of intervals) {
    if (reason && disconnected_at && disconnected_at <= until) counts.set(reason, (counts.get(reason) ?? 0) + 1)
  }
  return [...counts].sort(([, first], [, second]) => second - first)
}

const Timeline = ({ history }: { history: PresenceHistory }) => {
  const outages = useOutages(history)
  const spanMs = Math.max(1, history.until - history.since)
  const percent = (ms: number) => `${(100 * ms) / spanMs}%`
  // The axis of a range of a day has the same time at both ends, so it needs dates too.
  const label = (at: number) => formatInstant(at / 1000, (2 * spanMs) / 1000)
  const describe = ({ state, start, end, reason }: Period) =>
    `${state} for ${formatDuration(end - start)} from ${label(start)}${reason ? `: ${reason}` : ''}`
  const reasons = countReasons(history).map(([reason, count]) => `${reason}\u00a0(${formatNumber(count)})`)
  return (
    <figure class="timeline">
      <figcaption>
        <span class="key online">Online</span> <span class="key offline">Offline</span>
        {history.counted_since > history.since && <span class="key unseen">Not seen yet</span>}
        {outages.length > 0 && <span class="key outage">Cluster outage</span>}
        <span class="muted"> {reasons.length === 0 ? 'No disconnects' : `Disconnects: ${reasons.join(', ')}`}</span>
      </figcaption>
      <div class="periods" role="img" aria-label="Timeline of the connections in the table below">
        {toPeriods(history).map((period) => (
          <span
            key={`${period.state} ${period.start}`}
            class={period.state}
            title={describe(period)}
            style={{ left: percent(period.start - history.since), width: percent(period.end - period.start) }}
          />
        ))}
        {outages.map(({ since, until, cause }) => (
          <span
            key={since}
            class="outage"
            title={`for ${formatDuration(until - since)} from ${label(since)}, ${cause}`}
            style={{ left: percent(since - history.since), width: percent(until - since) }}
          />
        ))}
      </div>
      <div class="axis muted" aria-hidden="true">
        {AXIS_LABEL_POSITIONS.map((position, index) => (
          <span key={position} class={index % 2 === 1 ? 'desktop-only' : ''}>
            {label(history.since + position * spanMs)}
          </span>
        ))}
      </div>
    </figure>
  )
}

const Disconnect = ({
  interval: { disconnected_at, reason, detail },
}: {
  interval: PresenceHistory['intervals'][number]
}) => {
  if (!disconnected_at) return <OnlineBadge online />
  return (
    <div class="inline">
      <a href={fleetLink({ at: disconnected_at })}>
        <Time at={disconnected_at} />
        <span class="visually-hidden"> (show the fleet at this time)</span>
      </a>
      <Reason reason={reason} detail={detail} />
    </div>
  )
}

const ConnectionTable = ({ history: { intervals, until } }: { history: PresenceHistory }) => {
  const pagination = usePagination()
  const offset = Number(pagination.cursor ?? 0)
  const rows = intervals
    .map((interval, index) => ({ ...interval, index, reconnectedAt: intervals.at(index + 1)?.connected_at }))
    .reverse()
  return (
    <>
      <Table
        label="Connections"
        rows={rows.slice(offset, offset + ROWS)}
        rowKey={(row) => row.index}
        empty={
          <EmptyState icon={WifiOff} title="No connections in this range">
            Select a longer range.
          </EmptyState>
        }
        columns={[
          { header: 'Connected', cell: (row) => <Time at={row.connected_at} /> },
          {
            header: 'Online for',
            desktopOnly: true,
            cell: (row) => formatDuration((row.disconnected_at ?? until) - row.connected_at),
          },
          { header: 'Disconnected', cell: (row) => <Disconnect interval={row} /> },
          {
            header: 'Reconnected after',
            desktopOnly: true,
            cell: ({ disconnected_at, reconnectedAt }) =>
              !disconnected_at || reconnectedAt === undefined
                ? NO_VALUE
                : formatDuration(reconnectedAt - disconnected_at),
          },
          { header: 'Node', desktopOnly: true, cell: (row) => <NodeLink name={row.node} /> },
          { header: 'Address', desktopOnly: true, cell: (row) => row.peername ?? NO_VALUE },
        ]}
      />
      <Pagination pagination={pagination} next={offset + ROWS < rows.length ? String(offset + ROWS) : null} />
    </>
  )
}

/** `clientId` is the name in the URL. That of a registered client stands for all of its client IDs. */
export const ClientUptime = ({
  clientId,
  record,
  range,
}: {
  clientId: string
  record: PresenceRecord
  range: TimeRange
}) => {
  const route = 'presence/{clientid}/history'
  const { data: history, error } = useApi(
    route,
    { clientid: clientId, ...range },
    { intervalMs: POLL_INTERVAL_MS, version: `${record.online} ${record.since}` },
  )
  return (
    <Card title="Uptime">
      <RangePicker link={clientLink(clientId)} range={range} historyPath={routePath(route, { clientid: clientId })} />
      <HistoryError error={error} />
      {history && (
        <>
          <div class="card-body stack">
            <UptimeSummary {...history} since={history.counted_since ?? history.since} />
            {history.next && (
              <p class="muted">
                Only the newest {formatNumber(history.intervals.length)} connections are shown. The uptime and the CSV
                file cover all of them.
              </p>
            )}
            <Timeline history={history} />
          </div>
          <ConnectionTable key={JSON.stringify(range)} history={history} />
        </>
      )}
    </Card>
  )
}
