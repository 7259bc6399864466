// The cluster at a glance: its nodes, and what they do over time.
import { useMemo } from 'preact/hooks'
import { curvesOf, present, rates, SPANS, useActivity, type Activity, type Counter } from './activity'
import { ask, segment, useLive, type Page } from './api'
import { BYTES, COUNT, EACH_SECOND, PERCENT } from './axis'
import { Chart } from './chart'
import type { Cluster, Node } from './answers'
import { Act, Badge, bytes, number, Table, Time, Trouble } from './parts'

export const State = ({ node }: { node: Node }) => node.silent_since === null
  ? <><Badge word={node.leaving ? 'leaving' : node.state}/> since <Time at={node.since}/></>
  : <><Badge word="silent"/> since <Time at={node.silent_since}/>, {node.state} before</>

const Nodes = ({ cluster }: { cluster?: Cluster }) => {
  const nodes = useLive(signal => ask<Page<Node>>('nodes', { signal }), 'nodes', 2_000, cluster?.seq)
  const { value: latest } = useLive(signal => ask<{ items: Activity[] }>('activity?last=2', { signal }), 'latest', 5_000)
  /** Of a node that does not answer nothing is known now. */
  const answering = (node: Node) => latest?.items.find(other => other.node === node.name && other.answers)
  const now = (node: Node, counter: Counter) => {
    const known = answering(node)
    return known === undefined ? null : rates(known, known[counter]).at(-1) ?? null
  }
  const told = (value: number | null, unit = '') => value === null ? '–' : number(value) + unit
  const memory = (node: Node) => answering(node)?.memory.at(-1)
  const leads = (node: Node) => cluster?.groups.filter(group => group.leader === node.name).map(group => group.group).join(', ')
  return <section>
    <h2>Nodes</h2>
    <Trouble problem={nodes.problem}/>
    <Table name="Nodes" items={nodes.value?.items} keyOf={node => node.id} empty="There are no nodes." columns={[
      { head: 'Name', cell: node => <a href={`#/nodes/${segment(node.name)}`}><strong>{node.name}</strong></a> },
      { head: 'State', cell: node => <State node={node}/> },
      { head: 'Connections', numeric: true, cell: node => <a href={`#/clients?node=${segment(node.name)}`}>{number(node.connections)}</a> },
      { head: 'Messages in /s', numeric: true, cell: node => told(now(node, 'messages_received')) },
      { head: 'Messages out /s', numeric: true, cell: node => told(now(node, 'messages_sent')) },
      { head: 'CPU', numeric: true, cell: node => { const used = now(node, 'cpu'); return used === null ? '–' : told(used / 10, ' %') } },
      { head: 'Memory', numeric: true, cell: node => { const held = memory(node); return held === undefined ? '–' : bytes(held) } },
      { head: 'Leads', cell: node => leads(node) || '–' },
      { head: 'MQTT', cell: node => node.mqtt_address },
      { head: 'Version', cell: node => node.version },
      { head: 'Actions', cell: node => node.state === 'up' && node.silent_since === null ? <Act label="Drain" danger question={`Drain ${node.name}?`} done={nodes.again}
        consequence={`Its ${number(node.connections)} clients are sent to the other nodes, then its process ends. Its sessions and messages stay; whoever supervises the process may start it again.`}
        act={() => ask(`nodes/${segment(node.name)}/drain`, { method: 'POST' })}/> : '–' },
    ]}/>
  </section>
}

const Charts = ({ chosen, grafana }: { chosen: typeof SPANS[number], grafana?: string | null }) => {
  const { items, step, problem } = useActivity(chosen)
  const newest = present(items)
  const curves = useMemo(() => {
    const of = (values: (node: Activity) => (number | null)[]) => curvesOf(items, step, newest, values)
    const used = (node: Activity) => rates(node, node.cpu).map(used => used === null ? null : used / 10)
    return {
      connections: of(node => node.connections),
      received: of(node => rates(node, node.messages_received)),
      sent: of(node => rates(node, node.messages_sent)),
      processor: of(used),
      memory: of(node => node.memory),
    }
  }, [items])
  const time = { span: chosen.seconds, until: newest }
  return <section aria-labelledby="over-time">
    <h2 id="over-time">Over time</h2>
    <nav class="choice" aria-label="Time range">
      {SPANS.map(({ span, title }) => <a key={span} href={`#/?span=${span}`} aria-current={span === chosen.span ? 'true' : undefined}>{title}</a>)}
      {grafana && <a href={`${grafana.replace(/\/$/, '')}/d/rollcall-overview?from=now-${chosen.span}&to=now`} target="_blank">More in Grafana</a>}
    </nav>
    <Trouble problem={problem}/>
    <div class="charts">
      {items.length > 0 && <>
        <Chart title="Connections" unit={COUNT} curves={curves.connections} {...time}/>
        <Chart title="Messages from clients" unit={EACH_SECOND} curves={curves.received} {...time}/>
        <Chart title="Messages to clients" unit={EACH_SECOND} curves={curves.sent} {...time}/>
        <Chart title="CPU" unit={PERCENT} curves={curves.processor} {...time}/>
        <Chart title="Memory" unit={BYTES} curves={curves.memory} {...time}/>
      </>}
    </div>
  </section>
}

export const Overview = ({ cluster, given }: { cluster?: Cluster, given: URLSearchParams }) => <>
  <h1>Overview</h1>
  <Nodes cluster={cluster}/>
  <Charts chosen={SPANS.find(({ span }) => span === given.get('span')) ?? SPANS[1]} grafana={cluster?.grafana_url}/>
</>
