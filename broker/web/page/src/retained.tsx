// What the cluster keeps for later subscribers.
import { useEffect, useState } from 'preact/hooks'
import { ask, query, segment, useLive, type Page } from './api'
import { Act, bytes, Pages, Table, Trouble } from './parts'
import { Folded } from './payload'
import type { Message } from './topics'

const ROWS = 50

const clear = async (filter: string) => {
  while ((await ask<{ more: boolean }>(query('retained', { filter }), { method: 'DELETE' })).more);
}

export const Clear = ({ topic, done }: { topic: string, done?: () => void }) => <Act label="Clear" danger question={`Clear ${topic}?`} done={done}
  consequence="Later subscribers will not get this message, and present ones get an empty one." act={() => clear(topic)}/>

/** `turn` is another one when something was published. */
export const Retained = ({ given, turn, again }: { given: URLSearchParams, turn: number, again: (message: Message) => void }) => {
  const [filter, setFilter] = useState(given.get('filter') ?? '')
  const [cursors, setCursors] = useState<string[]>([])
  const live = useLive(signal => ask<Page<Message>>(query('retained', { filter, limit: ROWS, cursor: cursors.at(-1) }), { signal }), `${filter} ${cursors.at(-1)}`, 5_000, turn)
  useEffect(() => history.replaceState(null, '', query('#/messages', { filter })), [filter])
  return <section>
    <h2>Retained messages</h2>
    <form class="filters" role="search" onSubmit={event => event.preventDefault()}>
      <label>Topic filter <input class="wide" type="search" value={filter} placeholder="all, or such as plant/7/#" autocomplete="off" spellcheck={false}
        onInput={event => { setFilter(event.currentTarget.value); setCursors([]) }}/></label>
      {filter !== '' && (live.value?.items.length ?? 0) > 0 && <Act label="Clear all of them" danger question={`Clear everything that is retained under ${filter}?`} done={live.again}
        consequence={`These are ${live.value!.next === null && cursors.length === 0 ? live.value!.items.length : `more than ${live.value!.items.length}`} messages. Later subscribers will not get them, and present ones get an empty message for each.`}
        act={() => clear(filter)}/>}
    </form>
    <Trouble problem={live.problem}/>
    <Table name="Retained messages" items={live.value?.items} keyOf={message => message.topic} empty="Nothing is retained there." columns={[
      { head: 'Topic', cell: message => <code>{message.topic}</code> },
      { head: 'Message', cell: message => <Folded message={message}/> },
      { head: 'Size', numeric: true, cell: message => bytes(message.size) },
      { head: 'QoS', numeric: true, cell: message => message.qos },
      { head: 'From', cell: message => message.clientid === null ? '–' : <a href={`#/clients/${segment(message.clientid)}`}>{message.clientid}</a> },
      { head: 'Actions', cell: message => <p class="buttons">
        <button type="button" onClick={() => again(message)}>Publish again</button>
        <Clear topic={message.topic} done={live.again}/>
      </p> },
    ]}/>
    <Pages cursors={cursors} next={live.value?.next} go={setCursors}/>
  </section>
}
