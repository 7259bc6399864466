// One client: its status, traffic, queued and dropped messages, subscriptions and history.
import { ArrowDownToLine, ArrowUpFromLine, Inbox, MailX, Rss, SearchX } from 'lucide-preact'
import { useApi } from '../../api/polling'
import type { Connection, PresenceRecord, SessionDetails } from '../../api/types'
import { useCluster, useHasRole } from '../../shell/context'
import { Card, type Property, PropertyList, Stat } from '../../ui/card'
import { Alert, EmptyState, ErrorAlert, MissingNodesAlert, OnlineBadge, StatusBadge } from '../../ui/feedback'
import {
  capitalize,
  formatBytes,
  formatDuration,
  formatNumber,
  formatOptional,
  formatProtocol,
  NO_VALUE,
} from '../../ui/format'
import { PageHeader } from '../../ui/navigation'
import { Table } from '../../ui/table'
import { Code, NodeLink, Prose, Time } from '../../ui/text'
import { SettingLink } from '../cluster/node-configuration'
import { Reason } from '../monitor/reasons'
import { PresenceBadges } from '../presence/table'
import { rangeFromUrl } from '../presence/time-range'
import { ClientUptime } from '../presence/timeline'
import { ClientActions, useBlockRule } from './actions'
import { ClientHistory, useRecentEvents } from './history'
import { PacketRecorder } from './packets'
import { PresenceNotices, presenceProperties, sessionlessProperties } from './presence'
import { QueueCard } from './queue'
import { subscriptionOptions } from './subscriptions'
import { PublishedTopics } from './topics'

const POLL_INTERVAL_MS = 2_000

const formatExpiry = (seconds?: number | null) => {
  if (typeof seconds !== 'number') return 'Never'
  return seconds === 0 ? 'On disconnect' : `${formatDuration(seconds * 1000)} after disconnect`
}

const Certificate = ({ certificate }: Pick<Connection, 'certificate'>) => {
  if (!certificate) return <>None</>
  return (
    <>
      {certificate.common_name}
      <small>
        Serial number {certificate.sn}, issued by {certificate.ca_sn}, expires <Time at={certificate.expires_at} />
      </small>
    </>
  )
}

const sessionProperties = (session: SessionDetails, connection?: Connection): Property[] => {
  const properties: Property[] = [
    session.online
      ? ['Connected', <Time key="connected" at={session.connected_at} />]
      : [
          'Disconnected',
          <>
            <Time at={session.disconnected_at} />{' '}
            <Reason reason={session.disconnect_reason} detail={session.disconnect_detail} />
          </>,
        ],
    ['Node', <NodeLink key="node" name={session.node} />],
    ['Username', session.username ?? NO_VALUE],
    ['Address', session.peername],
    ['Protocol', `MQTT ${formatProtocol(session.proto_ver)}`],
    ['Keep alive', session.keepalive === 0 ? 'Off' : `${session.keepalive} s`],
    ['Session expiry', formatExpiry(session.session_expiry)],
  ]
  if (connection)
    properties.push(['Certificate', <Certificate key="certificate" certificate={connection.certificate} />])
  return properties
}

const TrafficFigures = ({ session, connection }: { session: SessionDetails; connection?: Connection }) => {
  const trafficDetail = (traffic?: Connection['sent']) =>
    traffic ? `${formatBytes(traffic.bytes)} on this connection` : 'Not connected'
  const { queue, dropped } = session
  return (
    <div class="stats">
      <Stat
        label="Messages in"
        icon={ArrowDownToLine}
        value={formatOptional(connection?.received.messages)}
        detail={trafficDetail(connection?.received)}
      />
      <Stat
        label="Messages out"
        icon={ArrowUpFromLine}
        value={formatOptional(connection?.sent.messages)}
        detail={trafficDetail(connection?.sent)}
      />
      <Stat
        label="Queued"
        icon={Inbox}
        value={formatOptional(session.queued)}
        detail={queue ? formatBytes(queue.bytes) : 'In memory only'}
      />
      <Stat
        label="Dropped"
        icon={MailX}
        value={formatOptional(dropped)}
        tone={dropped > 0 ? 'bad' : undefined}
        detail={dropped > 0 ? 'See the causes below' : 'None dropped'}
      />
    </div>
  )
}

const DropsCard = ({ drops, node }: { drops: SessionDetails['drops']; node?: string | null }) => (
  <Card title="Dropped messages" class="drops">
    <ul aria-label="Dropped messages">
      {drops.map((drop) => (
        <li key={drop.reason}>
          <strong class="error-text">{formatNumber(drop.count)}</strong>
          <div>
            <p>
              <Prose text={capitalize(drop.cause)} />
            </p>
            <p class="warning-links">
              {drop.setting && (
                <span>
                  Setting to change: <SettingLink setting={drop.setting} node={node} />
                </span>
              )}
              <span class="muted">
                Reason: <code>{drop.reason}</code>
              </span>
              {drop.last_at && (
                <span class="muted">
                  Last dropped: <Time at={drop.last_at} />
                </span>
              )}
            </p>
          </div>
        </li>
      ))}
    </ul>
  </Card>
)

/** The nodes remember a client's drops and last topics after its session has ended. */
const EndedSessionDrops = ({ clientId }: { clientId: string }) => {
  const { data } = useApi('sessions/{clientid}/drops', { clientid: clientId })
  if (!data) return null
  return (
    <>
      {data.drops.length > 0 && <DropsCard drops={data.drops} />}
      <PublishedTopics publishes={data} />
    </>
  )
}

const denialProperties = ({ last_denial: denial }: SessionDetails): Property[] =>
  denial
    ? [
        [
          'Last denial',
          <>
            <Time at={denial.at} />, {denial.action === 'sub' ? 'subscription' : 'publish'} to{' '}
            <Code text={denial.topic} />, by {denial.decided_by}
          </>,
          'wide',
        ],
      ]
    : []

const SubscriptionsCard = ({ session }: { session: SessionDetails }) => (
  <Card title="Subscriptions" class="client-subscriptions">
    <Table
      label="Subscriptions"
      rows={session.subscriptions}
      rowKey={(subscription) => subscription.filter}
      empty={
        <EmptyState icon={Rss} title="No subscriptions">
          This client only receives messages that are sent to it directly.
        </EmptyState>
      }
      columns={[
        { header: 'Filter', cell: (subscription) => <Code text={subscription.filter} /> },
        { header: 'QoS', cell: (subscription) => subscription.qos },
        { header: 'Options', cell: subscriptionOptions },
      ]}
    />
  </Card>
)

const ClientDetails = ({ session, record }: { session?: SessionDetails; record?: PresenceRecord }) => {
  const options = { enabled: session?.online === true, intervalMs: POLL_INTERVAL_MS, version: session?.epoch }
  const connection = useApi('sessions/{clientid}/connection', { clientid: session?.clientid ?? '' }, options).data
  const presence = record ? presenceProperties(record) : []
  if (!session)
    return record ? (
      <Card title="Details">
        <PropertyList properties={[...sessionlessProperties(record), ...presence]} />
      </Card>
    ) : null
  return (
    <>
      <MissingNodesAlert nodes={session.missing_nodes} />
      <TrafficFigures session={session} connection={connection} />
      {session.dropped > 0 && <DropsCard drops={session.drops} node={session.node} />}
      <PublishedTopics publishes={session} />
      {session.queue && <QueueCard session={session} />}
      <div class="columns">
        <Card title="Details">
          <PropertyList
            properties={[...sessionProperties(session, connection), ...denialProperties(session), ...presence]}
          />
        </Card>
        <SubscriptionsCard session={session} />
      </div>
    </>
  )
}

/** Splits a polled response, so that "not found" is a result instead of an error. */
const orMissing = <Data,>({ data, error }: { data?: Data; error?: { status: number } & Error }) =>
  error?.status === 404 ? { isMissing: true } : { isMissing: false, data, error }

export const ClientView = ({ clientId, parameters }: { clientId: string; parameters: URLSearchParams }) => {
  const version = useCluster()?.seq
  const polledSession = useApi('sessions/{clientid}', { clientid: clientId }, { intervalMs: POLL_INTERVAL_MS, version })
  const session = orMissing(polledSession)
  const presence = orMissing(useApi('presence/{clientid}', { clientid: clientId }, { version }))
  const events = useRecentEvents(clientId)
  const blockRule = useBlockRule(clientId)
  const canRecord = useHasRole('operator')
  const record = presence.data
  const badges = (
    <>
      {record ? <PresenceBadges record={record} /> : session.data && <OnlineBadge online={session.data.online} />}
      {blockRule.name !== undefined && <StatusBadge status="blocked" />}
    </>
  )
  return (
    <>
      <PageHeader
        title={clientId || '(empty client ID)'}
        parent={{ title: 'Clients', href: '#/clients' }}
        badges={badges}
      >
        <ClientActions
          clientId={clientId}
          session={session.data}
          blockRule={blockRule}
          onDone={polledSession.refresh}
        />
      </PageHeader>
      <ErrorAlert error={session.error ?? presence.error} />
      {blockRule.name !== undefined && (
        <Alert tone="bad" role="status">
          This client is refused by the <a href="#/access/block-rules">block rule</a> <strong>{blockRule.name}</strong>.
        </Alert>
      )}
      {session.isMissing && presence.isMissing && (
        <Card>
          <EmptyState icon={SearchX} title="Unknown client ID">
            No connection or refusal is on record. Check the spelling, and whether the device reaches the broker.
          </EmptyState>
        </Card>
      )}
      {record && <PresenceNotices clientId={clientId} record={record} events={events.data?.items ?? []} />}
      {session.isMissing && <EndedSessionDrops clientId={clientId} />}
      <ClientDetails session={session.data} record={record} />
      {record?.since && <ClientUptime clientId={clientId} record={record} range={rangeFromUrl(parameters)} />}
      {canRecord && <PacketRecorder clientId={clientId} />}
      <ClientHistory clientId={clientId} recent={events} />
    </>
  )
}
