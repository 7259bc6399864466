// Explains why a client was disconnected or refused.
import { useEffect, useState } from 'preact/hooks'
import { get } from '../../api/client'
import type { DisconnectReason } from '../../api/types'
import { capitalize } from '../../ui/format'
import { Prose } from '../../ui/text'

let cachedReasons: Promise<DisconnectReason[]> | undefined

/** Returns all reasons with their remedies. They are loaded once. */
export const useReasons = () => {
  const [reasons, setReasons] = useState<DisconnectReason[]>([])
  useEffect(() => {
    cachedReasons ??= get('reasons', {}).then((list) => list.items)
    cachedReasons.then(setReasons, () => {
      cachedReasons = undefined
    })
  }, [])
  return reasons
}

export const findReason = (reasons: DisconnectReason[], reason: string, detail?: string | null) => {
  const candidates = reasons.filter((known) => known.reason === reason && (detail ?? '').startsWith(known.detail ?? ''))
  // The longest quoted detail is the most specific.
  candidates.sort((first, second) => (second.detail?.length ?? 0) - (first.detail?.length ?? 0))
  return candidates.find((known) => known.with_detail === Boolean(detail)) ?? candidates.at(0)
}

/** Shows a reason, which expands to its cause and remedy. */
export const Reason = ({ reason, detail }: { reason?: string | null; detail?: string | null }) => {
  const reasons = useReasons()
  if (!reason) return null
  const known = findReason(reasons, reason, detail)
  return (
    <details class="reason">
      <summary>
        {reason}
        {detail && `: ${detail}`}
      </summary>
      {known && (
        <p>
          <Prose text={capitalize(known.why)} />. What to do: <Prose text={known.remedy} />.
        </p>
      )}
    </details>
  )
}
