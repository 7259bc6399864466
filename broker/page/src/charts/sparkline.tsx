// A small line without axes, which shows the trend of a figure.
import type { Series } from './chart'

const WIDTH = 100
const HEIGHT = 30

/** The vertical range begins at zero. */
export const Sparkline = ({ series: { times, values } }: { series: Series }) => {
  const known = values.filter((value) => value !== null)
  if (known.length < 2) return null
  const highest = Math.max(...known) || 1
  const timeRange = times[times.length - 1] - times[0] || 1
  const segments: { x: string; y: string }[][] = []
  values.forEach((value, index) => {
    if (value === null) return
    if (typeof values[index - 1] !== 'number') segments.push([])
    const x = ((times[index] - times[0]) / timeRange) * WIDTH
    segments.at(-1)?.push({ x: x.toFixed(2), y: (HEIGHT - (value / highest) * HEIGHT).toFixed(2) })
  })
  return (
    <svg class="sparkline" viewBox={`0 0 ${WIDTH} ${HEIGHT}`} preserveAspectRatio="none" aria-hidden="true">
      {segments.map((points) => {
        const line = points.map(({ x, y }) => `${x},${y}`).join(' ')
        return (
          <g key={points[0].x}>
            <polygon points={`${points[0].x},${HEIGHT} ${line} ${points[points.length - 1].x},${HEIGHT}`} />
            <polyline points={line} />
          </g>
        )
      })}
    </svg>
  )
}
