// The topics on which messages have come, as a tree. However many come, it keeps only so much of them.

export interface UserProperty { name: string, value: string }

export interface Properties {
  content_type?: string, payload_format_indicator?: number, message_expiry_interval?: number, response_topic?: string,
  correlation_data?: string, correlation_data_base64?: string, user_properties?: UserProperty[],
}

/** What is known of every message, live or retained. */
export interface Message {
  topic: string, payload: string, encoding: 'plain' | 'base64', size: number, qos: number, clientid: string | null, properties: Properties | null,
}

/** `received_at` is null if it was retained before. */
export interface Received extends Message { truncated: boolean, retain: boolean, received_at: number | null }

/** A level of topics, which may be a topic itself. */
export interface Topic {
  name: string, path: string, parent?: Topic, children: Map<string, Topic>,
  /** The children by their names. */
  sorted?: Topic[],
  /** Live messages on it, and on it and all topics below. */
  count: number, total: number,
  /** The last ones, the newest of them last. */
  messages: Received[], last?: number,
}

/** With the levels above them. */
export const MOST_TOPICS = 10_000
/** Messages of each topic. */
export const HISTORY = 100
/** Characters of all payloads that are kept. */
const MOST_TEXT = 64 << 20
/** Deeper ones are shown as one name. */
const DEEPEST = 50
/** As long as there are fewer, new branches are open. */
const FEW = 200

const level = (name: string, path: string, parent?: Topic): Topic =>
  ({ name, path, parent, children: new Map(), count: 0, total: 0, messages: [] })

const names = (topic: string) => {
  const all = topic.split('/')
  return all.length <= DEEPEST ? all : [...all.slice(0, DEEPEST - 1), all.slice(DEEPEST - 1).join('/')]
}

/** About what a message takes, in characters. */
const weight = (message: Received) => message.payload.length + 500

export interface Row { topic: Topic, level: number, place: number, among: number, open: boolean }

export class Topics {
  root = level('', '')
  /** Levels in the tree. */
  size = 0
  /** Live messages, also those that are not kept any more. */
  count = 0
  /** Messages on topics for which there was no room. */
  leftOut = 0
  /** Whether old messages had to go before their topic had its full history. */
  isShort = false
  open = new Set<string>()
  /** All that are kept, the oldest first. */
  private kept = new Set<Received>()
  private text = 0

  add(message: Received) {
    const isLive = message.received_at !== null
    if (isLive) this.count += 1
    const topic = this.find(message.topic, true)
    if (topic === undefined) {
      this.leftOut += 1
      return
    }
    if (isLive) {
      topic.count += 1
      topic.last = message.received_at!
      for (let at: Topic | undefined = topic; at !== undefined; at = at.parent) at.total += 1
    } else if (topic.messages.some(known => known.payload === message.payload)) {
      // It was there when another subscription was made.
      return
    }
    topic.messages.push(message)
    this.kept.add(message)
    this.text += weight(message)
    if (topic.messages.length > HISTORY) this.forget(topic.messages[0], topic)
    if (this.text > MOST_TEXT) this.makeRoom()
  }

  find(path: string, isNew = false): Topic | undefined {
    const parts = names(path)
    let at = this.root
    for (const [place, name] of parts.entries()) {
      let next = at.children.get(name)
      if (next === undefined) {
        if (!isNew || this.size + parts.length - place > MOST_TOPICS) return undefined
        next = level(name, place === 0 ? name : `${at.path}/${name}`, at === this.root ? undefined : at)
        if (at.children.size === 0 && this.size < FEW) this.open.add(at.path)
        at.children.set(name, next)
        at.sorted = undefined
        this.size += 1
      }
      at = next
    }
    return at
  }

  private forget(message: Received, topic: Topic) {
    topic.messages.shift()
    this.kept.delete(message)
    this.text -= weight(message)
  }

  /** The oldest messages of all go first; they are the oldest of their topics, too. */
  private makeRoom() {
    this.isShort = true
    for (const message of this.kept) {
      if (this.text < MOST_TEXT * 0.9) return
      this.forget(message, this.find(message.topic)!)
    }
  }

  /** What is in sight: open branches, or all that has `search` in its topic or its last value. */
  rows(search: string): Row[] {
    const wanted = search.toLowerCase()
    const rows: Row[] = []
    const fits = (topic: Topic) =>
      topic.path.toLowerCase().includes(wanted) || (topic.messages.at(-1)?.payload.slice(0, SEARCHED).toLowerCase().includes(wanted) ?? false)
    const walk = (parent: Topic, level: number) => {
      const children = parent.sorted ??= [...parent.children.values()].sort((one, other) => ORDER.compare(one.name, other.name))
      const added: Row[] = []
      for (const topic of children) {
        const open = topic.children.size > 0 && (wanted !== '' || this.open.has(topic.path))
        const row = { topic, level, place: added.length + 1, among: 0, open }
        const before = rows.push(row)
        if (open) walk(topic, level + 1)
        if (wanted !== '' && rows.length === before && !fits(topic)) rows.pop()
        else added.push(row)
      }
      for (const row of added) row.among = added.length
    }
    walk(this.root, 1)
    return rows
  }
}

/** Characters of a value in which a search looks. */
const SEARCHED = 1000
/** `pump-9` comes before `pump-10`. */
const ORDER = new Intl.Collator('en', { numeric: true })
