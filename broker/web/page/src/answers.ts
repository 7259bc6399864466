// What the node answers, as far as several views show it.
export interface Cluster {
  name: string, node: string, seq: number, sessions: number, connections: number
  health: { state: 'serving' | 'impaired' | 'not_serving', text: string, since: number | null, runbook: string | null }
  grafana_url: string | null
  warnings: { about: string, since: number | null, text: string, runbook?: string | null }[]
  groups: { group: string, leader: string | null, voters: string[], learners: string[] }[]
}

export interface Node {
  name: string, id: string, state: string, since: number, silent_since: number | null, connections: number, leaving: boolean, mqtt_address: string,
  http_address: string, version: string,
}

export interface Session {
  clientid: string, online: boolean, node: string | null, epoch: number, connected_at: number, disconnected_at: number | null,
  disconnect_reason?: string | null, disconnect_detail?: string | null,
  session_expiry: number | null, clean_start: boolean, keepalive: number, proto_ver: number, username: string | null,
  peername: string, sockname: string, subscription_count: number,
}
