// Inline values: times, links to clients and nodes, and text with code spans.
import { clientLink, nodeLink } from '../shell/route'
import { CLOCK_FORMAT, DATE_FORMAT, NO_VALUE } from './format'

/** Shows a time in the browser's time zone, with its date unless that is today. */
export const Time = ({ at }: { at?: number | null }) => {
  if (!at) return <>{NO_VALUE}</>
  const date = new Date(at)
  const isToday = date.toDateString() === new Date().toDateString()
  return (
    <time dateTime={date.toISOString()} title={date.toString()}>
      {isToday ? '' : `${DATE_FORMAT.format(date)}, `}
      {CLOCK_FORMAT.format(date)}
    </time>
  )
}

/** Shows the parts of `text` between backticks as code. */
export const Prose = ({ text }: { text: string }) => (
  <>{text.split('`').map((part, index) => (index % 2 === 1 ? <code key={`${index} ${part}`}>{part}</code> : part))}</>
)

export const ClientLink = ({ clientId }: { clientId: string }) => (
  <a class="identifier" href={clientLink(clientId)}>
    {clientId || '(empty)'}
  </a>
)

export const NodeLink = ({ name }: { name?: string | null }) =>
  name ? (
    <a class="subtle nowrap" href={nodeLink(name)}>
      {name}
    </a>
  ) : (
    NO_VALUE
  )

/** Shows values such as topic filters side by side. */
export const CodeList = ({ values, fallback = NO_VALUE }: { values?: readonly string[] | null; fallback?: string }) => {
  if (!values?.length) return <span class="muted">{fallback}</span>
  return (
    <span class="code-list">
      {values.map((value) => (
        <code key={value}>{value}</code>
      ))}
    </span>
  )
}
