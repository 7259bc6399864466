// The units of charts, and the positions and labels of their grid lines.
import { CLOCK_FORMAT, formatBytes, formatPercent, formatRate } from '../ui/format'

export interface Unit {
  format: (value: number) => string
  /** Without this, the axis fits the values instead of starting at zero. */
  roundStep?: RoundStep
}

/** Returns the smallest round distance between grid lines that is at least `minimum`. */
type RoundStep = (minimum: number) => number

const MAX_GRID_STEPS = 4
const DAY_SECONDS = 86_400

const COMPACT_FORMAT = new Intl.NumberFormat('en', { notation: 'compact', maximumFractionDigits: 1 })
const READING_FORMAT = new Intl.NumberFormat('en', { maximumSignificantDigits: 10, useGrouping: false })
const LATENCY_FORMAT = new Intl.NumberFormat('en', { maximumSignificantDigits: 3 })
const MINUTE_FORMAT = new Intl.DateTimeFormat('en-GB', { hour: '2-digit', minute: '2-digit' })
const DAY_FORMAT = new Intl.DateTimeFormat('en-GB', { day: 'numeric', month: 'short' })

const decimalStep = (minimum: number) => {
  const magnitude = 10 ** Math.floor(Math.log10(Math.max(1, minimum)))
  return magnitude * ([1, 2, 5].find((factor) => factor * magnitude >= minimum) ?? 10)
}

export const COUNT: Unit = {
  format: (value) => (value < 100_000 ? formatRate(value) : COMPACT_FORMAT.format(value)),
  roundStep: decimalStep,
}
/** Any number in a payload. */
export const READING: Unit = {
  format: (value) => (Math.abs(value) < 1e10 ? READING_FORMAT : COMPACT_FORMAT).format(value),
}
export const PERCENT: Unit = { format: formatPercent, roundStep: decimalStep }
export const MILLISECONDS: Unit = {
  format: (value) => `${LATENCY_FORMAT.format(value)} ms`,
  // Steps go down to a hundredth of a millisecond.
  roundStep: (minimum) => decimalStep(minimum * 100) / 100,
}
export const BYTES: Unit = {
  format: formatBytes,
  roundStep: (minimum) => 2 ** Math.ceil(Math.log2(Math.max(1024, minimum))),
}

/** Returns round values from zero up to at least `maximum`. */
export const gridValues = (roundStep: RoundStep, maximum: number) => {
  const step = roundStep(maximum / MAX_GRID_STEPS)
  const stepCount = Math.max(1, Math.ceil(maximum / step))
  return Array.from({ length: stepCount + 1 }, (_, index) => index * step)
}

/** Labels a tick of the time axis with its time, or with its date where a day begins. */
export const formatTick = (seconds: number, tickSeconds: number) => {
  const date = new Date(seconds * 1000)
  if (tickSeconds < 60) return CLOCK_FORMAT.format(date)
  const isMidnight = date.getHours() === 0 && date.getMinutes() === 0
  return (isMidnight || tickSeconds >= DAY_SECONDS ? DAY_FORMAT : MINUTE_FORMAT).format(date)
}

/** Labels a point in a range of `spanSeconds`. */
export const formatInstant = (seconds: number, spanSeconds: number) => {
  const date = new Date(seconds * 1000)
  return spanSeconds > DAY_SECONDS
    ? `${DAY_FORMAT.format(date)}, ${MINUTE_FORMAT.format(date)}`
    : CLOCK_FORMAT.format(date)
}
