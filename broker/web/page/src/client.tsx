// One client: what it is now, what it says, and everything that has happened to it.
import { useEffect, useState } from 'preact/hooks'
import { ask, query, segment, useLive, type Event, type Page, type Problem } from './api'
import { presenceFacts, PresenceNotices, sessionlessFacts } from './client-presence'
import { EventTable, Why } from './events'
import type { Cluster, Session } from './answers'
import { Packets } from './packets'
import { Act, Badge, bytes, Facts, number, Table, Time, Trouble, type Fact } from './parts'
import type { PresenceRecord } from './presence-api'
import { ClientUptime } from './presence-timeline'
import { useMay } from './role'
import { rangeFromUrl } from './time-range'

interface Whole extends Session {
  subscriptions: { filter: string, qos: number, no_local: boolean, subscription_id: number | null }[]
  queue: { messages: number, bytes: number, dropped: number } | null
}

interface Traffic { messages: number, bytes: number }

interface Connection { received: Traffic, sent: Traffic, certificate: { sn: string, ca_sn: string, common_name: string, expires_at: number } | null }

const ROWS = 50

const counted = ({ messages, bytes: size }: Traffic) => `${number(messages)} messages, ${bytes(size)}`

/** The rule that keeps a client out, if there is one; `decided_by` says it like this. */
const BLOCKED = 'the block rule '

const expiry = (seconds: number | null) => seconds === null ? 'never ends' : seconds === 0 ? 'ends with its connection' : `ends ${number(seconds)} s after its connection`

export const Client = ({ id, cluster, given }: { id: string, cluster?: Cluster, given: URLSearchParams }) => {
  const live = useLive(signal => ask<Whole>(`sessions/${segment(id)}`, { signal }), id, 5_000, cluster?.seq)
  const history = useLive(signal => ask<Page<Event>>(query('events', { clientid: id, newest_first: true, limit: ROWS }), { signal }), id, 60_000, cluster?.seq)
  const presence = useLive(signal => ask<PresenceRecord>(`presence/${segment(id)}`, { signal }), id, 5_000, cluster?.seq)
  const online = live.value?.online === true
  const connection = useLive(async signal => online ? await ask<Connection>(`sessions/${segment(id)}/connection`, { signal }) : undefined, `${id} ${live.value?.epoch} ${online}`, 2_000).value
  const access = useLive(signal => ask<{ decided_by: string }>(query('access/check', { clientid: id, action: 'connect' }), { signal }), id, 10_000, cluster?.seq)
  const decided = access.value?.decided_by ?? ''
  const rule = decided.startsWith(BLOCKED) ? decided.slice(BLOCKED.length) : undefined
  const mayRead = useMay('operator')
  const [older, setOlder] = useState<Event[]>([])
  const [before, setBefore] = useState<string | null>()
  const [problem, setProblem] = useState<Problem>()
  useEffect(() => { setOlder([]); setBefore(undefined) }, [id])
  const recent = history.value?.items ?? []
  const oldest = older.at(-1)?.seq ?? recent.at(-1)?.seq
  const more = before === undefined ? history.value?.next : before
  const showOlder = async () => {
    try {
      const page = await ask<Page<Event>>(query('events', { clientid: id, newest_first: true, limit: ROWS, before: oldest }))
      setOlder([...older, ...page.items])
      setBefore(page.next)
      setProblem(undefined)
    } catch (cause) {
      setProblem(cause as Problem)
    }
  }
  // What has come on top meanwhile pushes some out of the newest page: these are between both.
  const all = [...recent, ...older.filter(event => event.seq < (recent.at(-1)?.seq ?? Infinity))]
  const session = live.value
  const gone = live.problem?.status === 404
  const isUnknown = presence.problem?.status === 404
  const record = isUnknown ? undefined : presence.value
  const facts: Fact[] = gone ? record === undefined ? [] : sessionlessFacts(record) : session === undefined ? [] : [
    ['State', <><Badge word={session.online ? 'online' : 'offline'}/> since <Time at={session.online ? session.connected_at : session.disconnected_at}/>
      <Why reason={session.disconnect_reason} detail={session.disconnect_detail}/></>],
    ['Node', session.node ?? '–'],
    ['User', session.username ?? '–'],
    ['Address', session.peername],
    ['Connection', `number ${session.epoch} of this client id, keep alive ${session.keepalive} s`],
    ['Session', expiry(session.session_expiry)],
    ['Queue', session.queue === null ? '–' : `${number(session.queue.messages)} messages, ${bytes(session.queue.bytes)}; ${number(session.queue.dropped)} were dropped`],
    ...connection === undefined ? [] : [
      ['Received', counted(connection.received)],
      ['Sent', counted(connection.sent)],
      ['Certificate', connection.certificate === null ? 'it has shown none' : <>{connection.certificate.common_name}, number {connection.certificate.sn} of {connection.certificate.ca_sn}, until <Time at={connection.certificate.expires_at}/></>],
    ] as Fact[],
  ]
  return <>
    <h1>{id || '(empty client id)'}</h1>
    <p><a href="#/clients">All clients</a></p>
    {rule !== undefined && <p class="trouble" role="status">The block rule <strong>{rule}</strong> keeps this client out.</p>}
    {gone && isUnknown && <p>No connection or refusal of this client id is on record. Check its spelling, and whether the device reaches the broker.</p>}
    <Trouble problem={(gone ? undefined : live.problem) ?? (isUnknown ? undefined : presence.problem)}/>
    {record !== undefined && <PresenceNotices id={id} record={record} events={recent}/>}
    <Facts facts={[...facts, ...record === undefined ? [] : presenceFacts(record)]}/>
    <p class="buttons">
      {online && !gone && <Act label="Disconnect" danger question={`Disconnect ${id}?`} act={() => ask(`sessions/${segment(id)}`, { method: 'DELETE' })} done={live.again}
        consequence="Closes the connection. Most clients reconnect unless they are blocked."/>}
      {rule === undefined && !/[*?]/.test(id) && <Act label="Block" danger needs="admin" question={`Block ${id}?`} done={access.again}
        act={() => ask(`block-rules/${segment(`client ${id}`)}`, { method: 'PUT', body: { client_id: id } })}
        consequence="Disconnects the client and refuses it until the block is removed. Its session is kept until it expires."/>}
      {rule === `client ${id}` && <Act label="Unblock" needs="admin" question={`Unblock ${id}?`} act={() => ask(`block-rules/${segment(rule)}`, { method: 'DELETE' })} done={access.again}
        consequence="Its block rule is removed, and it can connect again."/>}
      {session !== undefined && !gone && <Act label="Forget" danger question={`Forget ${id}?`} act={() => ask(`sessions/${segment(id)}?purge=true`, { method: 'DELETE' })} done={live.again}
        consequence="Disconnects the client and permanently deletes its session, subscriptions and queued messages."/>}
    </p>
    {record !== undefined && record.since !== null && <ClientUptime id={id} record={record} range={rangeFromUrl(given)}/>}
    {session !== undefined && !gone && <>
      <section>
        <h2>Subscriptions</h2>
        <Table name="Subscriptions" items={session.subscriptions} keyOf={subscription => subscription.filter} empty="No subscriptions." columns={[
          { head: 'Filter', cell: subscription => <code>{subscription.filter}</code> },
          { head: 'QoS', numeric: true, cell: subscription => subscription.qos },
          { head: 'Identifier', numeric: true, cell: subscription => subscription.subscription_id ?? '–' },
        ]}/>
      </section>
    </>}
    {mayRead && <Packets id={id}/>}
    <section>
      <h2>History</h2>
      <Trouble problem={history.problem ?? problem}/>
      <EventTable name="History" events={history.value === undefined ? undefined : all} empty="No events for this client within the retention period."/>
      {more && <p class="buttons"><button type="button" onClick={showOlder}>Older</button></p>}
    </section>
  </>
}
