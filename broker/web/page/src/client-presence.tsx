// What a client's presence record adds to its view: why it is offline or refused, and whether it is flapping.
import type { Event } from './api'
import { findReason, useReasons, Why } from './events'
import { Badge, number, Prose, Time, type Fact } from './parts'
import { clientLink, type PresenceRecord } from './presence-api'
import { currentRefusal, GroupLinks } from './presence-table'

/** Records have no `detail`, so it is taken from the client's newest event with that reason. */
const Explanation = ({ reason, events }: { reason: string, events: Event[] }) => {
  const detail = events.find(event => event.event === 'client.disconnected' && event.reason === reason)?.detail
  const known = findReason(useReasons(), reason, detail)
  return <>
    {known !== undefined && <><Prose text={known.why}/> </>}(<code>{reason}</code>{detail && `: ${detail}`}).
    {known !== undefined && <span class="remedy">What to do: <Prose text={known.remedy}/>.</span>}
  </>
}

const ConnectionProblems = ({ record: { conflict, flapping } }: { record: PresenceRecord }) => {
  if (conflict !== null) {
    return <p class="notice">
      <strong>Two devices share this client id:</strong> <code>{conflict.addresses[0]}</code> and <code>{conflict.addresses[1]}</code> recently
      took over each other's connection {number(conflict.takeovers)} times.
      <span class="remedy">What to do: assign a different client id to one of them.</span>
    </p>
  }
  if (!flapping) return null
  return <p class="notice"><strong>Flapping:</strong> this client reconnects unusually often. Its disconnect reasons are listed below.</p>
}

/** `events` are the client's recent events, newest first. */
export const PresenceNotices = ({ id, record, events }: { id: string, record: PresenceRecord, events: Event[] }) => {
  const refusal = currentRefusal(record)
  return <>
    {record.clientid !== id && <p>This registered client last connected as <a href={clientLink(record.clientid)}>{record.clientid}</a>.</p>}
    {refusal !== undefined && <p class="notice">
      <strong>Refused at <Time at={refusal.at}/>:</strong> <Explanation reason={refusal.reason} events={events}/>
    </p>}
    {!record.online && record.since !== null && record.reason !== null && <p class="notice">
      <strong>Offline since <Time at={record.since}/>:</strong> <Explanation reason={record.reason} events={events}/>
    </p>}
    <ConnectionProblems record={record}/>
  </>
}

/** Returns the facts that a session would otherwise provide. */
export const sessionlessFacts = (record: PresenceRecord): Fact[] => {
  if (record.since === null) return [['State', <><Badge word="never connected"/> within the stored history</>]]
  return [
    ['State', <><Badge word={record.online ? 'online' : 'offline'}/> since <Time at={record.since}/></>],
    ['Node', record.node ?? '–'],
    ['User', record.username ?? '–'],
    ['Address', record.peername ?? '–'],
    ['Session', 'none'],
  ]
}

export const presenceFacts = ({ groups, last_refusal: refusal }: PresenceRecord): Fact[] => {
  const facts: Fact[] = [['Groups', <GroupLinks key="groups" names={groups}/>]]
  if (refusal === null) return facts
  const origin = [refusal.username && `user ${refusal.username}`, refusal.peername && `from ${refusal.peername}`, refusal.node && `on ${refusal.node}`]
  return [...facts, ['Last refusal', <><Time at={refusal.at}/>, {origin.filter(Boolean).join(' ')}<Why reason={refusal.reason}/></>]]
}
