// The page's subscriptions and the messages that they have delivered. Both outlive the view, but the stream is closed without it.
import { type ApiError, sleep, toApiError } from '../../api/client'
import { RECONNECT_DELAY_MS, readEventStream, type ServerEvent } from '../../api/stream'
import type { StreamedMessage } from '../../api/types'
import { fullName } from '../../shell/tenant'
import { TopicStore } from './topic-store'

export interface StreamSubscription {
  filter: string
  qos: number
}

const MAX_MESSAGES_WHILE_PAUSED = 20_000

class MessageStream {
  topics = new TopicStore()
  subscriptions: StreamSubscription[] = []
  /** The tenant within which the filters apply, if any. */
  tenant = ''
  includesRetained = true
  isPaused = false
  /** The messages that have arrived during a pause. */
  backlog: StreamedMessage[] = []
  /** Messages that the node dropped because the browser was too slow. */
  droppedCount = 0
  error?: ApiError
  /** Increases with every change that affects the view. */
  version = 0
  /** The connection that delivers messages. */
  private active?: AbortController
  /** The connection that replaces `active` once it is open. */
  private opening?: AbortController

  /** Throws if the node refuses the filter. */
  async subscribe(subscription: StreamSubscription) {
    const previous = this.subscriptions
    this.subscriptions = [...previous.filter(({ filter }) => filter !== subscription.filter), subscription]
    try {
      await this.connect()
    } catch (cause) {
      this.subscriptions = previous
      throw cause
    }
  }

  unsubscribe(filter: string) {
    this.subscriptions = this.subscriptions.filter((subscription) => subscription.filter !== filter)
    this.reconnect()
  }

  /** Opens the stream for the current subscriptions. A refusal is reported in `error`. */
  reconnect() {
    this.connect().catch((cause) => {
      this.error = toApiError(cause)
      this.version += 1
    })
  }

  /** Discards the messages of another tenant, and keeps the subscriptions. Call `reconnect` afterwards. */
  setTenant(tenant: string) {
    if (tenant === this.tenant) return
    this.close()
    this.clear()
    this.tenant = tenant
    this.version += 1
  }

  setPaused(isPaused: boolean) {
    this.isPaused = isPaused
    if (isPaused) return
    for (const message of this.backlog.splice(0)) this.topics.add(message)
  }

  clear() {
    this.topics = new TopicStore()
    this.backlog = []
    this.droppedCount = 0
  }

  close() {
    this.opening?.abort()
    this.active?.abort()
    this.opening = undefined
    this.active = undefined
  }

  /** Discards all subscriptions and messages. */
  reset() {
    this.close()
    this.clear()
    this.subscriptions = []
    this.isPaused = false
    this.error = undefined
  }

  /** Resolves when the new connection is open. The previous one delivers messages until then. */
  private async connect() {
    if (this.subscriptions.length === 0) return this.close()
    this.opening?.abort()
    const connection = new AbortController()
    this.opening = connection
    const query = new URLSearchParams({ retained: String(this.includesRetained) })
    for (const { filter, qos } of this.subscriptions) {
      query.append('filter', fullName(this.tenant, filter))
      query.append('qos', String(qos))
    }
    await new Promise<void>((resolve, reject) => {
      this.readWithRetries(`messages?${query}`, connection, resolve).then(resolve, reject)
    })
  }

  /** Reads until the connection is aborted or refused. Throws if it is refused before it was ever open. */
  private async readWithRetries(path: string, connection: AbortController, onOpen: () => void) {
    const { signal } = connection
    while (!signal.aborted) {
      try {
        for await (const batch of readEventStream(path, signal)) {
          if (this.opening === connection) {
            this.active?.abort()
            this.active = connection
            this.opening = undefined
            onOpen()
          }
          this.error = undefined
          for (const event of batch) this.receive(event)
          this.version += 1
        }
      } catch (cause) {
        if (signal.aborted) return
        const error = toApiError(cause)
        const isRefused = error.status >= 400 && error.status < 500
        if (isRefused && this.active !== connection) throw error
        this.error = error
        this.version += 1
        if (isRefused) return
      }
      await sleep(RECONNECT_DELAY_MS, signal)
    }
  }

  private receive({ type, data }: ServerEvent) {
    if (type === 'dropped') this.droppedCount += (data as { dropped: number }).dropped
    else if (!this.isPaused) this.topics.add(data as StreamedMessage)
    else if (this.backlog.length < MAX_MESSAGES_WHILE_PAUSED) this.backlog.push(data as StreamedMessage)
    else this.topics.skippedCount += 1
  }
}

export const messageStream = new MessageStream()
