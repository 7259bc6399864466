// One node: its load, shards, log and configuration.
import { Layers, Power, Server } from 'lucide-preact'
import { request, routePath, withQuery } from '../../api/client'
import type { Cluster, ClusterNode } from '../../api/types'
import { METRICS } from '../../charts/activity'
import { SpanPicker } from '../../charts/span-picker'
import { useCluster } from '../../shell/context'
import { nodeLink } from '../../shell/route'
import { Card, Stat } from '../../ui/card'
import { ConfirmButton } from '../../ui/dialog'
import { EmptyState, ErrorAlert, StatusBadge } from '../../ui/feedback'
import { formatBytes, formatCount, formatOptional, formatPercent, formatRate } from '../../ui/format'
import { PageHeader, Tabs } from '../../ui/navigation'
import { Table } from '../../ui/table'
import { NodeLink, Time } from '../../ui/text'
import { NodeConfiguration } from './node-configuration'
import { NodeLog } from './node-log'
import { NodeMemory } from './node-memory'
import { formatOnline, NodeCharts, NodeStatus, useCurrentMetrics, useNodes } from './nodes'

const TABS = [
  ['', 'Metrics'],
  ['shards', 'Shards'],
  ['log', 'Log'],
  ['configuration', 'Configuration'],
]

const NodeFigures = ({ node, isStale }: { node: ClusterNode; isStale?: boolean }) => {
  const current = useCurrentMetrics()
  return (
    <div class="card stat-strip">
      <Stat label="Online" value={formatOnline(node, isStale)} href={withQuery('#/clients', { node: node.name })} />
      <Stat label="Messages in" value={formatOptional(current(node, METRICS.messagesIn), formatRate)} unit="/s" />
      <Stat label="Messages out" value={formatOptional(current(node, METRICS.messagesOut), formatRate)} unit="/s" />
      <Stat label="CPU" value={formatOptional(current(node, METRICS.cpu), formatPercent)} />
      <Stat label="Memory" value={formatOptional(current(node, METRICS.memory), formatBytes)} />
      <Stat label="Version" value={node.version} />
    </div>
  )
}

const raftRole = (group: Cluster['groups'][number], name: string) => {
  if (group.leader === name) return 'leader'
  return group.voters.includes(name) ? 'follower' : 'learner'
}

const NodeShards = ({ name }: { name: string }) => {
  const groups = useCluster()?.groups.filter((group) => [...group.voters, ...group.learners].includes(name))
  return (
    <Card>
      <Table
        label="Shards"
        rows={groups}
        rowKey={(group) => group.group}
        empty={
          <EmptyState icon={Layers} title="This node stores no shards">
            <code>rollcall ctl shards</code> shows whether they are still spreading.
          </EmptyState>
        }
        columns={[
          { header: 'Raft group', cell: (group) => <strong>{group.group}</strong> },
          { header: 'Role', cell: (group) => <StatusBadge status={raftRole(group, name)} /> },
          { header: 'Leader', cell: (group) => <NodeLink name={group.leader} /> },
          { header: 'Voters', desktopOnly: true, cell: (group) => group.voters.toSorted().join(', ') },
        ]}
      />
    </Card>
  )
}

const DrainButton = ({ node, onDone }: { node: ClusterNode; onDone: () => void }) => (
  <ConfirmButton
    label="Drain"
    icon={Power}
    requires="operator"
    isDestructive
    question={`Drain ${node.name}?`}
    onDone={onDone}
    action={() => request(routePath('nodes/{name}/drain', { name: node.name }), { method: 'POST' })}
  >
    Moves {formatCount(node.connections, 'client')} to the other nodes, then stops the process. Sessions and messages
    are kept. A supervisor may restart the node.
  </ConfirmButton>
)

export const NodeView = ({ name, parameters }: { name: string; parameters: URLSearchParams }) => {
  const { data, error, refresh } = useNodes()
  const node = data?.items.find((item) => item.name === name)
  const [tab] = TABS.find(([id]) => id === parameters.get('tab')) ?? TABS[0]
  const tabs = TABS.map(([id, title]) => ({
    title,
    href: withQuery(nodeLink(name), { tab: id }),
    isCurrent: id === tab,
  }))
  return (
    <>
      <PageHeader
        title={name}
        parent={{ title: 'Nodes', href: '#/nodes' }}
        badges={node && <NodeStatus node={node} />}
        description={
          node && (
            <>
              Since <Time at={node.silent_since ?? node.since} /> · MQTT&nbsp;{node.mqtt_address} · HTTP&nbsp;
              {node.http_address}
            </>
          )
        }
      >
        {node && tab === '' && <SpanPicker link={nodeLink(name)} parameters={parameters} />}
        {node?.state === 'up' && !node.silent_since && <DrainButton node={node} onDone={refresh} />}
      </PageHeader>
      <ErrorAlert error={error} />
      {data && !node && (
        <Card>
          <EmptyState icon={Server} title="Node not found">
            It may have been removed from the cluster. <a href="#/nodes">Show all nodes</a>.
          </EmptyState>
        </Card>
      )}
      {node && (
        <>
          <NodeFigures node={node} isStale={data?.stale} />
          <Tabs label="Node" options={tabs} />
          {tab === '' && <NodeCharts parameters={parameters} nodeName={name} />}
          {tab === '' && <NodeMemory name={name} />}
          {tab === 'shards' && <NodeShards name={name} />}
          {tab === 'log' && <NodeLog name={name} />}
          {tab === 'configuration' && <NodeConfiguration name={name} initialSearch={parameters.get('search') ?? ''} />}
        </>
      )}
    </>
  )
}
