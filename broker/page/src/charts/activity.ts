// Loads the nodes' activity samples, and turns them into series.
import { useRef } from 'preact/hooks'
import { get } from '../api/client'
import { usePolling } from '../api/polling'
import type { NodeActivity } from '../api/types'
import { DAY_MS, HOUR_MS } from '../ui/format'
import type { Series, TimeWindow } from './chart'

export interface Span {
  name: string
  ms: number
  /** The resolution to request, if there are more samples than a chart has pixels. */
  step?: string
}

const DEFAULT_SPAN: Span = { name: '1h', ms: HOUR_MS }
export const SPANS: Span[] = [
  { name: '15m', ms: HOUR_MS / 4 },
  DEFAULT_SPAN,
  { name: '6h', ms: 6 * HOUR_MS },
  { name: '1d', ms: DAY_MS, step: '5m' },
  { name: '7d', ms: 7 * DAY_MS, step: '30m' },
  { name: '30d', ms: 30 * DAY_MS, step: '2h' },
]

const SAMPLE_FIELDS = [
  'at',
  'connections',
  'messages_received',
  'messages_sent',
  'bytes_received',
  'bytes_sent',
  'cpu',
  'memory',
  'timed_acks',
  'ack_time',
  'queued',
  'disk',
] as const

/** From this step on, samples are aggregates whose latest may still change, so all are reloaded instead of only new ones. */
const AGGREGATE_STEP_MS = 60_000
/** A line is interrupted where recent samples are more than this many steps apart. */
const MAX_GAP_STEPS = 2.4
const MIN_WINDOW_MS = 60_000

export const spanFromUrl = (parameters: URLSearchParams) =>
  SPANS.find(({ name }) => name === parameters.get('span')) ?? DEFAULT_SPAN

/** Returns whether a sample is missing between two times. Recent samples can be late, but each aggregate has its step. */
const isGap = (from: number, to: number, stepMs: number) =>
  stepMs < AGGREGATE_STEP_MS
    ? to - from > MAX_GAP_STEPS * stepMs
    : Math.floor(to / stepMs) - Math.floor(from / stepMs) > 1

/** Returns one value for each of a node's samples. */
export type Metric = (node: NodeActivity, stepMs: number) => (number | null)[]

/** The rate of a counter per second. It is unknown after a gap, and where a restart has reset the counter. */
const rateOf =
  (field: (typeof SAMPLE_FIELDS)[number], scale = 1): Metric =>
  ({ at, [field]: counter }, stepMs) =>
    counter.map((value, index) => {
      if (index === 0 || value < counter[index - 1] || isGap(at[index - 1], at[index], stepMs)) return null
      return ((value - counter[index - 1]) * 1000 * scale) / (at[index] - at[index - 1])
    })

/** The mean time until a PUBACK, in milliseconds. It is unknown where no publish was timed. */
const ackLatency: Metric = ({ timed_acks: counts, ack_time: microseconds }) =>
  counts.map((count, index) => {
    if (index === 0 || count <= counts[index - 1] || microseconds[index] < microseconds[index - 1]) return null
    return (microseconds[index] - microseconds[index - 1]) / (count - counts[index - 1]) / 1000
  })

export const METRICS = {
  connections: (node) => node.connections,
  messagesIn: rateOf('messages_received'),
  messagesOut: rateOf('messages_sent'),
  bytesIn: rateOf('bytes_received'),
  bytesOut: rateOf('bytes_sent'),
  // Milliseconds of CPU time per second, as a percentage of one core.
  cpu: rateOf('cpu', 0.1),
  memory: (node) => node.memory,
  ackLatency,
  queued: (node) => node.queued,
  disk: (node) => node.disk,
} satisfies Record<string, Metric>

export interface Activity {
  nodes: NodeActivity[]
  stepMs: number
  window: TimeWindow
}

/** Returns the median of the nodes' latest sample times, so that one wrong clock does not move the charts. */
const medianLatestTime = (nodes: NodeActivity[]) => {
  const times = nodes.flatMap((node) => node.at.slice(-1)).sort((first, second) => first - second)
  return times[Math.floor((times.length - 1) / 2)] ?? Date.now()
}

/** Appends a node's new samples to its known ones, and drops those up to `since`. */
const appendSamples = (known: NodeActivity | undefined, update: NodeActivity, since: number): NodeActivity => {
  if (known === undefined) return update
  const lastKnown = known.at.at(-1) ?? 0
  const merged = { ...update }
  for (const field of SAMPLE_FIELDS) {
    merged[field] = [
      ...known[field].filter((_, index) => known.at[index] > since),
      ...update[field].filter((_, index) => update.at[index] > lastKnown),
    ]
  }
  return merged
}

const loadActivity = async (span: Span, known: Activity | undefined, signal: AbortSignal): Promise<Activity> => {
  const knownNodes = known?.nodes ?? []
  const latestTimes = knownNodes.filter((node) => node.answers).flatMap((node) => node.at.slice(-1))
  const isIncremental = known !== undefined && known.stepMs < AGGREGATE_STEP_MS && latestTimes.length > 0
  const { items, step } = await get(
    'activity',
    { span: span.name, step: span.step, after: isIncremental ? Math.min(...latestTimes) : 0 },
    signal,
  )
  const since = medianLatestTime(items) - span.ms
  const findKnown = (update: NodeActivity) =>
    isIncremental || !update.answers ? knownNodes.find(({ node }) => node === update.node) : undefined
  const updated = items.map((update) => appendSamples(findKnown(update), update, since))
  // A node that is down is missing from the response, but its history stays on the charts.
  const missing = knownNodes
    .filter(({ node }) => !items.some((update) => update.node === node))
    .map((node) => ({ ...node, answers: false }))
  const nodes = [...missing, ...updated].sort((first, second) =>
    first.node.localeCompare(second.node, 'en', { numeric: true }),
  )
  const until = Math.floor(medianLatestTime(nodes.filter((node) => node.answers)) / step) * step
  return { nodes, stepMs: step, window: { since: until - span.ms, until } }
}

/** Narrows the window to the samples, so that a cluster that has just started fills its charts. */
const fitWindow = (activity: Activity): Activity => {
  const { since, until } = activity.window
  const firstSample = Math.min(until - MIN_WINDOW_MS, ...activity.nodes.flatMap((node) => node.at.slice(0, 1)))
  return { ...activity, window: { since: Math.max(since, firstSample), until } }
}

/** Polls the samples of the span that the URL selects. */
export const useActivity = (parameters: URLSearchParams) => {
  const span = spanFromUrl(parameters)
  const key = parameters.get('span') ?? ''
  const known = useRef<Activity | undefined>(undefined)
  const load = async (signal: AbortSignal) => {
    const activity = await loadActivity(span, known.current, signal)
    return key === '' ? fitWindow(activity) : activity
  }
  const polled = usePolling(key, load, { intervalMs: span.ms <= HOUR_MS ? 5_000 : 60_000 })
  known.current = polled.data
  return polled
}

/** Returns one series per node. Times are rounded down to the step, so that all nodes share them. */
export const seriesPerNode = ({ nodes, stepMs, window }: Activity, metric: Metric) =>
  nodes.map((node) => {
    const values = metric(node, stepMs)
    const series: Series = { name: node.node, times: [], values: [] }
    const addPoint = (time: number, value: number | null) => {
      series.times.push(time)
      series.values.push(value)
    }
    node.at.forEach((sampleTime, index) => {
      const time = Math.floor(sampleTime / stepMs) * stepMs
      if (series.times.at(-1) !== time) addPoint(time, values[index])
      const nextSampleTime = node.at[index + 1] ?? window.until
      if (isGap(sampleTime, nextSampleTime, stepMs)) addPoint(time + stepMs, null)
    })
    return series
  })

/** Sums a metric over all nodes. Nodes take their samples at different moments, so each value counts until the node's next. */
export const totalSeries = (activity: Activity, metric: Metric, name: string): Series => {
  const valuesByNode = seriesPerNode(activity, metric).map(
    ({ times, values }) => new Map(times.map((time, index) => [time, values[index]])),
  )
  const times = [...new Set(valuesByNode.flatMap((values) => [...values.keys()]))].sort(
    (first, second) => first - second,
  )
  const current: (number | null)[] = valuesByNode.map(() => null)
  const values = times.map((time) => {
    valuesByNode.forEach((nodeValues, index) => {
      if (nodeValues.has(time)) current[index] = nodeValues.get(time) ?? null
    })
    const known = current.filter((value) => value !== null)
    return known.length === 0 ? null : known.reduce((sum, value) => sum + value)
  })
  return { name, times, values }
}
