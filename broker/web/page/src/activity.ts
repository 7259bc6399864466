// What the nodes do over time, as curves.
import { useEffect, useRef, useState } from 'preact/hooks'
import { ask, query, useLive } from './api'
import type { Curve } from './chart'

export interface Activity {
  node: string, answers: boolean, at: number[], connections: number[], messages_received: number[], messages_sent: number[],
  bytes_received: number[], bytes_sent: number[], cpu: number[], memory: number[],
}
interface Answer { items: Activity[], step: number }

export type Counter = 'messages_received' | 'messages_sent' | 'cpu'

/** Time range the charts may go; `step` is asked for where there are more samples than a chart has room for. */
export const SPANS = [
  { span: '15m', title: '15 minutes', seconds: 900 },
  { span: '1h', title: '1 hour', seconds: 3_600 },
  { span: '6h', title: '6 hours', seconds: 21_600 },
  { span: '1d', title: '1 day', seconds: 86_400, step: '5m' },
  { span: '7d', title: '7 days', seconds: 604_800, step: '30m' },
  { span: '30d', title: '30 days', seconds: 2_592_000, step: '2h' },
]

const LISTS = ['at', 'connections', 'messages_received', 'messages_sent', 'bytes_received', 'bytes_sent', 'cpu', 'memory'] as const

/** From here on a sample stands for a while, and the latest may still change: all are asked for again. In milliseconds. */
const COARSE = 60_000

/** What was known, and what has come since. A node that is down is not told of any more: what it did before stays. */
const joined = (known: Activity[], { items, step }: Answer, oldest: number) => {
  const gone = known.filter(node => items.every(other => other.node !== node.node)).map(node => ({ ...node, answers: false }))
  const here = step < COARSE ? items.map(node => continued(node, known, oldest)) : items
  return [...gone, ...here].sort((a, b) => a.node < b.node ? -1 : 1)
}

const continued = (node: Activity, known: Activity[], oldest: number) => {
  const before = known.find(other => other.node === node.node)
  if (before === undefined) return node
  const from = before.at.findIndex(at => at > oldest)
  const fresh = node.at.findIndex(at => at > (before.at.at(-1) ?? 0))
  const lists = LISTS.map(name => [name, [...from < 0 ? [] : before[name].slice(from), ...fresh < 0 ? [] : node[name].slice(fresh)]])
  return { ...node, ...Object.fromEntries(lists) } as Activity
}

/** Each second, from what was counted; after a restart it is counted from 0 again. */
export const rates = (node: Activity, counted: number[]) => counted.map((value, place) => {
  if (place === 0) return null
  const more = value - counted[place - 1]
  return more < 0 ? null : more * 1000 / (node.at[place] - node.at[place - 1])
})

/** In times that all nodes share. Where samples are missing there is nothing, so that no line is drawn there. */
const drawn = (node: Activity, values: (number | null)[], step: number, newest: number): Curve => {
  const curve: Curve = { name: node.node, at: [], values: [] }
  const add = (at: number, value: number | null) => { curve.at.push(at); curve.values.push(value) }
  node.at.forEach((time, place) => {
    const at = Math.floor(time / step) * step
    if (curve.at.at(-1) !== at) add(at, values[place])
    if ((node.at[place + 1] ?? newest) - time > 2.4 * step) add(at + step, null)
  })
  return curve
}

/** Now, as most nodes have it: one whose clock is wrong does not move the charts. */
export const present = (items: Activity[]) => {
  const latest = items.flatMap(node => node.at.slice(-1)).sort((one, other) => one - other)
  return latest[Math.floor((latest.length - 1) / 2)] ?? 0
}

interface Known extends Answer { span: string }

/** The samples of that span. As long as there is one for every few seconds, only what is new is asked for. */
export const useActivity = ({ span, step, seconds }: typeof SPANS[number]) => {
  const [known, setKnown] = useState<Known>({ span, items: [], step: 0 })
  const current = known.span === span ? known : { span, items: [], step: 0 }
  const latest = current.items.filter(node => node.answers && node.at.length > 0).map(node => node.at.at(-1)!)
  const after = useRef(0)
  after.current = current.step < COARSE && latest.length > 0 ? Math.min(...latest) : 0
  const load = (signal: AbortSignal) => ask<Answer>(query('activity', { span, step, after: after.current }), { signal })
  const { value, problem } = useLive(load, span, seconds <= 3_600 ? 5_000 : 60_000)
  useEffect(() => {
    if (value === undefined) return
    const oldest = present(value.items) - seconds * 1000
    setKnown(known => ({ ...value, span, items: joined(known.span === span ? known.items : [], value, oldest) }))
  }, [value])
  return { ...current, problem }
}

/** One curve for each node. */
export const curvesOf = (items: Activity[], step: number, newest: number, values: (node: Activity) => (number | null)[]): Curve[] =>
  items.map(node => drawn(node, values(node), step, newest))
