// The cluster's own outages, which the charts of uptime shade.
import { useMemo } from 'preact/hooks'
import { useApi } from '../../api/polling'
import type { PresenceOutage } from '../../api/types'
import type { TimeWindow } from '../../charts/chart'

const POLL_INTERVAL_MS = 30_000

const CAUSE_TEXTS: Record<PresenceOutage['cause'], string> = {
  nodes_down: 'no node was running',
  no_majority: 'the cluster had no majority',
  restore: 'the cluster was restored to an earlier state',
}

/** Returns the parts of the outages that lie within a range, each with its cause in words. */
export const useOutages = ({ since, until }: TimeWindow) => {
  const list = useApi('presence-outages', {}, { intervalMs: POLL_INTERVAL_MS }).data
  return useMemo(
    () =>
      (list?.items ?? [])
        .map((outage) => ({
          since: Math.max(outage.from, since),
          until: Math.min(outage.until, until),
          cause: CAUSE_TEXTS[outage.cause],
        }))
        .filter((outage) => outage.until > outage.since),
    [list, since, until],
  )
}
