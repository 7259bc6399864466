// A form to publish a message.
import { useEffect, useRef, useState } from 'preact/hooks'
import { ask, Problem } from './api'
import { bytes, Trouble, useChange } from './parts'
import { binary, hex, latin } from './payload'
import type { Message, Properties, UserProperty } from './topics'

type Kind = 'Text' | 'Hex' | 'File'
interface File { name: string, data: string }
interface Draft { topic: string, qos: number, retain: boolean, kind: Kind, text: string, hex: string, file?: File, properties: Properties }

const EMPTY: Draft = { topic: '', qos: 1, retain: false, kind: 'Text', text: '', hex: '', properties: {} }
/** Bytes that can well be changed by hand. */
const SHORT = 1024

export const draftOf = (message: Message & { retain?: boolean }): Draft => {
  const { topic, qos, payload, encoding, size } = message
  const draft = { ...EMPTY, topic, qos, retain: message.retain ?? true, properties: message.properties ?? {} }
  if (encoding === 'plain') return { ...draft, text: payload }
  if (size <= SHORT) return { ...draft, kind: 'Hex', hex: hex(binary(message)) }
  return { ...draft, kind: 'File', file: { name: `the message on ${topic}`, data: binary(message) } }
}

const fromHex = (text: string) => {
  const digits = text.replaceAll(/\s/g, '')
  if (!/^([0-9a-f]{2})*$/i.test(digits)) throw new Problem(0, 'These are no hexadecimal bytes: write two digits for each, such as 48 69.')
  return digits.replaceAll(/../g, byte => String.fromCharCode(parseInt(byte, 16)))
}

const content = ({ kind, text, hex, file }: Draft) => {
  if (kind === 'Text') return { payload: text, encoding: 'plain' }
  if (kind === 'File' && file === undefined) throw new Problem(0, 'Choose a file first.')
  return { payload: btoa(kind === 'Hex' ? fromHex(hex) : file!.data), encoding: 'base64' }
}

/** Without what is empty. */
const given = ({ user_properties, ...others }: Properties): Properties => ({
  ...Object.fromEntries(Object.entries(others).filter(([, value]) => value !== undefined && value !== '')),
  ...user_properties?.some(({ name }) => name !== '') && { user_properties: user_properties.filter(({ name }) => name !== '') },
})

const Content = ({ draft, set }: { draft: Draft, set: (change: Partial<Draft>) => void }) => {
  const read = async (files: FileList | null) => {
    const file = files?.[0]
    if (file !== undefined) set({ file: { name: file.name, data: latin(new Uint8Array(await file.arrayBuffer())) } })
  }
  return <>
    <label class="kind">Write it as <select value={draft.kind} onChange={event => set({ kind: event.currentTarget.value as Kind })}>
      <option>Text</option><option>Hex</option><option>File</option>
    </select></label>
    {draft.kind === 'File' ? <p><label>File <input type="file" onChange={event => void read(event.currentTarget.files)}/></label>
      {draft.file !== undefined && <span class="quiet">{draft.file.name}, {bytes(draft.file.data.length)}</span>}</p>
      : draft.kind === 'Hex' ? <label>Bytes <textarea rows={3} spellcheck={false} value={draft.hex} placeholder="48 69" onInput={event => set({ hex: event.currentTarget.value })}/></label>
      : <label>Message <textarea rows={3} spellcheck={false} value={draft.text} onInput={event => set({ text: event.currentTarget.value })}/></label>}
  </>
}

const UserProperties = ({ all, set }: { all: UserProperty[], set: (all: UserProperty[]) => void }) => <>
  {all.map((property, place) => <div class="filters" key={place}>
    <label>Name <input value={property.name} onInput={event => set(all.with(place, { ...property, name: event.currentTarget.value }))}/></label>
    <label>Value <input value={property.value} onInput={event => set(all.with(place, { ...property, value: event.currentTarget.value }))}/></label>
    <button type="button" aria-label={`Remove ${property.name || 'the property'}`} onClick={() => set(all.toSpliced(place, 1))}>×</button>
  </div>)}
  <button type="button" onClick={() => set([...all, { name: '', value: '' }])}>Add a user property</button>
</>

/** What MQTT 5 clients get besides the payload. */
const More = ({ properties, set }: { properties: Properties, set: (properties: Properties) => void }) => {
  const change = (part: Partial<Properties>) => set({ ...properties, ...part })
  const isText = properties.correlation_data_base64 === undefined
  const [open, setOpen] = useState(Object.keys(given(properties)).length > 0)
  return <details open={open} onToggle={event => setOpen(event.currentTarget.open)}>
    <summary>Properties of MQTT 5</summary>
    <div class="filters">
      <label>Content type <input value={properties.content_type ?? ''} placeholder="application/json" onInput={event => change({ content_type: event.currentTarget.value })}/></label>
      <label>Expires after seconds <input type="number" min={0} max={4294967295} value={properties.message_expiry_interval ?? ''}
        onInput={event => change({ message_expiry_interval: event.currentTarget.value === '' ? undefined : event.currentTarget.valueAsNumber })}/></label>
      <label>Response topic <input value={properties.response_topic ?? ''} onInput={event => change({ response_topic: event.currentTarget.value })}/></label>
      <label>Correlation data{!isText && ' (Base64)'} <input value={properties.correlation_data_base64 ?? properties.correlation_data ?? ''}
        onInput={event => change(isText ? { correlation_data: event.currentTarget.value } : { correlation_data_base64: event.currentTarget.value || undefined })}/></label>
      <label class="check"><input type="checkbox" checked={properties.payload_format_indicator === 1}
        onChange={event => change({ payload_format_indicator: event.currentTarget.checked ? 1 : undefined })}/> Mark as UTF-8 text</label>
    </div>
    <UserProperties all={properties.user_properties ?? []} set={user_properties => change({ user_properties })}/>
  </details>
}

/** `taken` is a message that was shown, to be published again. */
export const Publish = ({ taken, done }: { taken?: Draft, done: () => void }) => {
  const [draft, setDraft] = useState(taken ?? EMPTY)
  const [turn, setTurn] = useState(0)
  const [matched, setMatched] = useState<boolean>()
  const form = useRef<HTMLFormElement>(null)
  const { busy, problem, carryOut } = useChange(done)
  const set = (change: Partial<Draft>) => { setDraft(draft => ({ ...draft, ...change })); setMatched(undefined) }
  useEffect(() => {
    if (taken === undefined) return
    set(taken)
    setTurn(turn => turn + 1)
    form.current!.querySelector('input')!.focus()
  }, [taken])
  const publish = (event: SubmitEvent) => {
    event.preventDefault()
    setMatched(undefined)
    const { topic, qos, retain, properties } = draft
    void carryOut(async () => {
      const body = { topic, qos, retain, ...content(draft), properties: given(properties) }
      setMatched((await ask<{ matched: boolean }>('publish', { method: 'POST', body })).matched)
    })
  }
  return <section>
    <h2>Publish</h2>
    <form ref={form} onSubmit={publish} aria-label="Publish">
      <div class="filters">
        <label>Topic <input class="wide" required value={draft.topic} autocomplete="off" spellcheck={false} onInput={event => set({ topic: event.currentTarget.value })}/></label>
        <label>QoS <select value={draft.qos} onChange={event => set({ qos: Number(event.currentTarget.value) })}>
          <option>0</option><option>1</option><option>2</option>
        </select></label>
        <label class="check"><input type="checkbox" checked={draft.retain} onChange={event => set({ retain: event.currentTarget.checked })}/> Retain</label>
      </div>
      <Content draft={draft} set={set}/>
      <More key={turn} properties={draft.properties} set={properties => set({ properties })}/>
      <Trouble problem={problem}/>
      <p class="buttons"><button class="main" disabled={busy}>Publish</button>
        <span class="quiet" role="status">{matched === undefined ? '' : matched ? 'It was published.' : 'It was published, but nobody is subscribed to this topic.'}</span></p>
    </form>
  </section>
}
