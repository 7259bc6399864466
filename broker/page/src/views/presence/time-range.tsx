// Controls that select a time or a time range of the presence history, and the summary of an uptime.
import { Download } from 'lucide-preact'
import { useEffect, useRef } from 'preact/hooks'
import { type ApiError, withQuery } from '../../api/client'
import { useApi } from '../../api/polling'
import type { GroupUptime, PresenceHistory } from '../../api/types'
import { Alert, ErrorAlert } from '../../ui/feedback'
import { DAY_MS, formatDuration, formatOptional, HOUR_MS } from '../../ui/format'
import { SegmentedLinks } from '../../ui/navigation'
import { Time } from '../../ui/text'

/** The status of a query about a time before the oldest known one. */
export const HISTORY_GONE_STATUS = 410
const OLDEST_POLL_INTERVAL_MS = 60_000

/** Formats a fraction as a percentage. It rounds down, so that only an uninterrupted range shows 100 %. */
const formatUptime = (uptime: number) => `${Math.floor(uptime * 10_000 + 1e-6) / 100} %`

/** Rounds to seconds, so that a range which lacks a few milliseconds of an hour does not read `59 min 59 s`. */
const formatSpan = (ms: number) => {
  const text = formatDuration(Math.round(ms / 1000) * 1000)
  return text === '1 d' ? '24 h' : text
}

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
export const TimeInput = ({
  label,
  value,
  onChange,
}: {
  label: string
  value?: number
  onChange: (time: string) => void
}) => {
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
  return (
    <label>
      {label}{' '}
      <input ref={input} type="datetime-local" step={1} onChange={(event) => change(event.currentTarget.value)} />
    </label>
  )
}

/** Both ends are times as the API takes them. An empty `until` means now. */
export type TimeRange = { since: string; until: string }

const RANGE_PRESETS = [
  { since: '1h', spanMs: HOUR_MS },
  { since: '24h', spanMs: DAY_MS },
  { since: '7d', spanMs: 7 * DAY_MS },
  { since: '30d', spanMs: 30 * DAY_MS },
]
const DEFAULT_SINCE = '24h'

export const rangeFromUrl = (parameters: URLSearchParams): TimeRange => ({
  since: parameters.get('since') ?? DEFAULT_SINCE,
  until: parameters.get('until') ?? '',
})

/** Selects a range by changing the URL of the view at `link`, and offers that range of the API's `historyPath` as a CSV file. */
export const RangePicker = ({ link, range, historyPath }: { link: string; range: TimeRange; historyPath: string }) => {
  const navigate = (change: Partial<TimeRange>) => location.replace(withQuery(link, { ...range, ...change }))
  // A preset counts back from now, so it could begin after the new end. It then counts back from that end.
  const setUntil = (until: string) => {
    const spanMs = RANGE_PRESETS.find(({ since }) => since === range.since)?.spanMs
    if (until === '' || spanMs === undefined || Number(until) > Date.now() - spanMs) navigate({ until })
    else navigate({ since: String(Math.max(0, Number(until) - spanMs)), until })
  }
  const presets = RANGE_PRESETS.map(({ since }) => ({
    title: since,
    href: withQuery(link, { since }),
    isCurrent: since === range.since && range.until === '',
  }))
  return (
    <div class="toolbar">
      <SegmentedLinks label="Time range" options={presets} />
      <TimeInput label="From" value={parseTime(range.since)} onChange={(since) => navigate({ since })} />
      <TimeInput label="Until" value={parseTime(range.until)} onChange={setUntil} />
      <div class="actions">
        <a class="button" href={withQuery(`/api/v1/${historyPath}`, { ...range, format: 'csv' })} download>
          <Download />
          Export CSV
        </a>
      </div>
    </div>
  )
}

export const UptimeSummary = ({ uptime, since, until, truncated }: PresenceHistory | GroupUptime) => (
  <p>
    <strong class="uptime">{formatOptional(uptime, formatUptime)}</strong> online in the {formatSpan(until - since)} up
    to <Time at={until} />.{truncated && <span class="muted"> No earlier history is stored.</span>}
  </p>
)

/** Shows the error of a history query. If the requested time is too long ago, it names the oldest known one. */
export const HistoryError = ({ error }: { error?: ApiError }) => {
  const isGone = error?.status === HISTORY_GONE_STATUS
  const oldest = useApi('presence', { limit: 1 }, { enabled: isGone, intervalMs: OLDEST_POLL_INTERVAL_MS }).data?.oldest
  if (!isGone) return <ErrorAlert error={error} />
  return (
    <Alert tone="warning" role="alert">
      No history is stored for that time.{' '}
      {oldest !== undefined && (
        <>
          The oldest known time is <Time at={oldest} />.{' '}
        </>
      )}
      History is limited by <code>presence.retention</code> and <code>presence.max_bytes</code>.
    </Alert>
  )
}
