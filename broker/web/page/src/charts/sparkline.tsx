// A small line without axes, which shows the trend of a figure.
import type { Series } from './chart'

const WIDTH = 100
const HEIGHT = 30

/** The vertical range begins at `baseline`, or at the lowest value if that is lower. */
export const Sparkline = ({ series, baseline = Number.POSITIVE_INFINITY }: { series: Series; baseline?: number }) => {
  const points = series.values.flatMap((value, index) => (value === null ? [] : [{ time: series.times[index], value }]))
  if (points.length < 2) return null
  const values = points.map(({ value }) => value)
  const lowest = Math.min(baseline, ...values)
  const valueRange = Math.max(...values) - lowest || 1
  const timeRange = points[points.length - 1].time - points[0].time || 1
  const coordinates = points.map(({ time, value }) => {
    const x = ((time - points[0].time) / timeRange) * WIDTH
    const y = HEIGHT - ((value - lowest) / valueRange) * HEIGHT
    return `${x.toFixed(2)},${y.toFixed(2)}`
  })
  const line = coordinates.join(' ')
  return (
    <svg class="sparkline" viewBox={`0 0 ${WIDTH} ${HEIGHT}`} preserveAspectRatio="none" aria-hidden="true">
      <polygon points={`0,${HEIGHT} ${line} ${WIDTH},${HEIGHT}`} />
      <polyline points={line} />
    </svg>
  )
}
