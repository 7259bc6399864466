// The shared-group routes of the HTTP API: their responses, and links to the views that show them.
import { query, segment } from './api'

export const SHARED_GROUPS_PATH = 'shared-groups'
export const SHARED_GROUPS_LINK = `#/${SHARED_GROUPS_PATH}`

/** Identifies a group. The same name with another filter is another group. */
export interface SharedGroupId { name: string, filter: string }

export interface SharedGroup extends SharedGroupId {
  declared: boolean
  /** Whether the group has a queue. */
  durable: boolean
  members: number
  online: number
  /** Includes messages in flight. Null if the queue's shard cannot be read. */
  queued: number | null
  queued_bytes: number | null
  oldest_age_seconds: number | null
  dropped: number | null
  strategy: string
  max_messages: number | null
  max_bytes: number | null
  overflow: string | null
  ack_timeout: string
  max_deliveries: number
}

export interface SharedGroupMember { clientid: string, online: boolean, persistent: boolean, qos: number, node: string | null }

export interface SharedGroupDetails extends SharedGroup {
  sessions: SharedGroupMember[]
  /** The fields that were declared, without the defaults in effect. Null for an undeclared group. */
  declaration: Record<string, unknown> | null
}

export const sharedGroupPath = (name: string) => `${SHARED_GROUPS_PATH}/${segment(name)}`

export const sharedGroupLink = ({ name, filter }: SharedGroupId) => query(`#/${sharedGroupPath(name)}`, { filter })

/** Returns the topic filter that members subscribe to. */
export const sharedSubscription = ({ name, filter }: SharedGroupId) => `$share/${name}/${filter}`
