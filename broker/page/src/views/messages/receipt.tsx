// Waits for the receipts of a message that the page publishes, and shows them.
import { useEffect, useRef, useState } from 'preact/hooks'
import { get } from '../../api/client'
import { readEventStream, type ServerEvent } from '../../api/stream'
import type { Message, MessageProperties } from '../../api/types'
import { Alert } from '../../ui/feedback'
import { formatCount } from '../../ui/format'

const MAX_SHOWN_RECEIPTS = 5
const TENANT_PREFIX = /^\$tenant\/[^/]+\//

interface Receipt {
  id: string
  outcome: string
  cause?: string
  clientid: string | null
  live_subscribers?: number
  correlation_data: string | null
  correlation_data_base64?: string
}

const matches = (filter: string, topic: string) => {
  const levels = topic.split('/')
  const parts = filter.split('/')
  if (topic.startsWith('$') && /^[+#]/.test(filter)) return false
  const isOpen = parts.at(-1) === '#'
  const fixed = isOpen ? parts.slice(0, -1) : parts
  const hasLength = isOpen ? levels.length >= fixed.length : levels.length === fixed.length
  return hasLength && fixed.every((part, index) => part === '+' || part === levels[index])
}

/** The receipts of a tenant's sessions are inside the tenant. */
const receiptStreamPath = (topic: string) => {
  const prefix = topic.match(TENANT_PREFIX)?.[0] ?? ''
  const topics = new Set([`$receipts/${topic}`, `${prefix}$receipts/${topic.slice(prefix.length)}`])
  return `messages?${new URLSearchParams([...topics].map((filter) => ['filter', filter]))}`
}

const parseReceipts = (events: ServerEvent[]) =>
  events.filter(({ type }) => type === 'message').map(({ data }) => JSON.parse((data as Message).payload) as Receipt)

/** Follows the receipts of the last message. Call `start` before publishing it, and publish the properties that it returns. */
export const useReceipts = () => {
  const [receipts, setReceipts] = useState<Receipt[]>()
  const controller = useRef<AbortController | undefined>(undefined)
  useEffect(() => () => controller.current?.abort(), [])
  const stop = () => {
    controller.current?.abort()
    setReceipts(undefined)
  }
  const start = async (topic: string, qos: number, given: MessageProperties): Promise<MessageProperties> => {
    stop()
    const { topics } = await get('receipts', {})
    if (qos === 0 || !topics.some((filter) => matches(filter, topic))) return given
    const hasCorrelation = Boolean(given.correlation_data || given.correlation_data_base64)
    const properties = hasCorrelation ? given : { ...given, correlation_data: Math.random().toString(36).slice(2) }
    const isOwn = (receipt: Receipt) =>
      properties.correlation_data_base64
        ? receipt.correlation_data_base64 === properties.correlation_data_base64
        : receipt.correlation_data === properties.correlation_data
    controller.current = new AbortController()
    const stream = readEventStream(receiptStreamPath(topic), controller.current.signal)
    // Its first batch means that it is subscribed, so it cannot miss a fast receipt.
    await stream.next()
    setReceipts([])
    const follow = async () => {
      for await (const events of stream) {
        const own = parseReceipts(events).filter(isOwn)
        setReceipts((known) => known && [...known, ...own].slice(0, MAX_SHOWN_RECEIPTS))
      }
    }
    // The stream ends with an error when the dialog is closed, or the next message is published.
    follow().catch(() => undefined)
    return properties
  }
  return { receipts, start, stop }
}

const describe = ({ outcome, cause, clientid, live_subscribers: live }: Receipt) => {
  const text = `${outcome.replace('_', ' ')}${cause ? ` (${cause})` : ''}`
  if (clientid !== null) return `Receipt from ${clientid}: ${text}.`
  return `Receipt: ${text}${live === undefined ? '' : `, with ${formatCount(live, 'live subscriber')}`}.`
}

export const Receipts = ({ receipts }: { receipts: Receipt[] }) => (
  <Alert tone={receipts.some(({ outcome }) => outcome === 'acknowledged') ? 'good' : 'info'} role="status">
    {receipts.length === 0 && 'Waiting for a receipt…'}
    {receipts.map((receipt) => (
      <p key={receipt.id}>{describe(receipt)}</p>
    ))}
  </Alert>
)
