// Hooks that keep a response up to date.
import { useEffect, useRef, useState } from 'preact/hooks'
import { type ApiError, get, routePath, sleep, toApiError } from './client'
import type { GetParameters, GetResponse, GetRoute } from './types'

const DEFAULT_INTERVAL_MS = 5_000
const TICK_MS = 100
/** After a request, polling pauses for this multiple of its duration, so that a slow node gets fewer requests. */
const BACKOFF_FACTOR = 4
const SCAN_BACKOFF_FACTOR = 30
/** A scan may also be slow because a node has just failed, which is when its result matters most. */
const MAX_SCAN_BACKOFF_MS = 60_000

const backoffMs = (durationMs: number, isScan: boolean) => {
  const scanBackoffMs = isScan ? Math.min(SCAN_BACKOFF_FACTOR * durationMs, MAX_SCAN_BACKOFF_MS) : 0
  return Math.max(BACKOFF_FACTOR * durationMs, scanBackoffMs)
}

export interface PollOptions {
  intervalMs?: number
  /** A change of this value reloads before the interval has passed. */
  version?: unknown
  enabled?: boolean
  /** Delays the first request, so that none is sent for each keystroke. */
  debounceMs?: number
  /** Set for requests that scan all clients, after which polling pauses for longer. */
  isScan?: boolean
}

export interface Polled<Data> {
  data?: Data
  error?: ApiError
  refresh: () => void
}

interface PollState<Data> {
  key: string
  data?: Data
  error?: ApiError
  isComplete?: boolean
}

/**
 * Calls `load` repeatedly while the tab is visible. `key` identifies the request: the last result is kept until it changes.
 * `load` may report partial results, which are shown until its first complete one.
 */
export const usePolling = <Data>(
  key: string,
  load: (signal: AbortSignal, showPartial: (data: Data) => void) => Promise<Data>,
  { intervalMs = DEFAULT_INTERVAL_MS, version, enabled = true, debounceMs = 0, isScan = false }: PollOptions = {},
): Polled<Data> => {
  const [state, setState] = useState<PollState<Data>>({ key })
  const [refreshCount, setRefreshCount] = useState(0)
  const latestVersion = useRef(version)
  latestVersion.current = version
  useEffect(() => {
    if (!enabled) return
    const controller = new AbortController()
    const { signal } = controller
    const update = (next: (previous: PollState<Data>) => PollState<Data>) => {
      if (!signal.aborted) setState((previous) => next(previous.key === key ? previous : { key }))
    }
    const loadOnce = async () => {
      try {
        const data = await load(signal, (partial) =>
          update((previous) => (previous.isComplete ? previous : { key, data: partial })),
        )
        update(() => ({ key, data, isComplete: true }))
        return true
      } catch (cause) {
        update((previous) => ({ ...previous, error: toApiError(cause) }))
        return false
      }
    }
    const poll = async () => {
      let loadedVersion: unknown
      let dueAt = 0
      if (debounceMs > 0) await sleep(debounceMs, signal)
      while (!signal.aborted) {
        if (!document.hidden && (loadedVersion !== latestVersion.current || performance.now() >= dueAt)) {
          loadedVersion = latestVersion.current
          const startedAt = performance.now()
          const hasSucceeded = await loadOnce()
          dueAt = performance.now() + intervalMs
          // A request that failed may only have waited for a timeout.
          await sleep(backoffMs(performance.now() - startedAt, isScan && hasSucceeded), signal)
        }
        await sleep(TICK_MS, signal)
      }
    }
    void poll()
    return () => controller.abort()
  }, [key, refreshCount, intervalMs, enabled])
  const current = enabled && state.key === key ? state : undefined
  return { data: current?.data, error: current?.error, refresh: () => setRefreshCount((count) => count + 1) }
}

/** Polls a route of the API. */
export const useApi = <Route extends GetRoute>(
  route: Route,
  parameters: GetParameters<Route>,
  options?: PollOptions,
): Polled<GetResponse<Route>> =>
  usePolling(routePath(route, parameters), (signal) => get(route, parameters, signal), options)
