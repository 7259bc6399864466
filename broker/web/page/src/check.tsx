// What a client may do with a topic, and which rule decides it.
import { useState } from 'preact/hooks'
import { ask, query, segment } from './api'
import type { Item } from './entry'
import { Editor, type Editable } from './form'
import { Trouble, useChange } from './parts'
import { REGISTRIES } from './registries'

interface Decision { allowed: boolean, decided_by: string, rule?: { section: string, name: string } | null, username: string | null, ip: string | null }

const ACTIONS = [['pub', 'publish'], ['sub', 'subscribe'], ['receive', 'receive'], ['connect', 'connect']]

/** The registry that a rule is in, if its entries can be changed here. */
const listOf = (section?: string) => REGISTRIES.flatMap(({ lists }) => lists).find(({ path, form }) => path === section && form !== undefined) as Editable | undefined

export const Check = () => {
  const [asked, setAsked] = useState({ clientid: '', action: 'pub', topic: '', qos: 0, retain: false, username: '', ip: '' })
  const [decision, setDecision] = useState<Decision>()
  const [rule, setRule] = useState<Item>()
  const { busy, problem, carryOut } = useChange(() => {})
  const set = (change: Partial<typeof asked>) => { setAsked({ ...asked, ...change }); setDecision(undefined) }
  const isAboutTopic = asked.action !== 'connect'
  const find = () => void carryOut(async () => {
    setDecision(undefined)
    const { topic, qos, retain, ...others } = asked
    setDecision(await ask<Decision>(query('access/check', { ...others, ...isAboutTopic && { topic, qos }, ...asked.action === 'pub' && { retain } })))
  })
  const list = listOf(decision?.rule?.section)
  const open = () => void carryOut(async () => setRule(await ask<Item>(`${list!.path}/${segment(decision!.rule!.name)}`)))
  return <section>
    <h2>Access check</h2>
    <form onSubmit={event => { event.preventDefault(); find() }}>
      <div class="filters">
        <label>Client id <input value={asked.clientid} autocomplete="off" spellcheck={false} onInput={event => set({ clientid: event.currentTarget.value })}/></label>
        <label>Action <select value={asked.action} onChange={event => set({ action: event.currentTarget.value })}>
          {ACTIONS.map(([action, word]) => <option key={action} value={action}>{word}</option>)}
        </select></label>
        {isAboutTopic && <>
          <label>{asked.action === 'pub' ? 'Topic' : 'Topic filter'} <input class="wide" value={asked.topic} autocomplete="off" spellcheck={false} onInput={event => set({ topic: event.currentTarget.value })}/></label>
          <label>QoS <select value={asked.qos} onChange={event => set({ qos: Number(event.currentTarget.value) })}><option>0</option><option>1</option><option>2</option></select></label>
        </>}
        {asked.action === 'pub' && <label class="check"><input type="checkbox" checked={asked.retain} onChange={event => set({ retain: event.currentTarget.checked })}/> Retain</label>}
        <button class="main" disabled={busy || asked.clientid === '' || isAboutTopic && asked.topic === ''}>Ask</button>
      </div>
      <details><summary>As another user, or from another address</summary>
        <div class="filters">
          <label>As the user <input value={asked.username} placeholder="that of its session" autocomplete="off" spellcheck={false} onInput={event => set({ username: event.currentTarget.value })}/></label>
          <label>From the address <input value={asked.ip} placeholder="that of its session" autocomplete="off" spellcheck={false} onInput={event => set({ ip: event.currentTarget.value })}/></label>
        </div>
      </details>
    </form>
    <Trouble problem={problem}/>
    <p role="status">{decision && <>
      <span class={`badge ${decision.allowed ? 'good' : 'bad'}`}>{decision.allowed ? 'allowed' : 'denied'}</span> by {list === undefined ? decision.decided_by : <button type="button" class="link" onClick={open}>{decision.decided_by}</button>}
      <span class="quiet">. The client was taken for {decision.username === null ? 'one without a user name' : `the user ${decision.username}`}, {decision.ip === null ? 'at no known address' : `at ${decision.ip}`}.</span>
    </>}</p>
    {rule !== undefined && list !== undefined && <Editor list={list} item={rule} close={() => setRule(undefined)} done={find}/>}
  </section>
}
