// What operators enter by name: lists of it, forms for it, and what may be done with an entry.
import { useState } from 'preact/hooks'
import { ask, query, segment, useLive, type Page } from './api'
import { Check } from './check'
import { OfRemoval } from './consequence'
import type { Item } from './entry'
import { Editor, type Editable } from './form'
import { Act, Pages, Table, Prose, Trouble, type Column } from './parts'
import { REGISTRIES, type List } from './registries'
import { useMay } from './role'
import { SinkHealth } from './sinks'

export { REGISTRIES }

const ROWS = 50

interface Found { items: Item[], next: string | null, looking?: boolean }

/** One page, put together from as many answers as it takes: each searches some of many entries. */
const look = async (path: string, search: string, cursor: string | undefined, signal: AbortSignal, show: (part: Found) => void): Promise<Found> => {
  const items: Item[] = []
  let next: string | null = cursor ?? null
  do {
    const page: Page<Item> = await ask(query(path, { search, limit: ROWS - items.length, cursor: next }), { signal })
    items.push(...page.items)
    next = page.next
    if (next !== null) show({ items: [...items], next, looking: true })
  } while (next !== null && items.length < ROWS && !signal.aborted)
  return { items, next }
}

/** Whether its entries can be made here. */
const isEditable = (list: List): list is List & Editable => list.form !== undefined

export const Entries = ({ list }: { list: List }) => {
  const may = useMay()
  const [search, setSearch] = useState('')
  const [cursors, setCursors] = useState<string[]>([])
  const [edited, setEdited] = useState<{ item?: Item }>()
  const live = useLive<Found>((signal, show) => look(list.path, search, cursors.at(-1), signal, show), `${list.path} ${search} ${cursors.at(-1)}`, 2_000)
  const act: Column<Item> = { head: 'Actions', cell: item => <span class="buttons">
    {may && isEditable(list) && !list.isFinal && <button type="button" aria-label={`Edit ${item[list.key]}`} onClick={() => setEdited({ item })}>Edit</button>}
    {list.actions.filter(action => action.when?.(item) ?? true).map(action => <Act key={action.label} label={action.label} danger={action.danger} done={live.again}
      question={`${action.label}: ${item[list.key]}?`} consequence={<>{action.consequence} {action.method === 'DELETE' && action.path === '' && <OfRemoval path={list.path} name={item[list.key]}/>}</>}
      act={() => ask(`${list.path}/${segment(item[list.key])}${action.path}`, { method: action.method })}/>)}
  </span> }
  const empty = live.value?.looking ? 'Loading …' : search === '' ? `No ${list.title.toLowerCase()} yet.` : 'No matches.'
  return <section>
    <h2>{list.title}</h2>
    <p class="quiet"><Prose text={list.about}/></p>
    <div class="filters">
      {may && isEditable(list) && <button type="button" onClick={() => setEdited({})}>New {list.one}</button>}
      {list.many && <label>Search {list.title.toLowerCase()} <input type="search" value={search} autocomplete="off" spellcheck={false}
        onInput={event => { setSearch(event.currentTarget.value); setCursors([]) }}/></label>}
    </div>
    <Trouble problem={live.problem}/>
    <Table name={list.title} items={live.value?.items} keyOf={item => item[list.key]} empty={empty} columns={[...list.columns, act]}/>
    {live.value?.items.map(item => list.more?.(item))}
    <Pages cursors={cursors} next={live.value?.next} go={setCursors}/>
    {edited !== undefined && isEditable(list) && <Editor list={list} item={edited.item} close={() => setEdited(undefined)} done={live.again}/>}
  </section>
}

export const Registry = ({ registry }: { registry: typeof REGISTRIES[number] }) => <>
  <h1>{registry.title}</h1>
  {registry.path === 'access' && <Check/>}
  {registry.path === 'sinks' && <SinkHealth/>}
  {registry.lists.map(list => <Entries key={list.path} list={list}/>)}
</>
