// Lifecycle events, as they happen or as somebody looks for them.
import { useEffect, useState } from 'preact/hooks'
import { ask, follow, query, segment, type Event, type Page, type Problem } from './api'
import { Badge, Table, Time, Prose, Trouble } from './parts'

export interface Reason { reason: string, with_detail: boolean, why: string, remedy: string }

let known: Promise<Reason[]> | undefined

/** Why clients are disconnected, and what to do; asked for once. */
export const useReasons = () => {
  const [reasons, setReasons] = useState<Reason[]>([])
  useEffect(() => {
    known ??= ask<{ items: Reason[] }>('reasons').then(list => list.items)
    known.then(setReasons, () => { known = undefined })
  }, [])
  return reasons
}

export const findReason = (reasons: Reason[], reason: string, detail?: string | null) =>
  reasons.find(known => known.reason === reason && known.with_detail === !!detail) ?? reasons.find(known => known.reason === reason)

const KINDS = ['client.connected', 'client.disconnected', 'client.online', 'client.offline', 'client.subscribed', 'client.unsubscribed', 'certificate.registered',
  'certificate.changed', 'certificate.rejected', 'client.updated', 'client.deleted']

/** Why a client was disconnected; opened, it says what to do. */
export const Why = ({ reason, detail }: { reason?: string | null, detail?: string | null }) => {
  const reasons = useReasons()
  if (!reason) return null
  const known = findReason(reasons, reason, detail)
  return <details>
    <summary><strong>{reason}</strong>{detail && `: ${detail}`}</summary>
    {known !== undefined && <p><Prose text={known.why}/>. What to do: <Prose text={known.remedy}/>.</p>}
  </details>
}

const what = (event: Event) => {
  if (event.reason !== undefined) return <Why reason={event.reason} detail={event.detail}/>
  if (event.topic !== undefined) return <><code>{event.topic}</code> at QoS {event.qos}</>
  return event.status ?? event.state ?? ''
}

export const EventTable = ({ name, events, empty }: { name: string, events?: Event[], empty: string }) => {
  return <Table name={name} items={events} keyOf={event => event.seq} empty={empty} columns={[
    { head: 'Seq', numeric: true, desk: true, cell: event => event.seq },
    { head: 'Time', cell: event => <Time at={event.timestamp ?? event.disconnected_at}/> },
    { head: 'Event', cell: event => <><Badge word={event.event}/><span class="more"> {what(event)}</span></> },
    { head: 'About', cell: event => event.clientid === undefined ? event.name ?? event.sn ?? '–' : <a href={`#/clients/${segment(event.clientid)}`}>{event.clientid || '(empty)'}</a> },
    { head: 'Node', desk: true, cell: event => event.node },
    { head: 'Address', desk: true, cell: event => event.peername ?? event.peerhost ?? '–' },
  ]}/>
}

const ROWS = 200

export const Events = () => {
  const reasons = useReasons()
  const [wanted, setWanted] = useState({ clientid: '', event: '', reason: '' })
  const [events, setEvents] = useState<Event[]>()
  /** What is shown while the list stands still. */
  const [held, setHeld] = useState<Event[]>()
  const [problem, setProblem] = useState<Problem>()
  useEffect(() => {
    const stop = new AbortController()
    const run = async () => {
      const page = await ask<Page<Event>>(query('events', { ...wanted, newest_first: true, limit: ROWS }), { signal: stop.signal })
      if (stop.signal.aborted) return
      setEvents(page.items)
      setProblem(undefined)
      const take = (more: Event[]) => setEvents(events => [...more.toReversed(), ...events ?? []].slice(0, ROWS))
      await follow(page.seq, wanted, take, setProblem, stop.signal)
    }
    // A moment, so that not every letter is asked for.
    const timer = setTimeout(() => run().catch(cause => { if (!stop.signal.aborted) setProblem(cause) }), 150)
    return () => { clearTimeout(timer); stop.abort(); setEvents(undefined); setHeld(undefined) }
  }, [wanted])
  const more = held === undefined ? 0 : events?.filter(event => event.seq > (held[0]?.seq ?? 0)).length ?? 0
  const want = (change: Partial<typeof wanted>) => setWanted({ ...wanted, ...change })
  return <>
    <h1>Events</h1>
    <form class="filters" role="search" onSubmit={event => event.preventDefault()}>
      <label>Client id <input type="search" value={wanted.clientid} placeholder="all of it" autocomplete="off" spellcheck={false}
        onInput={event => want({ clientid: event.currentTarget.value })}/></label>
      <label>Event <select value={wanted.event} onChange={event => want({ event: event.currentTarget.value })}>
        <option value="">all</option>{KINDS.map(kind => <option key={kind}>{kind}</option>)}
      </select></label>
      <label>Reason <select value={wanted.reason} onChange={event => want({ reason: event.currentTarget.value })}>
        <option value="">all</option>{[...new Set(reasons.map(reason => reason.reason))].map(reason => <option key={reason}>{reason}</option>)}
      </select></label>
      <button type="button" aria-pressed={held !== undefined} onClick={() => setHeld(held === undefined ? events ?? [] : undefined)}>
        {held === undefined ? 'Pause' : `Resume (${more === ROWS ? `${ROWS} or more` : more} new)`}</button>
    </form>
    <Trouble problem={problem}/>
    <EventTable name="Events" events={held ?? events} empty="No events yet. New ones appear automatically."/>
  </>
}
