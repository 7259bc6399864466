// Reminds operators of the sinks that they have paused, which health does not count as a fault.
import { useApi } from '../../api/polling'
import { sinkLink } from '../../shell/route'
import { Alert } from '../../ui/feedback'
import { sinkStatus } from './status'

const MAX_SINKS = 1_000
const MAX_NAMED_SINKS = 5
const POLL_INTERVAL_MS = 30_000

export const PausedSinksAlert = () => {
  const { data } = useApi('sinks', { limit: MAX_SINKS }, { intervalMs: POLL_INTERVAL_MS })
  const paused = data?.items.filter((sink) => sinkStatus(sink) === 'paused') ?? []
  if (paused.length === 0) return null
  return (
    <Alert tone="info">
      <strong>{paused.length === 1 ? 'A sink is paused:' : `${paused.length} sinks are paused:`}</strong>{' '}
      {paused.slice(0, MAX_NAMED_SINKS).map(({ name }, index) => (
        <span key={name}>
          {index > 0 && ', '}
          <a href={sinkLink(name)}>{name}</a>
        </span>
      ))}
      . A paused sink delivers nothing, and misses messages with QoS 0.
    </Alert>
  )
}
