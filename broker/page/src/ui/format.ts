// Formats numbers, sizes, durations and times.

/** Shown in place of a value that is absent or unknown. */
export const NO_VALUE = '–'

const INTEGER_FORMAT = new Intl.NumberFormat('en', { maximumFractionDigits: 0 })
const DECIMAL_FORMAT = new Intl.NumberFormat('en', { maximumFractionDigits: 1 })
export const CLOCK_FORMAT = new Intl.DateTimeFormat('en-GB', { hour: '2-digit', minute: '2-digit', second: '2-digit' })
export const DATE_FORMAT = new Intl.DateTimeFormat('en-GB', { year: 'numeric', month: 'short', day: 'numeric' })

export const HOUR_MS = 3_600_000
export const DAY_MS = 24 * HOUR_MS
const DURATION_UNITS: [string, number][] = [
  ['d', DAY_MS],
  ['h', HOUR_MS],
  ['min', 60_000],
  ['s', 1_000],
]
const BYTE_UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB']

export const formatNumber = (value: number) => INTEGER_FORMAT.format(value)

/** Keeps a decimal place for small values, so that a slow rate does not look like none. */
export const formatRate = (value: number) => {
  if (value > 0 && value < 0.05) return '< 0.1'
  return (value < 10 ? DECIMAL_FORMAT : INTEGER_FORMAT).format(value)
}

export const formatPercent = (percent: number) => `${formatRate(percent)} %`

export const formatBytes = (value: number) => {
  const exponent = value < 1024 ? 0 : Math.min(BYTE_UNITS.length - 1, Math.floor(Math.log2(value) / 10))
  const format = exponent === 0 ? INTEGER_FORMAT : DECIMAL_FORMAT
  return `${format.format(value / 1024 ** exponent)} ${BYTE_UNITS[exponent]}`
}

/** Formats a duration with its two largest units, such as `2 h 5 min`. */
export const formatDuration = (ms: number) => {
  const index = DURATION_UNITS.findIndex(([, unitMs]) => ms >= unitMs)
  if (index < 0) return '< 1 s'
  const [unit, unitMs] = DURATION_UNITS[index]
  const major = `${Math.floor(ms / unitMs)} ${unit}`
  if (index === DURATION_UNITS.length - 1) return major
  const [minorUnit, minorUnitMs] = DURATION_UNITS[index + 1]
  const minor = Math.floor((ms % unitMs) / minorUnitMs)
  return minor === 0 ? major : `${major} ${minor} ${minorUnit}`
}

/** Formats a count with its noun, such as `1 client` or `2,000 clients`. */
export const formatCount = (count: number, noun: string) => `${formatNumber(count)} ${noun}${count === 1 ? '' : 's'}`

export const formatOptional = (value: number | null | undefined, format = formatNumber) =>
  typeof value === 'number' ? format(value) : NO_VALUE

export const formatProtocol = (level: number) => ({ 3: '3.1', 4: '3.1.1', 5: '5.0' })[level] ?? String(level)

export const capitalize = (text: string) => text.charAt(0).toUpperCase() + text.slice(1)
