// Finds the clients that are in trouble: those that share an ID, are refused, flap or have dropped out.
// Those that have disconnected properly, or sleep within the grace period of their group, are left out.
import { get } from '../../api/client'
import { usePolling } from '../../api/polling'
import type { GetParameters, PresenceRecord } from '../../api/types'
import { useTenant } from '../../shell/tenant'
import { currentRefusal } from './table'

const MAX_RECORDS_PER_QUERY = 25
const NEWEST_FIRST = { sort: 'since', descending: true }

/** The clients that have one kind of problem. */
export interface ProblemList {
  label: string
  /** The filters with which the fleet view lists them. */
  filters: GetParameters<'presence'>
  /** The time that the list describes. */
  at: number
  count: number
  /** The most recent ones. */
  records: PresenceRecord[]
}

const query = async (criteria: GetParameters<'presence'>, signal: AbortSignal) => {
  const filters = { ...criteria, ...NEWEST_FIRST }
  const { items, count, at } = await get('presence', { ...filters, limit: MAX_RECORDS_PER_QUERY }, signal)
  return { filters, records: items, count, at }
}

const queryRefused = async (tenant: string, signal: AbortSignal) => {
  const list = await query({ tenant, refused: true, online: false }, signal)
  // The filter also matches clients that have connected since their refusal.
  const records = list.records.filter(currentRefusal)
  return { ...list, records, count: list.count - (list.records.length - records.length) }
}

/** The queries run one after another, because a node runs only two scans at once. */
const loadProblems = async (tenant: string, signal: AbortSignal): Promise<ProblemList[]> => [
  { label: 'Shared ID', ...(await query({ tenant, conflict: true }, signal)) },
  { label: 'Refused', ...(await queryRefused(tenant, signal)) },
  { label: 'Flapping', ...(await query({ tenant, flapping: true, asleep: false }, signal)) },
  { label: 'Dropped out', ...(await query({ tenant, dropped_out: true, asleep: false }, signal)) },
]

export const useProblems = () => {
  const tenant = useTenant()
  return usePolling(`problems ${tenant}`, (signal) => loadProblems(tenant, signal), { isScan: true })
}

/** Returns up to `limit` distinct clients in the order of the lists. It takes from each in turn, so that all are shown. */
export const selectRecords = (lists: ProblemList[], limit: number) => {
  const seenIds = new Set<string>()
  const distinct = lists.map(({ records }) =>
    records.filter(({ clientid }) => {
      const isNew = !seenIds.has(clientid)
      seenIds.add(clientid)
      return isNew
    }),
  )
  const ranked = distinct.flatMap((records) => records.map((record, rank) => ({ record, rank })))
  const selected = new Set(ranked.toSorted((first, second) => first.rank - second.rank).slice(0, limit))
  return ranked.filter((entry) => selected.has(entry)).map(({ record }) => record)
}
