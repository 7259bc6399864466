// All clients that are connected or have a session: sorted, searched, and acted upon, one or many at once.
import { useEffect, useState } from 'preact/hooks'
import { ask, Problem, query, segment, useLive, type Page } from './api'
import type { Cluster, Session } from './answers'
import { clients as counted } from './consequence'
import { Why } from './events'
import { ManyClients } from './many'
import { Badge, number, Pages, Table, Time, Trouble, type Order } from './parts'
import { OfflineMatches } from './presence-table'

const ROWS = 50
const BY_ID: Order = { sort: 'clientid', descending: false }

interface Wanted { text: string, online: string, node: string }

interface Found { items: Session[], next: string | null, total?: number, looking?: boolean }

/** One page. Whoever is called exactly so comes at once, and first unless another order is asked for. */
const look = async (wanted: Wanted, order: Order, cursor: string | undefined, signal: AbortSignal, show: (part: Found) => void): Promise<Found> => {
  const isPlain = wanted.text !== '' && cursor === undefined && wanted.online === '' && wanted.node === '' && order.sort === BY_ID.sort && !order.descending
  const paging = ask<Page<Session> & { total: number }>(query('sessions', { ...wanted, ...order, limit: ROWS, cursor }), { signal })
  const finding = !isPlain ? undefined : ask<Session>(`sessions/${segment(wanted.text)}`, { signal })
    .then(exact => { show({ items: [exact], next: null, looking: true }); return exact })
    .catch((cause: Problem) => {
      if (cause.status === 404) return undefined
      throw cause
    })
  const [exact, page] = await Promise.all([finding, paging])
  return exact === undefined ? page : { ...page, items: [exact, ...page.items.filter(session => session.clientid !== exact.clientid)] }
}

export const Clients = ({ cluster, given }: { cluster?: Cluster, given: URLSearchParams }) => {
  // `search` is what older links have.
  const [wanted, setWanted] = useState<Wanted>({ text: given.get('text') ?? given.get('search') ?? '', online: given.get('online') ?? '', node: given.get('node') ?? '' })
  const [order, setOrder] = useState<Order>({ sort: given.get('sort') ?? BY_ID.sort, descending: given.get('descending') === 'true' })
  // Where the pages up to this one began.
  const [cursors, setCursors] = useState<string[]>([])
  const cursor = cursors.at(-1)
  const key = JSON.stringify([wanted, order, cursor])
  const live = useLive<Found>((signal, show) => look(wanted, order, cursor, signal, show), key, 10_000, cluster?.seq)
  useEffect(() => {
    const shown = order.sort === BY_ID.sort && !order.descending ? {} : order
    history.replaceState(null, '', query('#/clients', { ...wanted, ...shown }))
  }, [wanted, order])
  const want = (change: Partial<Wanted>) => { setWanted({ ...wanted, ...change }); setCursors([]) }
  const total = live.value?.total
  const isSearch = Object.values(wanted).some(value => value !== '')
  return <>
    <h1>Clients</h1>
    <form class="filters" role="search" onSubmit={event => event.preventDefault()}>
      <label>Search <input class="wide" type="search" value={wanted.text} placeholder="client id, user or address, or a part of it" autocomplete="off" spellcheck={false}
        onInput={event => want({ text: event.currentTarget.value })}/></label>
      <label>State <select value={wanted.online} onChange={event => want({ online: event.currentTarget.value })}>
        <option value="">all</option><option value="true">online</option><option value="false">offline</option>
      </select></label>
      <label>Node <select value={wanted.node} onChange={event => want({ node: event.currentTarget.value })}>
        <option value="">all</option>
        {[...new Set([...cluster?.groups[0]?.voters ?? [], ...cluster?.groups[0]?.learners ?? [], wanted.node])].filter(name => name !== '').sort()
          .map(name => <option key={name} value={name}>{name}</option>)}
      </select></label>
    </form>
    <Trouble problem={live.problem}/>
    {total !== undefined && total > 0 && <div class="buttons found">
      <span role="status">{counted(total)}</span>
      {isSearch && <ManyClients wanted={{ ...wanted }} done={live.again}/>}
    </div>}
    <Table name="Clients" items={live.value?.items} keyOf={session => session.clientid} order={order} sortBy={order => { setOrder(order); setCursors([]) }}
      empty={live.value?.looking ? 'Loading …' : 'No matching clients with a session.'} columns={[
        { head: 'Client id', sort: 'clientid', cell: session => <a href={`#/clients/${segment(session.clientid)}`}>{session.clientid || '(empty)'}</a> },
        { head: 'State', cell: session => <><Badge word={session.online ? 'online' : 'offline'}/><span class="more"> <Why reason={session.disconnect_reason} detail={session.disconnect_detail}/></span></> },
        { head: 'Since', sort: 'since', cell: session => <Time at={session.online ? session.connected_at : session.disconnected_at}/> },
        { head: 'User', sort: 'username', desk: true, cell: session => session.username ?? '–' },
        { head: 'Address', sort: 'address', desk: true, cell: session => session.peername },
        { head: 'Node', desk: true, cell: session => session.node ?? '–' },
        { head: 'MQTT', desk: true, cell: session => ({ 3: '3.1', 4: '3.1.1', 5: '5.0' })[session.proto_ver] ?? session.proto_ver },
        { head: 'Subscriptions', desk: true, numeric: true, cell: session => number(session.subscription_count) },
      ]}/>
    <Pages cursors={cursors} next={live.value?.next} go={setCursors}/>
    {wanted.text !== '' && wanted.online !== 'true' && wanted.node === '' &&
      <OfflineMatches search={wanted.text} listedIds={live.value?.items.map(session => session.clientid)}/>}
  </>
}
