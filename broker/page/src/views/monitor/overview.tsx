// The overview: what needs attention, the presence of clients, headline figures, and the busiest clients and topics.
import { ArrowDownToLine, ArrowUpFromLine, MailX, Wifi } from 'lucide-preact'
import { useMemo } from 'preact/hooks'
import { useApi } from '../../api/polling'
import type { ClusterStats } from '../../api/types'
import { type Activity, METRICS, seriesPerNode, totalSeries, useActivity } from '../../charts/activity'
import { COUNT, MILLISECONDS } from '../../charts/axis'
import { Chart } from '../../charts/chart'
import { SpanPicker } from '../../charts/span-picker'
import { Sparkline } from '../../charts/sparkline'
import { useCluster, useHasRole } from '../../shell/context'
import { WarningsCard } from '../../shell/health'
import { Card, Stat } from '../../ui/card'
import { Alert, ErrorAlert, Loading, MissingNodesAlert } from '../../ui/feedback'
import { formatBytes, formatOptional, formatRate } from '../../ui/format'
import { PageHeader } from '../../ui/navigation'
import { NodeTable } from '../cluster/nodes'
import { GroupsCard, ProblemClients } from '../presence/summary'
import { PausedSinksAlert } from '../sinks/paused'
import { TopClientsCard, TopTopicsCard } from './top'

const STATS_POLL_INTERVAL_MS = 2_000
const MAX_PROBLEM_CLIENTS = 8

const overviewSeries = (activity: Activity) => ({
  window: activity.window,
  online: totalSeries(activity, METRICS.connections, 'Online'),
  messages: [
    totalSeries(activity, METRICS.messagesIn, 'Messages in'),
    totalSeries(activity, METRICS.messagesOut, 'Messages out'),
  ],
  connections: seriesPerNode(activity, METRICS.connections),
  ackLatency: seriesPerNode(activity, METRICS.ackLatency),
  queued: [totalSeries(activity, METRICS.queued, 'Queued')],
})

/** A node without a majority only knows how many sessions and stored messages there used to be. */
const ifCurrent = (stats?: ClusterStats) => (stats?.stale ? undefined : stats)

const HeadlineFigures = ({ stats, series }: { stats?: ClusterStats; series?: ReturnType<typeof overviewSeries> }) => (
  <div class="headline">
    <div class="stats">
      <Stat
        label="Online"
        icon={Wifi}
        value={formatOptional(ifCurrent(stats)?.online)}
        unit="clients"
        href="#/clients?online=true"
      >
        {series && <Sparkline series={series.online} />}
      </Stat>
      <Stat
        label="Messages in"
        icon={ArrowDownToLine}
        value={formatOptional(stats?.messages_in_per_second, formatRate)}
        unit="/s"
        href="#/top-clients?by=messages_in"
      >
        {series && <Sparkline series={series.messages[0]} />}
      </Stat>
      <Stat
        label="Messages out"
        icon={ArrowUpFromLine}
        value={formatOptional(stats?.messages_out_per_second, formatRate)}
        unit="/s"
        href="#/top-clients?by=messages_out"
      >
        {series && <Sparkline series={series.messages[1]} />}
      </Stat>
      <Stat
        label="Dropped"
        icon={MailX}
        value={formatOptional(stats?.dropped_last_minute)}
        unit="/min"
        detail={stats && (stats.dropped_last_minute > 0 ? 'Show the clients' : 'None dropped')}
        tone={stats?.dropped_last_minute ? 'bad' : undefined}
        href="#/top-clients?by=dropped"
      />
    </div>
    <div class="card stat-strip">
      <Stat
        label="Disconnected sessions"
        value={formatOptional(ifCurrent(stats)?.offline)}
        href="#/clients?online=false"
      />
      <Stat label="Subscriptions" value={formatOptional(ifCurrent(stats)?.subscriptions)} href="#/subscriptions" />
      <Stat label="Retained" value={formatOptional(ifCurrent(stats)?.retained)} href="#/retained" />
      <Stat label="Queued" value={formatOptional(ifCurrent(stats)?.queued)} href="#/top-clients?by=queued" />
      <Stat
        label="Bytes in"
        value={formatOptional(stats?.bytes_in_per_second, formatBytes)}
        unit="/s"
        href="#/top-clients?by=bytes_in"
      />
      <Stat
        label="Bytes out"
        value={formatOptional(stats?.bytes_out_per_second, formatBytes)}
        unit="/s"
        href="#/top-clients?by=bytes_out"
      />
    </div>
  </div>
)

const PresenceSummary = () => (
  <div class="presence-summary">
    <Card title="Clients in trouble" actions={<a href="#/presence">View all</a>}>
      <ProblemClients limit={MAX_PROBLEM_CLIENTS} />
    </Card>
    <GroupsCard />
  </div>
)

const GettingStarted = () => (
  <Alert tone="info">
    <strong>No clients yet.</strong> Connect one to the MQTT address of any <a href="#/nodes">node</a>, or run{' '}
    <code>rollcall dev --demo</code> to see a simulated fleet.
  </Alert>
)

export const OverviewView = ({ parameters }: { parameters: URLSearchParams }) => {
  const cluster = useCluster()
  const stats = useApi('stats', {}, { intervalMs: STATS_POLL_INTERVAL_MS })
  const activity = useActivity(parameters)
  const series = useMemo(() => activity.data && overviewSeries(activity.data), [activity.data])
  const canSeeTopics = useHasRole('operator')
  return (
    <>
      <PageHeader title="Overview" />
      <ErrorAlert error={stats.error ?? activity.error} />
      <MissingNodesAlert nodes={stats.data?.missing_nodes} />
      {cluster?.sessions === 0 && cluster.health.state !== 'not_serving' && <GettingStarted />}
      {cluster && <WarningsCard cluster={cluster} />}
      <PausedSinksAlert />
      {cluster?.health.state !== 'not_serving' && <PresenceSummary />}
      <div class="page-header section-header">
        <h2>Traffic</h2>
        <SpanPicker link="#/" parameters={parameters} />
      </div>
      <HeadlineFigures stats={stats.data} series={series} />
      <div class="columns">
        {series ? (
          <>
            <Chart
              title="Messages"
              subtitle="per second"
              unit={COUNT}
              series={series.messages}
              window={series.window}
            />
            <Chart
              title="Connections"
              subtitle="by node"
              unit={COUNT}
              series={series.connections}
              window={series.window}
            />
          </>
        ) : (
          <Card class="chart">
            <Loading />
          </Card>
        )}
      </div>
      <div class="columns">
        <TopClientsCard parameters={parameters} />
        {canSeeTopics && <TopTopicsCard parameters={parameters} />}
      </div>
      {series && (
        <div class="columns">
          <Chart
            title="PUBACK latency"
            subtitle="mean, by node"
            unit={MILLISECONDS}
            series={series.ackLatency}
            window={series.window}
          />
          <Chart title="Queued messages" subtitle="for clients" unit={COUNT} series={series.queued} window={series.window} />
        </div>
      )}
      <Card title="Nodes" actions={<a href="#/nodes">View all</a>}>
        <NodeTable />
      </Card>
    </>
  )
}
