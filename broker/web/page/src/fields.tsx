// The controls of a form: one for each kind of value.
import type { ComponentChildren } from 'preact'
import { useId, useLayoutEffect, useRef, useState } from 'preact/hooks'
import { HIDDEN, isEmpty, isSet, isShown, type Field, type Group, type Item } from './entry'
import { Prose } from './parts'

interface Control { field: Field, value: any, set: (value: unknown) => void, about: { id: string, 'aria-describedby'?: string, disabled?: boolean } }

const PLAIN = { autocomplete: 'off', spellcheck: false }

const Text = ({ value, set, about }: Control) => <input {...about} {...PLAIN} value={value ?? ''} onInput={event => set(event.currentTarget.value)}/>

const LongText = ({ value, set, about }: Control) => <textarea {...about} {...PLAIN} rows={4} value={value ?? ''} onInput={event => set(event.currentTarget.value)}/>

const Whole = ({ field, value, set, about }: Control) => <span class="with-unit">
  <input {...about} type="number" min={field.least ?? 0} max={field.most} step={1} value={value ?? ''} placeholder={field.fallback === undefined ? '' : String(field.fallback)}
    onInput={event => set(event.currentTarget.value === '' ? undefined : event.currentTarget.valueAsNumber)}/>{field.unit}
</span>

/** In the time of whoever looks at it. */
const Moment = ({ value, set, about }: Control) => {
  const local = (at: number) => new Date(at - new Date(at).getTimezoneOffset() * 60_000).toISOString().slice(0, 16)
  return <input {...about} type="datetime-local" value={value === undefined ? '' : local(value)}
    onChange={event => set(event.currentTarget.value === '' ? undefined : new Date(event.currentTarget.value).getTime())}/>
}

const Choice = ({ field, value, set, about }: Control) => {
  const chosen = value ?? field.fallback
  const options = field.options!
  return <select {...about} value={chosen === undefined ? '' : String(chosen)} onChange={event => set(options.find(([option]) => String(option) === event.currentTarget.value)?.[0])}>
    {field.fallback === undefined && <option value="">{field.needed ? '– choose –' : 'any'}</option>}
    {options.map(([option, label]) => <option key={label} value={String(option)}>{label}</option>)}
  </select>
}

const Choices = ({ field, value = [], set }: Control) => <div class="choices">
  {field.options!.map(([option, label]) => <label key={label} class="check">
    <input type="checkbox" checked={value.includes(option)}
      onChange={event => set(field.options!.map(([other]) => other).filter(other => other === option ? event.currentTarget.checked : value.includes(other)))}/> {label}
  </label>)}
</div>

/** A line of a list, with what can be done to it. `what` says which it is to those who do not see it. */
const Line = ({ what, children, remove, move }: { what: string, children: ComponentChildren, remove?: () => void, move?: { up?: () => void, down?: () => void } }) => <div class="line">
  {children}
  {move && <>
    <button type="button" aria-label={`Move ${what} up`} title="Up" disabled={move.up === undefined} onClick={move.up}>↑</button>
    <button type="button" aria-label={`Move ${what} down`} title="Down" disabled={move.down === undefined} onClick={move.down}>↓</button>
  </>}
  {remove && <button type="button" aria-label={`Remove ${what}`} title="Remove" onClick={remove}>×</button>}
</div>

const Lines = ({ field, value, set, about }: Control) => {
  const lines: string[] = isEmpty(value) && !value?.length ? [''] : value
  const list = useRef<HTMLDivElement>(null)
  // Where to write next. The focus is there before the next key is pressed.
  const next = useRef<number | undefined>(undefined)
  useLayoutEffect(() => {
    if (next.current !== undefined) list.current!.querySelectorAll('input')[next.current]?.focus()
    next.current = undefined
  })
  const insert = (place: number) => {
    next.current = place
    set(lines.toSpliced(place, 0, ''))
  }
  const swap = (place: number) => set(lines.with(place, lines[place + 1]).with(place + 1, lines[place]))
  return <div ref={list}>
    {lines.map((line, place) => {
      const what = `${field.label} ${place + 1}`
      const move = lines.length < 2 ? undefined : { up: place > 0 ? () => swap(place - 1) : undefined, down: place < lines.length - 1 ? () => swap(place) : undefined }
      return <Line key={place} what={what} move={move} remove={lines.length === 1 && line === '' ? undefined : () => set(lines.toSpliced(place, 1))}>
        <input {...PLAIN} aria-label={what} aria-describedby={about['aria-describedby']} value={line} onInput={event => set(lines.with(place, event.currentTarget.value))}
          onKeyDown={event => {
            if (event.key !== 'Enter') return
            event.preventDefault()
            if (line !== '') insert(place + 1)
          }}/>
      </Line>
    })}
    <button type="button" disabled={lines.at(-1) === ''} onClick={() => insert(lines.length)}>Add</button>
  </div>
}

/** A text as it is; anything else, and a text that could be taken for it, as JSON. */
const written = (value: unknown) => typeof value === 'string' && !/^\s*(-?\d+\s*$|["[])/.test(value) ? value : JSON.stringify(value)

const read = (text: string) => {
  if (!/^\s*(-?\d+\s*$|["[])/.test(text)) return text
  try {
    return JSON.parse(text)
  } catch {
    return text
  }
}

const Pairs = ({ field, value, set }: Control) => {
  const isTyped = field.kind === 'typed pairs'
  const isHidden = field.kind === 'hidden pairs'
  const [rows, setRows] = useState<[string, string][]>(Object.entries(value ?? {}).map(([name, of]) => [name, isTyped ? written(of) : of as string]))
  const change = (rows: [string, string][]) => {
    setRows(rows)
    set(Object.fromEntries(rows.filter(([name]) => name !== '').map(([name, text]) => [name, isTyped ? read(text) : text])))
  }
  return <div>
    {rows.map(([name, text], place) => <Line key={place} what={`${field.label} ${place + 1}`} remove={() => change(rows.toSpliced(place, 1))}>
      <input {...PLAIN} aria-label={`${field.label} ${place + 1}: name`} placeholder="name" value={name} onInput={event => change(rows.with(place, [event.currentTarget.value, text]))}/>
      <input {...PLAIN} aria-label={`${field.label} ${place + 1}: value`} type={(isHidden ? 'password' : 'text') as 'text'} placeholder={text === HIDDEN ? 'hidden, stays as it is' : 'value'}
        value={text === HIDDEN ? '' : text} onInput={event => change(rows.with(place, [name, event.currentTarget.value]))}/>
    </Line>)}
    <button type="button" disabled={rows.at(-1)?.[0] === ''} onClick={() => change([...rows, ['', '']])}>Add</button>
  </div>
}

const Secret = ({ field, value, set, about }: Control) => {
  const [there, setThere] = useState(value === HIDDEN)
  return <span class="line">
    <input {...about} type="password" autocomplete="new-password" value={value === HIDDEN ? '' : value ?? ''} placeholder={there ? 'hidden, stays as it is' : ''}
      onInput={event => set(event.currentTarget.value || (there ? HIDDEN : undefined))}/>
    {there && field.has === undefined && <button type="button" onClick={() => { setThere(false); set(undefined) }}>Remove it</button>}
  </span>
}

const Password = ({ value, set, about }: Control) => {
  const [typed, setTyped] = useState({ first: value ?? '', again: value ?? '' })
  const type = (change: Partial<typeof typed>) => {
    const now = { ...typed, ...change }
    setTyped(now)
    set(now.first === now.again ? now.first : undefined)
  }
  const differ = typed.again !== '' && typed.first !== typed.again
  return <>
    <input {...about} type="password" autocomplete="new-password" value={typed.first} onInput={event => type({ first: event.currentTarget.value })}/>
    <label>Repeat to confirm <input type="password" autocomplete="new-password" value={typed.again} onInput={event => type({ again: event.currentTarget.value })}/></label>
    <span class="quiet" role="status">{differ ? 'The values do not match.' : ''}</span>
  </>
}

const CONTROLS: Record<Exclude<Field['kind'], 'flag'>, (control: Control) => preact.JSX.Element> = {
  text: Text, 'long text': LongText, lines: Lines, pairs: Pairs, 'typed pairs': Pairs, 'hidden pairs': Pairs,
  password: Password, secret: Secret, number: Whole, time: Moment, choice: Choice, choices: Choices,
}

const SEVERAL: Field['kind'][] = ['lines', 'pairs', 'typed pairs', 'hidden pairs', 'choices']

/** A control with its label and what there is to know about it. */
const Labelled = ({ field, entry, before, set }: { field: Field, entry: Item, before: Item, set: (value: unknown) => void }) => {
  const id = useId()
  const help = field.help && <small id={`${id}-help`}><Prose text={field.help}/></small>
  const about = { id, 'aria-describedby': help ? `${id}-help` : undefined, disabled: field.fixed && before[field.name] !== undefined }
  if (field.kind === 'flag') {
    const checked = entry[field.name] ?? field.fallback ?? false
    return <div class="field"><label class="check"><input {...about} type="checkbox" checked={checked} onChange={event => set(event.currentTarget.checked)}/> {field.label}</label>{help}</div>
  }
  const Control = CONTROLS[field.kind]
  const control = <Control field={field} value={entry[field.name]} set={set} about={about}/>
  return SEVERAL.includes(field.kind) ? <fieldset class="field" aria-describedby={about['aria-describedby']}><legend>{field.label}</legend>{control}{help}</fieldset>
    : <div class="field"><label for={id}>{field.label}</label>{control}{help}</div>
}

interface Filled { group: Group, entry: Item, before: Item, change: (change: Item) => void }

/** Which of the fields it is, and that one. */
const One = ({ group, entry, before, change }: Filled) => {
  const [chosen, choose] = useState(group.fields.find(({ name }) => !isEmpty(entry[name]))?.name ?? '')
  const field = group.fields.find(({ name }) => name === chosen)
  return <fieldset>
    <legend>{group.legend}</legend>
    <div class="choices">{group.fields.map(({ name, label }) => <label key={name} class="check">
      <input type="radio" name={group.legend} checked={name === chosen} onChange={() => { choose(name); change(Object.fromEntries(group.fields.map(other => [other.name, undefined]))) }}/> {label}
    </label>)}</div>
    {field && <Labelled key={field.name} {...{ field, entry, before }} set={value => change({ [field.name]: value })}/>}
  </fieldset>
}

/** The fields of a form that belong together. `everything`: nothing is restricted here, on purpose. */
export const Fields = ({ group, entry, before, change, everything, setEverything }: Filled & { everything: boolean, setEverything: (everything: boolean) => void }) => {
  if (group.one) return <One {...{ group, entry, before, change }}/>
  const fields = group.fields.filter(field => isShown({ ...field, fields: [field] }, entry, before))
  if (fields.length === 0) return null
  const controls = !everything && fields.map(field => <Labelled key={field.name} {...{ field, entry, before }} set={value => change({ [field.name]: value })}/>)
  if (group.rare) return <details open={fields.some(field => isSet(field, before))}><summary>{group.legend}</summary>{controls}</details>
  return <fieldset>
    <legend>{group.legend}</legend>
    {group.all !== undefined && <label class="check"><input type="checkbox" checked={everything} onChange={event => {
      setEverything(event.currentTarget.checked)
      if (event.currentTarget.checked) change(Object.fromEntries(group.fields.map(({ name }) => [name, undefined])))
    }}/> {group.all}</label>}
    {controls}
  </fieldset>
}
