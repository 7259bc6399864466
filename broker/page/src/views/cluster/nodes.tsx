// The list of nodes, and the charts of their load.
import { Server } from 'lucide-preact'
import { useMemo } from 'preact/hooks'
import { withQuery } from '../../api/client'
import { useApi } from '../../api/polling'
import type { ClusterNode } from '../../api/types'
import { METRICS, type Metric, seriesPerNode, useActivity } from '../../charts/activity'
import { BYTES, COUNT, MILLISECONDS, PERCENT } from '../../charts/axis'
import { Chart } from '../../charts/chart'
import { SpanPicker } from '../../charts/span-picker'
import { nodeLink } from '../../shell/route'
import { Card } from '../../ui/card'
import { EmptyState, ErrorAlert, StatusBadge } from '../../ui/feedback'
import { formatBytes, formatNumber, formatOptional, formatPercent, formatRate, NO_VALUE } from '../../ui/format'
import { PageHeader } from '../../ui/navigation'
import { Table } from '../../ui/table'
import { Time } from '../../ui/text'
import { ShardCard } from './shards'

const NODES_POLL_INTERVAL_MS = 2_000

const NODE_CHARTS = [
  { title: 'Connections', unit: COUNT, metric: METRICS.connections },
  { title: 'CPU', subtitle: 'of one core', unit: PERCENT, metric: METRICS.cpu },
  { title: 'Messages in', subtitle: 'per second', unit: COUNT, metric: METRICS.messagesIn },
  { title: 'Messages out', subtitle: 'per second', unit: COUNT, metric: METRICS.messagesOut },
  { title: 'Bytes in', subtitle: 'per second', unit: BYTES, metric: METRICS.bytesIn },
  { title: 'Memory', unit: BYTES, metric: METRICS.memory },
  { title: 'PUBACK latency', subtitle: 'mean', unit: MILLISECONDS, metric: METRICS.ackLatency },
  { title: 'Queued messages', unit: COUNT, metric: METRICS.queued },
  { title: 'Disk use', unit: BYTES, metric: METRICS.disk },
]

export const useNodes = () => useApi('nodes', {}, { intervalMs: NODES_POLL_INTERVAL_MS })

/** Returns a function that gives a node's current value of a metric, or nothing if the node does not respond. */
export const useCurrentMetrics = () => {
  const { data } = useApi('activity', { last: 2 })
  return (node: ClusterNode, metric: Metric) => {
    const activity = data?.items.find((item) => item.node === node.name && item.answers)
    return activity && data && metric(activity, data.step).at(-1)
  }
}

/** The number is not shown if it is from before the node went silent, or before the majority was lost. */
export const formatOnline = (node: ClusterNode, isStale = false) =>
  isStale || node.silent_since ? NO_VALUE : formatNumber(node.connections)

export const NodeStatus = ({ node }: { node: ClusterNode }) => {
  if (node.silent_since) return <StatusBadge status="unreachable" />
  return <StatusBadge status={node.leaving ? 'leaving' : node.state} />
}

export const NodeTable = () => {
  const { data, error } = useNodes()
  const current = useCurrentMetrics()
  return (
    <Table
      label="Nodes"
      rows={data?.items}
      rowKey={(node) => node.id}
      error={error}
      empty={<EmptyState icon={Server} title="The cluster is starting" />}
      columns={[
        {
          header: 'Node',
          cell: (node) => (
            <a class="identifier" href={nodeLink(node.name)}>
              {node.name}
            </a>
          ),
        },
        { header: 'Status', cell: (node) => <NodeStatus node={node} /> },
        { header: 'Since', desktopOnly: true, cell: (node) => <Time at={node.silent_since ?? node.since} /> },
        { header: 'MQTT address', desktopOnly: true, cell: (node) => node.mqtt_address },
        { header: 'Version', desktopOnly: true, cell: (node) => node.version },
        {
          header: 'Online',
          alignRight: true,
          cell: (node) => <a href={withQuery('#/clients', { node: node.name })}>{formatOnline(node, data?.stale)}</a>,
        },
        {
          header: 'Messages in /s',
          alignRight: true,
          desktopOnly: true,
          cell: (node) => formatOptional(current(node, METRICS.messagesIn), formatRate),
        },
        {
          header: 'Messages out /s',
          alignRight: true,
          desktopOnly: true,
          cell: (node) => formatOptional(current(node, METRICS.messagesOut), formatRate),
        },
        { header: 'CPU', alignRight: true, cell: (node) => formatOptional(current(node, METRICS.cpu), formatPercent) },
        {
          header: 'Memory',
          alignRight: true,
          desktopOnly: true,
          cell: (node) => formatOptional(current(node, METRICS.memory), formatBytes),
        },
      ]}
    />
  )
}

/** Charts all nodes, or only `nodeName`. */
export const NodeCharts = ({ parameters, nodeName }: { parameters: URLSearchParams; nodeName?: string }) => {
  const { data: activity, error } = useActivity(parameters)
  const charts = useMemo(() => {
    if (activity === undefined) return []
    const nodes = activity.nodes.filter(({ node }) => nodeName === undefined || node === nodeName)
    return NODE_CHARTS.map(({ metric, ...chart }) => ({
      ...chart,
      window: activity.window,
      series: seriesPerNode({ ...activity, nodes }, metric),
    }))
  }, [activity, nodeName])
  return (
    <>
      <ErrorAlert error={error} />
      <div class="chart-grid">
        {charts.map((chart) => (
          <Chart key={chart.title} {...chart} />
        ))}
      </div>
    </>
  )
}

export const NodeListView = ({ parameters }: { parameters: URLSearchParams }) => (
  <>
    <PageHeader title="Nodes" description="Open a node to see its shards, log and configuration, or to drain it.">
      <SpanPicker link="#/nodes" parameters={parameters} />
    </PageHeader>
    <Card>
      <NodeTable />
    </Card>
    <NodeCharts parameters={parameters} />
    <ShardCard />
  </>
)
