// Where the lines of a chart are, and what is written beside them.

export interface Unit { name: string, text: (value: number) => string, steps: (least: number) => number }

/** The largest number of steps from zero to the top. */
const STEPS = 4

const decimal = (least: number) => {
  const scale = 10 ** Math.floor(Math.log10(Math.max(1, least)))
  return [1, 2, 5, 10].map(step => step * scale).find(step => step >= least)!
}

const whole = new Intl.NumberFormat('en')
const short = new Intl.NumberFormat('en', { notation: 'compact', maximumFractionDigits: 1 })
const counted = (value: number) => (value < 100_000 ? whole : short).format(Math.round(value))
const sized = (value: number) => {
  const step = value < 1024 ? 0 : Math.min(4, Math.floor(Math.log2(value) / 10))
  const size = value / 1024 ** step
  return `${size < 10 && !Number.isInteger(size) ? size.toFixed(1) : Math.round(size)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][step]}`
}

export const COUNT: Unit = { name: '', text: counted, steps: decimal }
/** A mean of counts, which for a small group needs a decimal place. */
export const MEAN_COUNT: Unit = { name: 'mean', text: value => value < 100 ? String(Math.round(value * 10) / 10) : counted(value), steps: decimal }
export const EACH_SECOND: Unit = { name: 'each second', text: counted, steps: decimal }
/** Of one processor: two that are busy are 200 %. */
export const PERCENT: Unit = { name: 'of one core', text: value => `${counted(value)} %`, steps: decimal }
export const BYTES: Unit = { name: '', text: sized, steps: least => 2 ** Math.ceil(Math.log2(Math.max(1024, least))) }

/** Round numbers from zero to above the highest value. */
export const levels = (unit: Unit, highest: number) => {
  const step = unit.steps(highest / STEPS)
  const count = Math.max(1, Math.ceil(highest / step))
  return Array.from({ length: count + 1 }, (_, place) => place * step)
}

const seconds = new Intl.DateTimeFormat('en-GB', { hour: '2-digit', minute: '2-digit', second: '2-digit' })
const minutes = new Intl.DateTimeFormat('en-GB', { hour: '2-digit', minute: '2-digit' })
const day = new Intl.DateTimeFormat('en-GB', { day: 'numeric', month: 'short' })

/** Of a moment on an axis with a line every so many seconds: its time, or its date where a day begins. */
export const moment = (at: number, apart: number) => {
  const date = new Date(at * 1000)
  if (apart < 60) return seconds.format(date)
  const isMidnight = date.getHours() === 0 && date.getMinutes() === 0
  return isMidnight || apart >= 86_400 ? day.format(date) : minutes.format(date)
}

/** Of the moment under the pointer. */
export const exactly = (at: number, span: number) => {
  const date = new Date(at * 1000)
  return span > 86_400 ? `${day.format(date)}, ${minutes.format(date)}` : seconds.format(date)
}
