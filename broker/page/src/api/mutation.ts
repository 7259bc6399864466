// Runs a request that a user has started, and follows a change that the cluster could not decide in time.
import { useEffect, useState } from 'preact/hooks'
import { ApiError, get, hasStatus, sleep, toApiError } from './client'

const CHANGE_POLL_INTERVAL_MS = 1_000
const UNDECIDED_MESSAGE =
  'Not decided yet: the cluster does not respond. Keep this open to see whether the change is applied.'

/** Resolves once the change is applied or `signal` is aborted. Throws if it is rejected. */
const waitForChange = async (change: number, signal: AbortSignal) => {
  while (!signal.aborted) {
    await sleep(CHANGE_POLL_INTERVAL_MS, signal)
    const outcome = await get('changes/{change}', { change: String(change) }, signal).catch((cause) => {
      // An unreachable node may come back, but one that does not know the change never will.
      if (hasStatus(cause, 404)) throw cause
    })
    if (outcome?.state === 'made') return
    if (outcome && outcome.state !== 'undecided') throw new ApiError(409, outcome.detail)
  }
}

/** `onSuccess` is not called after the component has been unmounted. */
export const useMutation = (onSuccess?: () => void) => {
  const [isBusy, setBusy] = useState(false)
  const [error, setError] = useState<ApiError>()
  const [controller] = useState(() => new AbortController())
  useEffect(() => () => controller.abort(), [controller])
  const run = async (action: () => Promise<unknown>) => {
    const { signal } = controller
    setBusy(true)
    setError(undefined)
    try {
      await action().catch((cause) => {
        if (!(cause instanceof ApiError) || cause.pendingChange === undefined) throw cause
        setError(new ApiError(0, UNDECIDED_MESSAGE))
        return waitForChange(cause.pendingChange, signal)
      })
      setError(undefined)
      if (!signal.aborted) onSuccess?.()
    } catch (cause) {
      setError(toApiError(cause))
    }
    setBusy(false)
  }
  return { isBusy, error, run }
}
