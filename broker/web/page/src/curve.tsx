// The numbers that have come on a topic, as a small curve.
import { clock } from './parts'
import type { Received } from './topics'

const WIDTH = 100
const HEIGHT = 30

const numberIn = ({ payload, encoding }: Received) => encoding === 'plain' && payload.trim() !== '' ? Number(payload) : NaN

export const Curve = ({ messages }: { messages: Received[] }) => {
  const points = messages.map(message => ({ at: message.received_at ?? 0, value: numberIn(message) })).filter(({ at, value }) => at > 0 && Number.isFinite(value))
  if (points.length < 3) return null
  const values = points.map(({ value }) => value)
  const [low, high, first, last] = [Math.min(...values), Math.max(...values), points[0].at, points.at(-1)!.at]
  const x = (at: number) => (at - first) / (last - first || 1) * WIDTH
  const y = (value: number) => HEIGHT - (value - low) / (high - low || 1) * HEIGHT
  const told = `From ${low} to ${high}, ${clock.format(first)} to ${clock.format(last)}`
  return <figure class="curve">
    <figcaption class="quiet">{told}</figcaption>
    <svg viewBox={`0 0 ${WIDTH} ${HEIGHT}`} preserveAspectRatio="none" role="img" aria-label={told}>
      <polyline points={points.map(({ at, value }) => `${x(at).toFixed(2)},${y(value).toFixed(2)}`).join(' ')}/>
    </svg>
  </figure>
}
