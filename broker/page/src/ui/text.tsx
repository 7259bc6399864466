// Inline values: times, links to clients and nodes, and text with code spans.
import { Fragment } from 'preact'
import { clientLink, nodeLink } from '../shell/route'
import { CLOCK_FORMAT, DATE_FORMAT, NO_VALUE } from './format'

/** The length of the longest part of a name that fits into a column on a phone. */
const MAX_UNBROKEN_LENGTH = 18
/** Bounds the number of elements for a name with thousands of levels. */
const MAX_NAME_PARTS = 32

/** Shows a topic, address or identifier, which wraps after its separators. Only long parts break elsewhere. */
export const Wrappable = ({ text }: { text: string }) => {
  const parts = text.split(/(?<=[/:_,])|(?<=\.)(?=\D)/)
  if (parts.length > MAX_NAME_PARTS) return <>{text}</>
  return (
    <>
      {parts.map((part, index) => (
        <Fragment key={`${index} ${part}`}>
          {index > 0 && <wbr />}
          {part.length > MAX_UNBROKEN_LENGTH ? part : <span class="nowrap">{part}</span>}
        </Fragment>
      ))}
    </>
  )
}

export const Code = ({ text }: { text: string }) => (
  <code>
    <Wrappable text={text} />
  </code>
)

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
    <Wrappable text={clientId || '(empty)'} />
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
        <Code key={value} text={value} />
      ))}
    </span>
  )
}
