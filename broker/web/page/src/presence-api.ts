// The presence routes of the HTTP API: their responses, and links to the views that show them.
import { ask, pause, query, segment, useLive } from './api'

export interface Refusal { reason: string, at: number, username: string | null, peername: string | null, node: string | null }

export interface PresenceRecord {
  clientid: string
  online: boolean
  /** When the client connected or disconnected. Null if it has not connected within the retention. */
  since: number | null
  /** The reason of the last disconnect, also while the client is online again. */
  reason: string | null
  username: string | null
  peername: string | null
  node: string | null
  groups: string[]
  flapping: boolean
  conflict: { addresses: [string, string], takeovers: number } | null
  last_refusal: Refusal | null
}

export interface PresenceList { items: PresenceRecord[], next: string | null, count: number, at: number, oldest: number }

export interface ConnectionInterval { connected_at: number, disconnected_at: number | null, reason: string | null, node: string | null, peername: string | null }

/** The range that a response covers. `truncated` means that the requested range began before the oldest known time. */
export interface CoveredRange { since: number, until: number, truncated: boolean }

export interface PresenceHistory extends CoveredRange { intervals: ConnectionInterval[], uptime: number | null, next: string | null }

export interface PresenceGroup { name: string, online: number, offline: number, client_id?: string, username?: string, client_group?: string, grace?: string, max_connections?: number }

export interface GroupUptime extends CoveredRange { clients: number, uptime: number | null, step: number, curve: { at: number, online: number }[] }

export type QueryParameters = Parameters<typeof query>[1]

/** The status of a query about a time before the oldest known one. */
export const HISTORY_GONE_STATUS = 410

const LIST_DEBOUNCE_MS = 250
const LIST_POLL_INTERVAL_MS = 2_000
const PAST_LIST_POLL_INTERVAL_MS = 60_000

/** Polls a page of `GET /presence`. Each request scans all clients, so it is not sent for every keystroke. */
export const usePresenceList = (parameters: QueryParameters) => {
  const path = query('presence', parameters)
  const load = async (signal: AbortSignal) => {
    await pause(LIST_DEBOUNCE_MS, signal)
    return ask<PresenceList>(path, { signal })
  }
  return useLive(load, path, parameters.at ? PAST_LIST_POLL_INTERVAL_MS : LIST_POLL_INTERVAL_MS)
}

export const clientLink = (clientId: string) => `#/clients/${segment(clientId)}`

export const groupLink = (name: string) => `#/presence-groups/${segment(name)}`

export const fleetLink = (filters: QueryParameters) => query('#/presence', filters)

export const csvLink = (path: string, range: QueryParameters) => `/api/v1/${query(path, { ...range, format: 'csv' })}`
