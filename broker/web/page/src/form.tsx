// The dialog in which an entry is made or changed: as a form or as JSON, which both show the same.
import type { ComponentChildren } from 'preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import { ask, Problem, segment } from './api'
import { clients, Consequence, isGrave, tried, type Disconnects } from './consequence'
import { HIDDEN, isEmpty, isShown, masked, missing, tidy, unmasked, type Group, type Item } from './entry'
import { Fields } from './fields'
import { Dialog, Trouble, useChange } from './parts'

/** A registry, as far as its entries can be made and changed. */
export interface Editable {
  path: string, key: string,
  /** What an entry is called, and its name. */
  one: string, named: string,
  form: Group[],
  /** Fields of its answers that nobody has entered. */
  told?: string[],
  /** Whether saving under this name would replace an entry. By default, whether a GET finds it. */
  exists?: (name: string) => Promise<boolean>,
}

const NOT_ENTERED = ['name', 'created_at', 'updated_at']

/** What somebody has entered, of what is shown. */
const entered = ({ key, form, told = [] }: Editable, item: Item): Item => {
  const secrets = form.flatMap(({ fields }) => fields).filter(({ has }) => has !== undefined)
  const given = Object.entries(item).filter(([field, value]) => ![...NOT_ENTERED, key, ...told, ...secrets.map(({ has }) => has)].includes(field) && value !== null)
  return { ...Object.fromEntries(given), ...Object.fromEntries(secrets.filter(({ has }) => item[has!]).map(({ name }) => [name, HIDDEN])) }
}

const parsed = (text: string): Item | undefined => {
  try {
    const value = JSON.parse(text)
    return typeof value === 'object' && value !== null && !Array.isArray(value) ? value : undefined
  } catch {
    return undefined
  }
}

/** With the names that the form has for fields. */
const inWords = (form: Group[], { status, message, change }: Problem) => {
  const field = form.flatMap(({ fields }) => fields).find(({ name }) => message.startsWith(`${name}: `))
  return new Problem(status, field === undefined ? message : field.label + message.slice(field.name.length), change)
}

/** Takes the place of the form until somebody has decided. */
const Sure = ({ children, label, act, busy, back }: { children: ComponentChildren, label: string, act: () => void, busy: boolean, back: () => void }) => {
  const first = useRef<HTMLButtonElement>(null)
  useEffect(() => first.current!.focus(), [])
  return <>
    <p role="alert">{children}</p>
    <p class="buttons">
      <button type="button" ref={first} disabled={busy} onClick={back}>Back</button>
      <button type="button" class="danger" disabled={busy} onClick={act}>{label}</button>
    </p>
  </>
}

const anyway = (told: Disconnects | 'unknown') => told === 'unknown' || told.count === 0 ? 'Save anyway' : `Save, and disconnect ${clients(told.count)}`

/** What is being entered, as a form or as JSON. */
const useDraft = (list: Editable, item?: Item, initial?: Item) => {
  const [before] = useState(() => {
    const all = entered(list, item ?? initial ?? {})
    return tidy(list.form, all, all)
  })
  const [name, setName] = useState<string>((item ?? initial)?.[list.key] ?? '')
  const [entry, setEntry] = useState<Item>(before)
  /** Groups where nothing is restricted. */
  const free = (entry: Item) => list.form.filter(({ all, fields }) => all !== undefined && fields.every(({ name }) => isEmpty(entry[name]))).map(({ legend }) => legend)
  const [everything, setEverything] = useState(item === undefined ? [] : free(before))
  const [text, setText] = useState<string>()
  const written = text === undefined ? undefined : parsed(text)
  const body = text === undefined ? tidy(list.form, entry, before) : written && unmasked(written, entry)
  const lacking = text === undefined ? missing(list.form, entry, before, everything) : body === undefined ? ['JSON that can be read'] : []
  const turn = () => {
    if (text === undefined) return setText(JSON.stringify(masked(list.form, body!), null, 2))
    setEntry(body!)
    setEverything(item === undefined ? everything : free(body!))
    setText(undefined)
  }
  return {
    before, name, setName, entry, everything, text, setText, body, turn,
    lacking: name === '' ? [list.named, ...lacking] : lacking,
    isSame: JSON.stringify(body) === JSON.stringify(before),
    change: (change: Item) => setEntry(entry => Object.fromEntries(Object.entries({ ...entry, ...change }).filter(([, value]) => value !== undefined))),
    open: (legend: string, all: boolean) => setEverything(all ? [...everything, legend] : everything.filter(other => other !== legend)),
  }
}

const Draft = ({ list, draft }: { list: Editable, draft: ReturnType<typeof useDraft> }) => {
  const { before, entry, everything, text, setText, change, open } = draft
  if (text !== undefined) return <label>JSON <textarea rows={14} spellcheck={false} value={text} onInput={event => setText(event.currentTarget.value)}/></label>
  const unknown = Object.keys(entry).filter(field => !list.form.some(({ fields }) => fields.some(({ name }) => name === field)))
  return <>
    {list.form.filter(group => isShown(group, entry, before)).map(group =>
      <Fields key={group.legend} {...{ group, entry, before, change }} everything={everything.includes(group.legend)} setEverything={all => open(group.legend, all)}/>)}
    {unknown.length > 0 && <p class="quiet">{unknown.join(', ')}: this stays as it is. You can change it as JSON.</p>}
  </>
}

/** So that nothing is replaced by accident. */
const refuseKnown = async (list: Editable, name: string, path: string) => {
  const isKnown = await list.exists?.(name) ?? await ask(path).then(() => true, (cause: Problem) => {
    if (cause.status === 404) return false
    throw cause
  })
  if (isKnown) throw new Problem(409, `There is a ${list.one} with this name already. Edit that one, or choose another name.`)
}

/** Edits `item`, or else creates an entry, starting from `initial`. `done` gets the saved entry. */
export const Editor = ({ list, item, initial, close, done }: { list: Editable, item?: Item, initial?: Item, close: () => void, done: (saved: Item) => void }) => {
  const draft = useDraft(list, item, initial)
  const { name, body, lacking, isSame, text } = draft
  const [grave, setGrave] = useState<Disconnects | 'unknown'>()
  const [isLeaving, setLeaving] = useState(false)
  const isSaved = useRef(false)
  const { busy, problem, carryOut } = useChange(() => { if (isSaved.current) { close(); done({ ...body, [list.key]: name }) } })
  const path = `${list.path}/${segment(name)}`
  const put = async () => {
    const secrets = list.form.flatMap(({ fields }) => fields).filter(({ has }) => has !== undefined)
    const sent = Object.entries(body!).filter(([field, value]) => value !== HIDDEN || !secrets.some(({ name }) => name === field))
    isSaved.current = true
    await ask(path, { method: 'PUT', body: Object.fromEntries(sent) })
  }
  const save = (event: SubmitEvent) => {
    event.preventDefault()
    isSaved.current = false
    void carryOut(async () => {
      if (item === undefined) await refuseKnown(list, name, path)
      const told = await tried(list.path, name, body)
      if (isGrave(told)) setGrave(told)
      else await put()
    })
  }
  const escape = () => {
    if (isLeaving) setLeaving(false)
    else if (grave !== undefined) setGrave(undefined)
    else if (isSame) close()
    else setLeaving(true)
  }
  return <Dialog title={item === undefined ? `New ${list.one}` : `${list.one[0].toUpperCase()}${list.one.slice(1)} ${name}`} close={escape}>
    {isLeaving ? <Sure label="Discard it" act={close} busy={false} back={() => setLeaving(false)}>What you have entered here is not saved.</Sure> : grave !== undefined ? <>
      <Trouble problem={problem}/>
      <Sure label={anyway(grave)} act={() => void carryOut(put)} busy={busy} back={() => setGrave(undefined)}><Consequence told={grave}/></Sure>
    </> : <form class="entry" onSubmit={save}>
      {item === undefined && <label>{list.named} <input value={name} autocomplete="off" spellcheck={false} onInput={event => draft.setName(event.currentTarget.value)}/></label>}
      <Draft list={list} draft={draft}/>
      <Trouble problem={problem && inWords(list.form, problem)}/>
      {lacking.length > 0 && <p class="quiet">Still needed: {lacking.join(', ')}</p>}
      <p class="buttons">
        <button type="button" class="aside" disabled={body === undefined} onClick={draft.turn}>{text === undefined ? 'As JSON' : 'As a form'}</button>
        <button type="button" onClick={close}>{busy ? 'Close' : 'Cancel'}</button>
        <button class="main" disabled={busy || lacking.length > 0 || item !== undefined && isSame}>Save</button>
      </p>
    </form>}
  </Dialog>
}
