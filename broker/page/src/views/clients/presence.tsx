// What a client's presence record adds to its view: why it is offline or refused, and whether it is flapping.
import type { LifecycleEvent, PresenceRecord } from '../../api/types'
import type { Property } from '../../ui/card'
import { Alert } from '../../ui/feedback'
import { formatNumber, NO_VALUE } from '../../ui/format'
import { ClientLink, NodeLink, Prose, Time } from '../../ui/text'
import { findReason, Reason, useReasons } from '../monitor/reasons'
import { currentRefusal, GroupLinks } from '../presence/table'

/** Records have a `detail` only for takeovers. Any other is taken from the client's newest event with that reason. */
const Explanation = (props: { reason: string; detail?: string | null; events: LifecycleEvent[] }) => {
  const { reason, events } = props
  const detail =
    props.detail ?? events.find((event) => event.event === 'client.disconnected' && event.reason === reason)?.detail
  const known = findReason(useReasons(), reason, detail)
  return (
    <>
      {known && (
        <>
          <Prose text={known.why} />{' '}
        </>
      )}
      (<code>{reason}</code>
      {detail && `: ${detail}`}).
      {known && (
        <p>
          What to do: <Prose text={known.remedy} />.
        </p>
      )}
    </>
  )
}

const ConnectionProblems = ({ record: { conflict, flapping } }: { record: PresenceRecord }) => {
  if (conflict) {
    return (
      <Alert tone="warning">
        <strong>Two devices share this client ID:</strong> <code>{conflict.addresses[0]}</code> and{' '}
        <code>{conflict.addresses[1]}</code> recently took over each other's connection{' '}
        {formatNumber(conflict.takeovers)} times.
        <p>What to do: assign a different client ID to one of them.</p>
      </Alert>
    )
  }
  if (!flapping) return null
  return (
    <Alert tone="warning">
      <strong>Flapping:</strong> this client reconnects unusually often. Its disconnect reasons are listed below.
    </Alert>
  )
}

/** `events` are the client's recent events, newest first. */
export const PresenceNotices = ({
  clientId,
  record,
  events,
}: {
  clientId: string
  record: PresenceRecord
  events: LifecycleEvent[]
}) => {
  const refusal = currentRefusal(record)
  return (
    <>
      {record.clientid !== clientId && (
        <Alert tone="info">
          This registered client last connected as <ClientLink clientId={record.clientid} />.
        </Alert>
      )}
      {record.clientid === clientId && record.registered_name && record.registered_name !== clientId && (
        <Alert tone="info">
          See <ClientLink clientId={record.registered_name} /> for all connections of this registered client.
        </Alert>
      )}
      {refusal && (
        <Alert tone="bad">
          <strong>
            Refused at <Time at={refusal.at} />:
          </strong>{' '}
          <Explanation reason={refusal.reason} events={events} />
        </Alert>
      )}
      <ConnectionProblems record={record} />
      {!record.online && record.since && record.reason && (
        <Alert tone="neutral">
          <strong>
            Offline since <Time at={record.since} />:
          </strong>{' '}
          <Explanation reason={record.reason} detail={record.detail} events={events} />
        </Alert>
      )}
    </>
  )
}

/** Returns the properties that a session would otherwise provide. */
export const sessionlessProperties = (record: PresenceRecord): Property[] => {
  if (!record.since) return [['Connected', 'Not within the stored history']]
  return [
    [record.online ? 'Connected' : 'Disconnected', <Time key="since" at={record.since} />],
    ['Node', <NodeLink key="node" name={record.node} />],
    ['Username', record.username ?? NO_VALUE],
    ['Address', record.peername ?? NO_VALUE],
    ['Session', 'None'],
  ]
}

export const presenceProperties = ({ groups, last_seen, last_refusal: refusal }: PresenceRecord): Property[] => {
  const properties: Property[] = [['Groups', <GroupLinks key="groups" names={groups} />]]
  if (last_seen) properties.unshift(['Last seen', <Time key="seen" at={last_seen} />])
  if (!refusal) return properties
  const origin = [
    refusal.username && `user ${refusal.username}`,
    refusal.peername && `from ${refusal.peername}`,
    refusal.node && `on ${refusal.node}`,
  ]
  return [
    ...properties,
    [
      'Last refusal',
      <>
        <Time at={refusal.at} />, {origin.filter(Boolean).join(' ')}
        <Reason reason={refusal.reason} detail={refusal.detail} />
      </>,
      'wide',
    ],
  ]
}
