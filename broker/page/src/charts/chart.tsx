// A chart of time series, in a card.
import { useEffect, useRef } from 'preact/hooks'
import uPlot from 'uplot'
import 'uplot/dist/uPlot.min.css'
import { NO_VALUE } from '../ui/format'
import { formatInstant, formatTick, gridValues, type Unit } from './axis'

export interface Series {
  name: string
  /** In milliseconds since the Unix epoch. */
  times: number[]
  /** `null` interrupts the line. */
  values: (number | null)[]
}

/** A range in milliseconds since the Unix epoch. */
export interface TimeWindow {
  since: number
  until: number
}

const SERIES_COLOR_COUNT = 6
const CHART_HEIGHT = 160
/** The room for one label of the time axis. Half of the last label can lie beyond the axis. */
const TIME_LABEL_WIDTH = 64
const FILL_OPACITY = 0.18
const SHADE_OPACITY = 0.25
const NO_RANGES: TimeWindow[] = []
/** More areas than this blend into grey where they overlap. */
const MAX_FILLED_SERIES = 2

/** Resolves a CSS variable to `rgb(…)`, because a canvas understands neither `var()` nor `light-dark()`. */
const resolveColor = (variable: string) => {
  const probe = document.createElement('i')
  probe.style.color = `var(${variable})`
  document.body.append(probe)
  const { color } = getComputedStyle(probe)
  probe.remove()
  return color
}

const fadingFill = (color: string) => (plot: uPlot) => {
  const withOpacity = (alpha: number) => color.replace(')', `, ${alpha})`)
  const gradient = plot.ctx.createLinearGradient(0, 0, 0, plot.ctx.canvas.height)
  gradient.addColorStop(0, withOpacity(FILL_OPACITY))
  gradient.addColorStop(1, withOpacity(0))
  return gradient
}

/** Unless the pointer is over the chart, makes the legend show the latest values that all series have. */
const showLatestInLegend = (plot: uPlot) => {
  if (typeof plot.cursor.idx === 'number') return
  const [times, ...columns] = plot.data
  const latest = Array.from(times).findLastIndex((_, index) =>
    columns.every((column) => typeof column[index] === 'number'),
  )
  plot.setLegend({ idx: latest < 0 ? times.length - 1 : latest }, false)
}

/** Draws a grey band over the whole height for each range. */
const drawShades = (plot: uPlot, ranges: TimeWindow[]) => {
  const { ctx, bbox } = plot
  const toX = (ms: number) => Math.min(Math.max(plot.valToPos(ms / 1000, 'x', true), bbox.left), bbox.left + bbox.width)
  ctx.save()
  ctx.globalAlpha = SHADE_OPACITY
  ctx.fillStyle = resolveColor('--text-muted')
  for (const { since, until } of ranges) {
    ctx.fillRect(toX(since), bbox.top, Math.max(toX(until) - toX(since), 2 * devicePixelRatio), bbox.height)
  }
  ctx.restore()
}

type LatestProps = () => { window: TimeWindow; shaded: TimeWindow[] }

const plotOptions = (names: string[], unit: Unit, latest: LatestProps, width: number): uPlot.Options => {
  const window = () => latest().window
  const { roundStep } = unit
  const font = `11px ${getComputedStyle(document.body).fontFamily}`
  const axis = { font, stroke: resolveColor('--text-muted'), ticks: { show: false } }
  const lines = names.map((label, index): uPlot.Series => {
    const color = resolveColor(`--series-${(index % SERIES_COLOR_COUNT) + 1}`)
    return {
      label,
      stroke: color,
      fill: names.length <= MAX_FILLED_SERIES ? fadingFill(color) : undefined,
      width: 1.75,
      points: { show: false },
      value: (_, value) => (typeof value === 'number' ? unit.format(value) : NO_VALUE),
    }
  })
  return {
    width,
    height: CHART_HEIGHT,
    padding: [8, TIME_LABEL_WIDTH / 2, 0, 0],
    cursor: { y: false, sync: { key: 'activity' }, drag: { x: false } },
    legend: { markers: { width: 0, fill: (_, index) => String(lines[index - 1]?.stroke ?? 'transparent') } },
    scales: {
      x: { range: () => [window().since / 1000, window().until / 1000] },
      y: roundStep
        ? { range: (_plot, _minimum, maximum) => [0, Math.max(...gridValues(roundStep, 1.01 * (maximum ?? 0)))] }
        : {},
    },
    axes: [
      {
        ...axis,
        grid: { show: false },
        size: 28,
        space: TIME_LABEL_WIDTH,
        values: (_plot, ticks, _axis, _space, tickSeconds) => ticks.map((tick) => formatTick(tick, tickSeconds)),
      },
      {
        ...axis,
        grid: { stroke: resolveColor('--border'), width: 1 },
        size: roundStep ? 60 : 84,
        ...(roundStep && { splits: (_plot, _axis, _minimum, maximum) => gridValues(roundStep, maximum) }),
        values: (_, values) => values.map(unit.format),
      },
    ],
    series: [
      {
        label: 'Time',
        value: (_, seconds) => (seconds ? formatInstant(seconds, (window().until - window().since) / 1000) : NO_VALUE),
      },
      ...lines,
    ],
    hooks: {
      ready: [showLatestInLegend],
      setCursor: [showLatestInLegend],
      setData: [showLatestInLegend],
      drawAxes: [(plot) => latest().shaded.length > 0 && drawShades(plot, latest().shaded)],
    },
  }
}

/** Makes a `null` interrupt its line until the next value, also where other series have points in between. */
const EXPAND_NULLS = 2

const plotData = (series: Series[]): uPlot.AlignedData => {
  if (series.length === 0) return [[]]
  const tables = series.map(({ times, values }): uPlot.AlignedData => [times.map((time) => time / 1000), values])
  return uPlot.join(
    tables,
    tables.map(() => [EXPAND_NULLS, EXPAND_NULLS]),
  )
}

/** Describes a series for screen readers. */
const summarize = ({ name, values }: Series, unit: Unit) => {
  const known = values.filter((value) => value !== null)
  return known.length === 0
    ? `${name} unknown`
    : `${name} now ${unit.format(known[known.length - 1])}, peak ${unit.format(Math.max(...known))}`
}

interface ChartProps {
  title: string
  subtitle?: string
  unit: Unit
  /** Must be memoized: the chart is redrawn whenever it changes. */
  series: Series[]
  window: TimeWindow
  /** Ranges with a grey background. Must be memoized too. */
  shaded?: TimeWindow[]
}

export const Chart = ({ title, subtitle, unit, series, window, shaded = NO_RANGES }: ChartProps) => {
  const container = useRef<HTMLDivElement>(null)
  const plot = useRef<uPlot | undefined>(undefined)
  const latest = useRef({ series, window, shaded })
  latest.current = { series, window, shaded }
  const names = series.map(({ name }) => name)
  useEffect(() => {
    const element = container.current
    if (element === null) return
    const create = () => {
      plot.current?.destroy()
      plot.current = new uPlot(
        plotOptions(names, unit, () => latest.current, element.clientWidth),
        plotData(latest.current.series),
        element,
      )
    }
    create()
    const resizeObserver = new ResizeObserver(() =>
      plot.current?.setSize({ width: element.clientWidth, height: CHART_HEIGHT }),
    )
    resizeObserver.observe(element)
    const darkScheme = matchMedia('(prefers-color-scheme: dark)')
    darkScheme.addEventListener('change', create)
    return () => {
      resizeObserver.disconnect()
      darkScheme.removeEventListener('change', create)
      plot.current?.destroy()
      plot.current = undefined
    }
  }, [names.join('\n'), unit])
  useEffect(() => plot.current?.setData(plotData(series)), [series, shaded])
  return (
    <figure class="card chart">
      <figcaption class="card-header">
        <div class="card-title">
          <h2>{title}</h2>
          {subtitle && <p>{subtitle}</p>}
        </div>
        <span class="visually-hidden">{series.map((line) => summarize(line, unit)).join('; ')}</span>
      </figcaption>
      <div class="plot" ref={container} aria-hidden="true" />
    </figure>
  )
}
