// Controls that select a time or a time range, and the formatting of durations and uptimes.
import { useEffect, useRef } from 'preact/hooks'
import { query } from './api'
import { Time } from './parts'
import type { CoveredRange } from './presence-api'

const HOUR_MS = 3_600_000
const DAY_MS = 24 * HOUR_MS
const DURATION_UNITS: [string, number][] = [['d', DAY_MS], ['h', HOUR_MS], ['min', 60_000], ['s', 1_000]]

/** Formats a duration with its two largest units, such as `2 h 5 min`. */
export const formatDuration = (ms: number) => {
  const index = DURATION_UNITS.findIndex(([, unitMs]) => ms >= unitMs)
  if (index < 0) return '< 1 s'
  const [unit, unitMs] = DURATION_UNITS[index]
  const major = `${Math.floor(ms / unitMs)} ${unit}`
  if (index === DURATION_UNITS.length - 1) return major
  const [minorUnit, minorUnitMs] = DURATION_UNITS[index + 1]
  const minor = Math.floor(ms % unitMs / minorUnitMs)
  return minor === 0 ? major : `${major} ${minor} ${minorUnit}`
}

/** Formats a fraction as a percentage. It rounds down, so that only an uninterrupted range shows 100 %. */
export const formatUptime = (uptime: number | null) => uptime === null ? '–' : `${Math.floor(uptime * 10_000 + 1e-6) / 100} %`

/** Converts a time of a URL to milliseconds. A duration before now, such as `2h`, gives `undefined`. */
export const parseTime = (text: string) => {
  if (/^\d+$/.test(text)) return Number(text)
  return /^\d{4}-/.test(text) ? Date.parse(text) || undefined : undefined
}

const toLocalInputValue = (ms?: number) => {
  if (ms === undefined) return ''
  const local = new Date(ms - new Date(ms).getTimezoneOffset() * 60_000)
  return Number.isNaN(local.getTime()) ? '' : local.toISOString().slice(0, 19)
}

/** An input for a date and time in the browser's time zone. `onChange` gets milliseconds since 1970, or `''`. */
export const TimeInput = ({ label, value, onChange }: { label: string, value?: number, onChange: (time: string) => void }) => {
  const input = useRef<HTMLInputElement>(null)
  // The input is uncontrolled: setting its value on every render would interrupt typing.
  useEffect(() => {
    if (input.current === null) return
    const isShown = value === undefined ? input.current.value === '' : new Date(input.current.value).getTime() === value
    if (!isShown) input.current.value = toLocalInputValue(value)
  }, [value])
  const change = (text: string) => {
    const ms = new Date(text).getTime()
    if (text === '') onChange('')
    // A partly typed year, such as 0020, is before 1970.
    else if (ms >= 0) onChange(String(ms))
  }
  return <label>{label} <input ref={input} type="datetime-local" step={1} onChange={event => change(event.currentTarget.value)}/></label>
}

/** Both ends are times as the API takes them. An empty `until` means now. */
export type TimeRange = { since: string, until: string }

const RANGE_PRESETS = [
  { since: '1h', title: '1 hour', spanMs: HOUR_MS },
  { since: '24h', title: '1 day', spanMs: DAY_MS },
  { since: '7d', title: '7 days', spanMs: 7 * DAY_MS },
  { since: '30d', title: '30 days', spanMs: 30 * DAY_MS },
]
const DEFAULT_SINCE = '24h'

export const rangeFromUrl = (parameters: URLSearchParams): TimeRange => ({ since: parameters.get('since') ?? DEFAULT_SINCE, until: parameters.get('until') ?? '' })

/** Selects a range by changing the URL of the view at `link`, and offers the range as a CSV file. */
export const RangePicker = ({ link, range, csv }: { link: string, range: TimeRange, csv: string }) => {
  const navigate = (change: Partial<TimeRange>) => location.replace(query(link, { ...range, ...change }))
  // A preset counts back from now, so it could begin after the new end. It then counts back from that end.
  const setUntil = (until: string) => {
    const spanMs = RANGE_PRESETS.find(({ since }) => since === range.since)?.spanMs
    if (until === '' || spanMs === undefined || Number(until) > Date.now() - spanMs) navigate({ until })
    else navigate({ since: String(Math.max(0, Number(until) - spanMs)), until })
  }
  return <div class="filters range">
    <nav class="choice" aria-label="Time range">
      {RANGE_PRESETS.map(({ since, title }) =>
        <a key={since} href={query(link, { since })} aria-current={since === range.since && range.until === '' ? 'true' : undefined}>{title}</a>)}
    </nav>
    <TimeInput label="From" value={parseTime(range.since)} onChange={since => navigate({ since })}/>
    <TimeInput label="Until" value={parseTime(range.until)} onChange={setUntil}/>
    <a class="button" href={csv} download>Export CSV</a>
  </div>
}

export const UptimeSummary = ({ uptime, range }: { uptime: number | null, range: CoveredRange }) => <p>
  <strong>{formatUptime(uptime)} online</strong> from <Time at={range.since}/> until <Time at={range.until}/>.
  {range.truncated && <span class="quiet"> No earlier history is stored.</span>}
</p>
