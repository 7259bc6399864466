// One node: its log of the last minutes, and its configuration.
import { useState } from 'preact/hooks'
import type { Cluster, Node } from './answers'
import { ask, query, segment, useLive, type Page } from './api'
import { State } from './overview'
import { Badge, Prose, Table, Time, Trouble } from './parts'

interface Line { at: number, level: string, target: string, message: string, fields: Record<string, unknown> }
interface Setting { key: string, value: unknown, default: string, is_default: boolean, origin: string, change: string, about: string, replaced_by?: string }

const LEVELS = [['error', 'Errors'], ['warn', 'Warnings and errors'], ['info', 'Everything']]
/** So many lines are shown. */
const LINES = 500
/** In milliseconds. */
const SOON = 2_000
const NEVER = 2 ** 31

const text = (value: unknown): string => typeof value === 'string' ? value : Array.isArray(value) ? value.map(text).join(', ') : JSON.stringify(value)

const Log = ({ name }: { name: string }) => {
  const [level, setLevel] = useState('info')
  const [search, setSearch] = useState('')
  const [isLive, setLive] = useState(true)
  // What a node logs in detail is asked for too, if it logs that at all.
  const wanted = { level: level === 'info' ? undefined : level, search, limit: LINES }
  const log = useLive(signal => ask<Page<Line>>(query(`nodes/${segment(name)}/log`, wanted), { signal }), `${name} ${level} ${search} ${isLive}`, isLive ? SOON : NEVER)
  const lines = log.value?.items.map((line, place) => ({ ...line, place })).reverse()
  return <section>
    <h2>Log</h2>
    <form class="filters" onSubmit={event => event.preventDefault()}>
      <label>Show <select value={level} onChange={event => setLevel(event.currentTarget.value)}>{LEVELS.map(([level, title]) => <option key={level} value={level}>{title}</option>)}</select></label>
      <label>Contains <input type="search" class="wide" value={search} onInput={event => setSearch(event.currentTarget.value)}/></label>
      <label class="check"><input type="checkbox" checked={isLive} onChange={event => setLive(event.currentTarget.checked)}/> New lines as they come</label>
    </form>
    <Trouble problem={log.problem}/>
    {log.problem === undefined && <div class="log"><Table name="Log" items={lines} keyOf={line => `${line.at} ${line.place}`} empty="There are no such lines." columns={[
      { head: 'Time', cell: line => <Time at={line.at}/> },
      { head: 'Level', cell: line => <Badge word={line.level}/> },
      { head: 'Message', cell: line => <>{line.message} <span class="quiet">{Object.entries(line.fields).map(([name, value]) => `${name}=${text(value)}`).join(' ')}</span></> },
    ]}/></div>}
    <p class="quiet">The newest line comes first. The node keeps its last lines in memory: up to 5,000, since its start.</p>
  </section>
}

const Configuration = ({ name }: { name: string }) => {
  const [search, setSearch] = useState('')
  const [isChanged, setChanged] = useState(true)
  const { value, problem } = useLive(signal => ask<Page<Setting>>(`nodes/${segment(name)}/configuration`, { signal }), name, 10_000)
  const wanted = search.toLowerCase()
  const fits = (setting: Setting) => `${setting.key} ${text(setting.value)} ${setting.about}`.toLowerCase().includes(wanted)
  const items = value?.items.filter(setting => setting.replaced_by === undefined && fits(setting) && !(isChanged && setting.is_default))
  return <section>
    <h2>Configuration</h2>
    <form class="filters" onSubmit={event => event.preventDefault()}>
      <label>Key or word <input type="search" class="wide" value={search} onInput={event => setSearch(event.currentTarget.value)}/></label>
      <label class="check"><input type="checkbox" checked={isChanged} onChange={event => setChanged(event.currentTarget.checked)}/> Only non-default keys</label>
    </form>
    <Trouble problem={problem}/>
    <Table name="Configuration" items={items} keyOf={setting => setting.key} empty={isChanged ? 'No matching key is set.' : 'There is no such key.'} columns={[
      { head: 'Key', cell: setting => <code>{setting.key}</code> },
      { head: 'Value', cell: setting => setting.value === null ? 'not set' : <code>{text(setting.value)}</code> },
      { head: 'From', cell: setting => setting.is_default ? 'default' : <>{setting.origin}<br/><span class="quiet">default: {setting.default || 'not set'}</span></> },
      { head: 'Description', cell: setting => <div class="about"><Prose text={setting.about}/></div> },
    ]}/>
  </section>
}

export const OneNode = ({ name, cluster }: { name: string, cluster?: Cluster }) => {
  const nodes = useLive(signal => ask<Page<Node>>('nodes', { signal }), 'nodes', 2_000, cluster?.seq)
  const node = nodes.value?.items.find(node => node.name === name)
  return <>
    <h1>{name}</h1>
    <Trouble problem={nodes.problem}/>
    {nodes.value !== undefined && node === undefined && <p>There is no node {name}. <a href="#/">All nodes</a></p>}
    {node !== undefined && <>
      <p><State node={node}/>, version {node.version}, MQTT at {node.mqtt_address}, HTTP at {node.http_address}</p>
      <Log name={name}/>
      <Configuration name={name}/>
    </>}
  </>
}
