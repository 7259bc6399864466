// The uptime of one client: a timeline, and its connections with the reasons why they ended.
import { useState } from 'preact/hooks'
import { ask, query, segment, useLive } from './api'
import { exactly } from './axis'
import { Why } from './events'
import { Badge, number, Pages, Table, Time, Trouble } from './parts'
import { HistoryGone } from './presence'
import { clientLink, csvLink, fleetLink, HISTORY_GONE_STATUS, type ConnectionInterval, type PresenceHistory, type PresenceRecord } from './presence-api'
import { formatDuration, RangePicker, UptimeSummary, type TimeRange } from './time-range'

const ROWS = 10
const POLL_INTERVAL_MS = 15_000
const AXIS_LABEL_POSITIONS = [0, 0.25, 0.5, 0.75, 1]

/** A part of the timeline. It is `unknown` if the response left out its connections. */
interface Period { state: 'online' | 'offline' | 'unknown', start: number, end: number, reason?: string | null }

/** Splits the range into consecutive periods. */
const toPeriods = ({ intervals, since, until, next }: PresenceHistory) => {
  const periods: Period[] = [{ state: next === null ? 'offline' : 'unknown', start: since, end: intervals[0]?.connected_at ?? until }]
  intervals.forEach(({ connected_at, disconnected_at, reason }, index) => {
    const end = Math.min(disconnected_at ?? until, until)
    periods.push({ state: 'online', start: Math.max(connected_at, since), end })
    periods.push({ state: 'offline', start: end, end: intervals[index + 1]?.connected_at ?? until, reason })
  })
  return periods.filter(({ start, end }) => end > start)
}

/** Counts the disconnects in the range by reason, the most frequent first. */
const countReasons = ({ intervals, until }: PresenceHistory) => {
  const counts = new Map<string, number>()
  for (const { reason, disconnected_at } of intervals) {
    if (reason !== null && disconnected_at !== null && disconnected_at <= until) counts.set(reason, (counts.get(reason) ?? 0) + 1)
  }
  return [...counts].sort(([, first], [, second]) => second - first)
}

const Timeline = ({ history }: { history: PresenceHistory }) => {
  const spanMs = Math.max(1, history.until - history.since)
  const percent = (ms: number) => `${100 * ms / spanMs}%`
  // The axis of a range of a day has the same time at both ends, so it needs dates too.
  const label = (at: number) => exactly(at / 1000, 2 * spanMs / 1000)
  const describe = ({ state, start, end, reason }: Period) => `${state} for ${formatDuration(end - start)} from ${label(start)}${reason ? `: ${reason}` : ''}`
  const reasons = countReasons(history).map(([reason, count]) => `${reason}\u00a0(${number(count)})`)
  return <figure class="timeline">
    <figcaption>
      <span class="key online">online</span> <span class="key offline">offline</span>
      <span class="quiet"> {reasons.length === 0 ? 'No disconnects' : `Disconnects: ${reasons.join(', ')}`}</span>
    </figcaption>
    <div class="periods" role="img" aria-label="Timeline of the connections in the table below">
      {toPeriods(history).map(period => <span key={`${period.state} ${period.start}`} class={period.state} title={describe(period)}
        style={{ left: percent(period.start - history.since), width: percent(period.end - period.start) }}/>)}
    </div>
    <div class="axis quiet" aria-hidden="true">
      {AXIS_LABEL_POSITIONS.map((position, index) => <span key={position} class={index % 2 === 1 ? 'desk' : ''}>{label(history.since + position * spanMs)}</span>)}
    </div>
  </figure>
}

const Disconnect = ({ interval: { disconnected_at, reason } }: { interval: ConnectionInterval }) => {
  if (disconnected_at === null) return <Badge word="online"/>
  return <>
    <a href={fleetLink({ at: disconnected_at })}><Time at={disconnected_at}/><span class="hidden"> (show the fleet at this time)</span></a>
    <span class="more"> <Why reason={reason}/></span>
  </>
}

const ConnectionTable = ({ history: { intervals, until } }: { history: PresenceHistory }) => {
  const [cursors, setCursors] = useState<string[]>([])
  const offset = Number(cursors.at(-1) ?? 0)
  const rows = intervals.map((interval, index) => ({ ...interval, index, reconnectedAt: intervals.at(index + 1)?.connected_at })).reverse()
  return <>
    <Table name="Connections" items={rows.slice(offset, offset + ROWS)} keyOf={row => row.index} empty="No connections in this range." columns={[
      { head: 'Connected', cell: row => <Time at={row.connected_at}/> },
      { head: 'Online for', desk: true, cell: row => formatDuration((row.disconnected_at ?? until) - row.connected_at) },
      { head: 'Disconnected', cell: row => <Disconnect interval={row}/> },
      { head: 'Reconnected after', desk: true, cell: ({ disconnected_at, reconnectedAt }) => disconnected_at === null || reconnectedAt === undefined ? '–' : formatDuration(reconnectedAt - disconnected_at) },
      { head: 'Node', desk: true, cell: row => row.node ?? '–' },
      { head: 'Address', desk: true, cell: row => row.peername ?? '–' },
    ]}/>
    <Pages cursors={cursors} next={offset + ROWS < rows.length ? String(offset + ROWS) : null} go={setCursors}/>
  </>
}

/** `id` is the name in the URL. For a registered client, it can differ from the client id of `record`. */
export const ClientUptime = ({ id, record, range }: { id: string, record: PresenceRecord, range: TimeRange }) => {
  const path = `presence/${segment(record.clientid)}/history`
  const request = query(path, range)
  const { value: history, problem } = useLive(signal => ask<PresenceHistory>(request, { signal }), request, POLL_INTERVAL_MS, `${record.online} ${record.since}`)
  return <section aria-label="Uptime">
    <h2>Uptime</h2>
    <RangePicker link={clientLink(id)} range={range} csv={csvLink(path, range)}/>
    {problem?.status === HISTORY_GONE_STATUS ? <HistoryGone/> : <Trouble problem={problem}/>}
    {history !== undefined && <>
      <UptimeSummary uptime={history.uptime} range={history}/>
      {history.next !== null && <p class="quiet">Only the newest {number(history.intervals.length)} connections are shown. The uptime and the CSV file cover all of them.</p>}
      <Timeline history={history}/>
      <ConnectionTable key={request} history={history}/>
    </>}
  </section>
}
