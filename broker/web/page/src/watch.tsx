// Messages as they come: what is subscribed to, the topics, and the last messages of one of them.
import { useEffect, useState } from 'preact/hooks'
import { Problem, segment } from './api'
import { Curve } from './curve'
import { live, type Subscription } from './live'
import { bytes, number, Table, Time, Trouble } from './parts'
import { Copy, Payload, short } from './payload'
import { Clear } from './retained'
import { HISTORY, MOST_TOPICS, type Message, type Received, type Topic } from './topics'
import { Tree } from './tree'

/** Milliseconds between two drawings; what comes meanwhile is drawn together. */
const DRAWING = 250

/** Draws again when something has come, but not more often than that. Returns the live messages of the last second. */
const useDrawing = () => {
  const [, draw] = useState(0)
  const [rate, setRate] = useState(0)
  useEffect(() => {
    let [seen, counted, since] = [-1, live.topics.count, performance.now()]
    const timer = setInterval(() => {
      if (document.hidden) return
      const now = performance.now()
      if (now - since >= 1000) {
        setRate(Math.max(0, live.topics.count - counted) * 1000 / (now - since))
        counted = live.topics.count
        since = now
      }
      if (seen !== live.version) draw(seen = live.version)
    }, DRAWING)
    return () => clearInterval(timer)
  }, [])
  return { rate, now: () => draw(-Math.random()) }
}

const Subscribe = ({ changed }: { changed: () => void }) => {
  const [wanted, want] = useState<Subscription>({ filter: live.subscriptions.length === 0 ? '#' : '', qos: 2 })
  const [busy, setBusy] = useState(false)
  const [problem, setProblem] = useState<Problem>()
  const subscribe = async (event: SubmitEvent) => {
    event.preventDefault()
    setBusy(true)
    setProblem(undefined)
    try {
      await live.subscribe(wanted)
      want({ ...wanted, filter: '' })
    } catch (cause) {
      setProblem(cause as Problem)
    }
    setBusy(false)
    changed()
  }
  return <>
    <form class="filters" aria-label="Subscribe" onSubmit={subscribe}>
      <label>Subscribe to <input class="wide" required value={wanted.filter} placeholder="# for everything, or such as plant/7/#" autocomplete="off" spellcheck={false}
        onInput={event => want({ ...wanted, filter: event.currentTarget.value })}/></label>
      <label>QoS <select value={wanted.qos} onChange={event => want({ ...wanted, qos: Number(event.currentTarget.value) })}>
        <option>0</option><option>1</option><option>2</option>
      </select></label>
      <label class="check"><input type="checkbox" checked={live.retained} onChange={event => { live.retained = event.currentTarget.checked }}/> With retained messages</label>
      <button class="main" disabled={busy}>Subscribe</button>
    </form>
    <Trouble problem={problem}/>
  </>
}

const Subscriptions = ({ changed }: { changed: () => void }) => <ul class="subscriptions" aria-label="Subscriptions">
  {live.subscriptions.map(({ filter, qos }) => <li key={filter}>
    <code>{filter}</code> <span class="quiet">QoS {qos}</span>
    <button type="button" aria-label={`Unsubscribe from ${filter}`} title="Unsubscribe" onClick={() => { void live.unsubscribe(filter).catch(() => undefined).then(changed); changed() }}>×</button>
  </li>)}
</ul>

/** Nobody should take a part for the whole. */
const Missing = () => {
  const { leftOut, isShort } = live.topics
  const missing = [
    live.dropped > 0 && `${number(live.dropped)} messages are missing, as the browser did not keep up.`,
    leftOut > 0 && `${number(leftOut)} messages were left out, as there is room for ${number(MOST_TOPICS)} topics: subscribe to fewer.`,
    isShort && 'Old messages were removed early to save memory.',
  ].filter(text => text !== false)
  return missing.length === 0 ? null : <p class="trouble" role="status">{missing.join(' ')}</p>
}

const Properties = ({ message: { properties } }: { message: Message }) => {
  if (properties === null) return null
  const { content_type, message_expiry_interval, response_topic, correlation_data, correlation_data_base64, payload_format_indicator, user_properties } = properties
  const known: [string, string | undefined][] = [
    ['Content type', content_type], ['Response topic', response_topic], ['Correlation data', correlation_data ?? correlation_data_base64],
    ['Expires after', message_expiry_interval === undefined ? undefined : `${number(message_expiry_interval)} s`],
    ['Payload format', payload_format_indicator === 1 ? 'text' : undefined],
    ...(user_properties ?? []).map(({ name, value }): [string, string] => [name, value]),
  ]
  return <>{known.map(([name, value], place) => value !== undefined && <div key={place}><dt>{name}</dt><dd>{value}</dd></div>)}</>
}

const Publisher = ({ id }: { id: string | null }) => id === null ? <>HTTP</> : <a href={`#/sessions/${segment(id)}`}>{id || '(empty client id)'}</a>

const OneTopic = ({ topic, again }: { topic: Topic, again: (message: Received) => void }) => {
  const [chosen, choose] = useState<Received>()
  const newest = topic.messages.at(-1)
  const message = chosen !== undefined && topic.messages.includes(chosen) ? chosen : newest
  return <section aria-label="Messages of the topic">
    <h2><code>{topic.path}</code></h2>
    <p class="buttons"><Copy label="Copy topic" text={() => topic.path}/></p>
    {message === undefined ? <p class="quiet">{topic.count > 0 ? 'Its messages are not kept any more.' : 'No message has come on this topic itself.'}</p> : <>
      <dl class="facts">
        <div><dt>{message === newest ? 'Last message' : 'Message'}</dt><dd>{message.received_at === null ? 'retained before' : <Time at={message.received_at}/>}</dd></div>
        <div><dt>QoS</dt><dd>{message.qos}{message.retain && ', retained'}</dd></div>
        <div><dt>Size</dt><dd>{bytes(message.size)}</dd></div>
        <div><dt>From</dt><dd><Publisher id={message.clientid}/></dd></div>
        <Properties message={message}/>
      </dl>
      <Payload message={message} truncated={message.truncated}/>
      <p class="buttons">
        <Copy label="Copy message" text={() => message.payload}/>
        <button type="button" disabled={message.truncated} onClick={() => again(message)}>Publish again</button>
        {newest!.retain && newest!.size > 0 && <Clear topic={topic.path}/>}
        {message !== newest && <button type="button" onClick={() => choose(undefined)}>Show the newest</button>}
      </p>
      <Curve messages={topic.messages}/>
      <Table name={`The last messages, at most ${HISTORY}`} items={topic.messages.toReversed()} keyOf={numberOf} empty="" columns={[
        { head: 'Time', cell: one => <button type="button" class="plain" aria-pressed={one === message} onClick={() => choose(one)}>{one.received_at === null ? 'before' : <Time at={one.received_at}/>}</button> },
        { head: 'Message', cell: one => <code>{short(one)}</code> },
        { head: 'QoS', numeric: true, cell: one => one.qos },
        { head: 'Size', numeric: true, cell: one => bytes(one.size) },
      ]}/>
    </>}
  </section>
}

const numbers = new WeakMap<Received, number>()
let last = 0
/** Messages have no name of their own. */
const numberOf = (message: Received) => {
  if (!numbers.has(message)) numbers.set(message, last += 1)
  return numbers.get(message)!
}

export const Watch = ({ again }: { again: (message: Received) => void }) => {
  const { rate, now } = useDrawing()
  const [search, setSearch] = useState('')
  const [selected, select] = useState<string>()
  useEffect(() => {
    void live.follow().catch(() => undefined)
    return () => live.leave()
  }, [])
  const { topics } = live
  const rows = topics.rows(search)
  const topic = selected === undefined ? undefined : topics.find(selected)
  const turn = (topic: Topic, open: boolean) => {
    if (open) topics.open.add(topic.path)
    else topics.open.delete(topic.path)
    now()
  }
  return <section aria-label="Live messages">
    <Subscribe changed={now}/>
    <Subscriptions changed={now}/>
    <Trouble problem={live.problem}/>
    <Missing/>
    {(live.subscriptions.length > 0 || topics.size > 0) && <>
      <div class="filters">
        <label>Search <input type="search" value={search} placeholder="in topics and last values" autocomplete="off" spellcheck={false} onInput={event => setSearch(event.currentTarget.value)}/></label>
        <button type="button" aria-pressed={live.paused} onClick={() => { live.pause(!live.paused); now() }}>{live.paused ? 'Resume' : 'Pause'}</button>
        <button type="button" onClick={() => { live.clear(); now() }}>Forget all</button>
        <span class="quiet">{number(topics.count)} messages, {number(rate)} a second{live.paused && `; paused, ${number(live.held.length)} have come since`}</span>
      </div>
      <div class="live">
        <div>
          <Tree rows={rows} selected={selected} select={select} turn={turn}/>
          {rows.length === 0 && <p class="quiet">{search !== '' ? 'No matches.' : live.isOpen ? 'No messages yet.' : '…'}</p>}
        </div>
        {topic === undefined ? <p class="quiet">Choose a topic to see its messages.</p> : <OneTopic key={topic.path} topic={topic} again={again}/>}
      </div>
    </>}
  </section>
}
