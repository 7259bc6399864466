// Which sink is in trouble: how far each is behind, and why. It can be tested, paused and replayed here.
import { useState } from 'preact/hooks'
import { ask, segment, useLive, type Page } from './api'
import { Act, Badge, number, Table, Time, Trouble } from './parts'

interface Sink {
  name: string, type: string, enabled: boolean, paused?: boolean, lag: number, lag_seconds: number, waiting: number, dead_letters: number, last_error: string | null,
  position: { failing_since?: number, missed: number, delivered: number, received: number, after: number, inbox?: { after: number }, offsets?: Record<string, number> },
}

/** Longer than a sink that works lets an event wait, in seconds. */
const LATE = 60

/** The worst first. */
const STATES = ['failing', 'late', 'has dead letters', 'paused', 'works', 'off'] as const

const stateOf = (sink: Sink): typeof STATES[number] => {
  if (!sink.enabled) return 'off'
  if (sink.paused) return 'paused'
  if (sink.position.failing_since !== undefined) return 'failing'
  if (sink.lag_seconds >= LATE) return 'late'
  return sink.dead_letters > 0 ? 'has dead letters' : 'works'
}

const long = (seconds: number) => {
  const [unit, length] = ([['d', 86_400], ['h', 3_600], ['min', 60]] as const).find(([, length]) => seconds >= length) ?? ['s', 1]
  return `${number(Math.floor(seconds / length))} ${unit}`
}

const Controls = ({ sink, done }: { sink: Sink, done: (news: string) => void }) => {
  const [typed, setTyped] = useState<Record<string, number>>({})
  const { after, inbox, offsets } = sink.position
  const control = (label: string, consequence: preact.ComponentChildren, news: string, body = {}) =>
    <Act label={label} question={`${label}: ${sink.name}?`} consequence={consequence} needs="operator" done={() => { setTyped({}); done(`${sink.name} ${news}.`) }}
      act={() => ask(`sinks/${segment(sink.name)}/${label.toLowerCase()}`, { method: 'POST', body })}/>
  const positions = Object.entries(offsets ?? { after: inbox?.after ?? after }).map(([name, now]) => <label key={name}>
    {offsets ? `Next offset of ${name}` : 'Send again what came after the position'} (now {now}) <input type="number" min={0} max={now}
      defaultValue={typed[name]} onInput={event => setTyped({ ...typed, [name]: event.currentTarget.valueAsNumber })}/>
  </label>)
  return <span class="buttons">
    {sink.type !== 'pull' && control('Test', 'It is sent one message with the topic rollcall/test.', 'works')}
    {sink.paused ? control('Resume', 'Delivery continues from the current position.', 'goes on') : control('Pause', 'Events and messages are queued until you resume.', 'is paused')}
    {control('Replay', positions, 'goes on from there', offsets ? { offsets: typed } : typed)}
  </span>
}

export const SinkHealth = () => {
  const [news, setNews] = useState('')
  const { value, problem, again } = useLive(signal => ask<Page<Sink>>('sinks?limit=1000', { signal }), 'sink-health', 2_000)
  if (value?.items.length === 0) return null
  const items = value?.items.map(sink => ({ ...sink, state: stateOf(sink) }))
  items?.sort((one, other) => STATES.indexOf(one.state) - STATES.indexOf(other.state) || other.lag_seconds - one.lag_seconds)
  return <section>
    <h2>Status</h2>
    <Trouble problem={problem}/>
    <Table name="Sink status" items={items} keyOf={sink => sink.name} empty="No sinks yet." columns={[
      { head: 'Name', cell: sink => <strong>{sink.name}</strong> },
      { head: 'State', cell: sink => <><Badge word={sink.state}/>{sink.position.failing_since !== undefined && <> since <Time at={sink.position.failing_since}/></>}</> },
      { head: 'Delivered', numeric: true, cell: sink => number(sink.position.delivered + sink.position.received) },
      { head: 'Waiting', numeric: true, cell: sink => number(sink.lag + sink.waiting) },
      { head: 'Oldest waiting', numeric: true, cell: sink => sink.lag_seconds === 0 ? '–' : long(sink.lag_seconds) },
      { head: 'Dead letters', numeric: true, cell: sink => number(sink.dead_letters) },
      { head: 'Missed', numeric: true, cell: sink => number(sink.position.missed) },
      { head: 'Last error', cell: sink => sink.last_error ?? '–' },
      { head: 'Actions', cell: sink => <Controls sink={sink} done={news => { setNews(news); again() }}/> },
    ]}/>
    <p aria-live="polite">{news}</p>
  </section>
}
