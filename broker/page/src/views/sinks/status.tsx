// The status of a sink, and the button that pauses or resumes it.
import { request, routePath } from '../../api/client'
import type { Sink } from '../../api/types'
import { ConfirmButton } from '../../ui/dialog'

export const SINK_POLL_INTERVAL_MS = 2_000
/** A healthy sink delivers much sooner than this. */
const LAGGING_AFTER_SECONDS = 60

/** The most severe first. */
export const SINK_STATUSES = ['failing', 'lagging', 'dead letters', 'paused', 'healthy', 'disabled'] as const

export const sinkStatus = (sink: Sink): (typeof SINK_STATUSES)[number] => {
  if (!sink.enabled) return 'disabled'
  if (sink.paused) return 'paused'
  if (sink.position.failing_since) return 'failing'
  if (sink.lag_seconds >= LAGGING_AFTER_SECONDS) return 'lagging'
  return sink.dead_letters > 0 ? 'dead letters' : 'healthy'
}

export const deliveredCount = ({ position }: Sink) => (position.delivered ?? 0) + (position.received ?? 0)

export const queuedCount = (sink: Sink) => sink.lag + sink.waiting

export const postToSink = ({ name }: Sink, action: string, body = {}) =>
  request(`${routePath('sinks/{name}', { name })}/${action}`, { method: 'POST', body })

export const PauseButton = ({ sink, onDone }: { sink: Sink; onDone: () => void }) => {
  const label = sink.paused ? 'Resume' : 'Pause'
  return (
    <ConfirmButton
      label={label}
      requires="operator"
      question={`${label} ${sink.name}?`}
      action={() => postToSink(sink, label.toLowerCase())}
      onDone={onDone}
    >
      {sink.paused
        ? 'Delivery continues from the current position.'
        : 'Events and messages are queued until you resume. Messages with QoS 0 are missed.'}
    </ConfirmButton>
  )
}
