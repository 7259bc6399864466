// Keeps received messages in a tree of topic levels, within fixed limits.
import type { StreamedMessage } from '../../api/types'

/** The limit on nodes in the tree, including the levels above topics. */
export const MAX_TOPICS = 10_000
export const MAX_MESSAGES_PER_TOPIC = 100
/** The limit on the characters of all stored payloads. */
const MAX_STORED_CHARACTERS = 64 << 20
/** What a message costs besides its payload, in characters. */
const MESSAGE_OVERHEAD = 500
/** Deeper levels are shown as one. */
const MAX_DEPTH = 50
/** New branches are expanded while the tree has fewer nodes than this. */
const AUTO_EXPAND_LIMIT = 200
const SEARCHED_PAYLOAD_LENGTH = 1_000
/** Sorts `pump-9` before `pump-10`. */
const NATURAL_ORDER = new Intl.Collator('en', { numeric: true })

/** A topic level, which may be a topic itself. */
export interface TopicNode {
  name: string
  path: string
  parent?: TopicNode
  children: Map<string, TopicNode>
  sortedChildren?: TopicNode[]
  /** The number of live messages on this topic. Retained messages from before the subscription do not count. */
  count: number
  /** The number of live messages on this topic and all below it. */
  subtreeCount: number
  /** The latest messages, oldest first. */
  messages: StreamedMessage[]
  lastReceivedAt?: number
}

export interface TreeRow {
  topic: TopicNode
  depth: number
  /** The row's position among its siblings, from 1. */
  position: number
  siblingCount: number
  isExpanded: boolean
}

const newNode = (name: string, path: string, parent?: TopicNode): TopicNode => ({
  name,
  path,
  parent,
  children: new Map(),
  count: 0,
  subtreeCount: 0,
  messages: [],
})

const splitLevels = (topic: string) => {
  const levels = topic.split('/')
  return levels.length <= MAX_DEPTH
    ? levels
    : [...levels.slice(0, MAX_DEPTH - 1), levels.slice(MAX_DEPTH - 1).join('/')]
}

const storedSize = (message: StreamedMessage) => message.payload.length + MESSAGE_OVERHEAD

export class TopicStore {
  nodeCount = 0
  /** All live messages, including those that are no longer stored. */
  messageCount = 0
  /** Messages that were not stored, because a limit was reached. */
  skippedCount = 0
  /** Whether messages were evicted before their topic's history was full. */
  hasEvicted = false
  readonly expanded = new Set<string>()
  private readonly root = newNode('', '')
  /** Each stored message with its topic, oldest first. */
  private readonly stored = new Map<StreamedMessage, TopicNode>()
  private storedCharacters = 0

  add(message: StreamedMessage) {
    const receivedAt = message.received_at
    if (receivedAt) this.messageCount += 1
    const topic = this.find(message.topic, { create: true })
    if (topic === undefined) {
      this.skippedCount += 1
      return
    }
    if (receivedAt) {
      topic.count += 1
      topic.lastReceivedAt = receivedAt
      for (let node: TopicNode | undefined = topic; node; node = node.parent) node.subtreeCount += 1
    } else if (topic.messages.some((known) => known.payload === message.payload)) {
      // Each change of the subscriptions delivers the retained messages again.
      return
    }
    topic.messages.push(message)
    this.stored.set(message, topic)
    this.storedCharacters += storedSize(message)
    if (topic.messages.length > MAX_MESSAGES_PER_TOPIC) this.removeOldest(topic)
    if (this.storedCharacters > MAX_STORED_CHARACTERS) this.evict()
  }

  /** Returns `undefined` if the topic is unknown and is not to be created, or if the tree is full. */
  find(path: string, { create = false } = {}): TopicNode | undefined {
    const levels = splitLevels(path)
    let node = this.root
    for (const [index, name] of levels.entries()) {
      let child = node.children.get(name)
      if (child === undefined) {
        if (!create || this.nodeCount + levels.length - index > MAX_TOPICS) return undefined
        child = node === this.root ? newNode(name, name) : newNode(name, `${node.path}/${name}`, node)
        if (node.children.size === 0 && this.nodeCount < AUTO_EXPAND_LIMIT) this.expanded.add(node.path)
        node.children.set(name, child)
        node.sortedChildren = undefined
        this.nodeCount += 1
      }
      node = child
    }
    return node
  }

  private removeOldest(topic: TopicNode) {
    const message = topic.messages.shift()
    if (message === undefined) return
    this.stored.delete(message)
    this.storedCharacters -= storedSize(message)
  }

  /** Removes the oldest messages of all topics until a tenth of the limit is free. */
  private evict() {
    this.hasEvicted = true
    for (const topic of this.stored.values()) {
      if (this.storedCharacters < MAX_STORED_CHARACTERS * 0.9) return
      this.removeOldest(topic)
    }
  }

  /** Returns the rows of the expanded branches, or those that have `search` in their topic or latest payload. */
  rows(search: string): TreeRow[] {
    const needle = search.toLowerCase()
    const rows: TreeRow[] = []
    const matches = ({ path, messages }: TopicNode) =>
      path.toLowerCase().includes(needle) ||
      messages.at(-1)?.payload.slice(0, SEARCHED_PAYLOAD_LENGTH).toLowerCase().includes(needle)
    const visit = (parent: TopicNode, depth: number) => {
      parent.sortedChildren ??= [...parent.children.values()].sort((first, second) =>
        NATURAL_ORDER.compare(first.name, second.name),
      )
      const siblings: TreeRow[] = []
      for (const topic of parent.sortedChildren) {
        const isExpanded = topic.children.size > 0 && (needle !== '' || this.expanded.has(topic.path))
        const row = { topic, depth, position: siblings.length + 1, siblingCount: 0, isExpanded }
        rows.push(row)
        if (isExpanded) visit(topic, depth + 1)
        const hasVisibleChildren = rows.at(-1) !== row
        if (needle === '' || hasVisibleChildren || matches(topic)) siblings.push(row)
        else rows.pop()
      }
      for (const row of siblings) row.siblingCount = siblings.length
    }
    visit(this.root, 1)
    return rows
  }
}
