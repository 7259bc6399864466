// Curves over time, one for each node.
import { useEffect, useRef } from 'preact/hooks'
import uPlot from 'uplot'
import 'uplot/dist/uPlot.min.css'
import { exactly, levels, moment, type Unit } from './axis'

export interface Curve { name: string, at: number[], values: (number | null)[] }

const COLOURS = ['--curve-1', '--curve-2', '--curve-3', '--curve-4', '--curve-5', '--curve-6']
const HEIGHT = 160

/** As a canvas understands it. */
const colour = (name: string) => {
  const probe = document.createElement('i')
  probe.style.color = `var(${name})`
  document.body.append(probe)
  const { color } = getComputedStyle(probe)
  probe.remove()
  return color
}

/** The legend has the values under the pointer, or else the latest that all curves have. */
const showLatest = (plot: uPlot) => {
  if (typeof plot.cursor.idx === 'number') return
  const [times, ...values] = plot.data
  const isKnown = (_: number, place: number) => values.every(of => typeof of[place] === 'number')
  const latest = (times as number[]).findLastIndex(isKnown)
  plot.setLegend({ idx: latest < 0 ? times.length - 1 : latest }, false)
}

/** `span` is how many seconds are shown, up to `until`, which is in milliseconds since 1970. */
export const Chart = ({ title, unit, curves, span, until }: { title: string, unit: Unit, curves: Curve[], span: number, until: number }) => {
  const place = useRef<HTMLDivElement>(null)
  const plot = useRef<uPlot | undefined>(undefined)
  const range = useRef<[number, number]>([0, 1])
  range.current = [until / 1000 - span, until / 1000]
  const names = curves.map(curve => curve.name).join('\n')
  const data = () => uPlot.join(curves.map(curve => [curve.at.map(at => at / 1000), curve.values] as uPlot.AlignedData))
  useEffect(() => {
    const element = place.current!
    const dark = matchMedia('(prefers-color-scheme: dark)')
    const draw = () => {
      plot.current?.destroy()
      const axis = { stroke: colour('--quiet'), grid: { stroke: colour('--line'), width: 1 }, ticks: { show: false } }
      const value = (_: uPlot, value: number | null) => value === null || value === undefined ? '–' : unit.text(value)
      plot.current = new uPlot({
        width: element.clientWidth,
        height: HEIGHT,
        cursor: { y: false, sync: { key: 'activity' }, drag: { x: false } },
        scales: { x: { range: () => range.current }, y: { range: (_, __, highest) => [0, levels(unit, 1.01 * (highest ?? 0)).at(-1)!] } },
        axes: [
          { ...axis, size: 32, space: 70, values: (_, times, __, ___, apart) => times.map(at => moment(at, apart)) },
          { ...axis, size: 64, splits: (_, __, ___, top) => levels(unit, top), values: (_, values) => values.map(unit.text) },
        ],
        series: [
          { label: 'At', value: (_, at) => at === null ? '–' : exactly(at, span) },
          ...curves.map((curve, index) => ({ label: curve.name, stroke: colour(COLOURS[index % COLOURS.length]), width: 2, points: { show: false }, value })),
        ],
        hooks: { ready: [showLatest], setCursor: [showLatest], setData: [showLatest] },
      }, data(), element)
    }
    draw()
    const size = new ResizeObserver(() => plot.current?.setSize({ width: element.clientWidth, height: HEIGHT }))
    size.observe(element)
    dark.addEventListener('change', draw)
    return () => {
      size.disconnect()
      dark.removeEventListener('change', draw)
      plot.current!.destroy()
      plot.current = undefined
    }
  }, [names, span, unit])
  useEffect(() => plot.current?.setData(data()), [curves])
  const told = ({ name, values }: Curve) => {
    const known = values.filter(value => value !== null)
    return known.length === 0 ? `${name} unknown` : `${name} ${unit.text(known.at(-1)!)}, at most ${unit.text(Math.max(...known))}`
  }
  return <figure>
    <figcaption><strong>{title}</strong> <span class="quiet">{unit.name}</span><span class="hidden">: now {curves.map(told).join('; ')}</span></figcaption>
    <div ref={place} aria-hidden="true"/>
  </figure>
}
