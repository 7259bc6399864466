// What is in a message: as text, laid out JSON, hexadecimal digits or an image.
import { useState } from 'preact/hooks'
import { bytes, number } from './parts'
import type { Message } from './topics'

/** Characters of a payload that are shown at once. */
const MOST_SHOWN = 100_000
const MOST_BYTES = 16_384

/** Formats that every browser shows, by their first bytes; anything may stand for a dot. */
const IMAGES: [string, RegExp][] = [
  ['image/png', /^\x89PNG\r\n\x1a\n/], ['image/jpeg', /^\xff\xd8\xff/], ['image/gif', /^GIF8[79]a/], ['image/webp', /^RIFF[^]{4}WEBP/],
]

/** The payload as bytes, each as one character. */
export const binary = ({ payload, encoding }: Pick<Message, 'payload' | 'encoding'>) =>
  encoding === 'base64' ? atob(payload) : latin(new TextEncoder().encode(payload))

const PART = 8192
export const latin = (data: Uint8Array) => {
  let text = ''
  for (let from = 0; from < data.length; from += PART) text += String.fromCharCode(...data.subarray(from, from + PART))
  return text
}

export const hex = (data: string, most = MOST_BYTES) => Array.from(data.slice(0, most), byte => byte.charCodeAt(0).toString(16).padStart(2, '0')).join(' ')

/** `undefined` if it is no object and no list. */
const laidOut = (text: string) => {
  if (!/^\s*[[{]/.test(text)) return undefined
  try {
    return JSON.stringify(JSON.parse(text), null, 2)
  } catch {
    return undefined
  }
}

const imageOf = (message: Message) => {
  if (message.encoding !== 'base64') return undefined
  const start = atob(message.payload.slice(0, 16))
  return IMAGES.find(([, first]) => first.test(start))?.[0]
}

/** The forms in which it can be shown, the best first. */
const forms = (message: Message) => {
  const image = imageOf(message)
  const json = message.encoding === 'plain' ? laidOut(message.payload) : undefined
  return {
    ...image !== undefined && { Image: () => <img src={`data:${image};base64,${message.payload}`} alt={`Image on ${message.topic}`}/> },
    ...json !== undefined && { JSON: () => <Long text={json}/> },
    ...message.encoding === 'plain' && { Text: () => <Long text={message.payload}/> },
    Hex: () => <Long text={hex(binary(message))} left={message.size > MOST_BYTES ? `The first ${number(MOST_BYTES)} bytes are shown.` : ''}/>,
  }
}

const Long = ({ text, left = '' }: { text: string, left?: string }) => <>
  <pre tabIndex={0}>{text.slice(0, MOST_SHOWN)}</pre>
  {text.length > MOST_SHOWN ? <p class="quiet">The first {number(MOST_SHOWN)} characters are shown.</p> : left !== '' && <p class="quiet">{left}</p>}
</>

/** The form that somebody has chosen stays for the next message, where that has it. */
export const Payload = ({ message, truncated }: { message: Message, truncated?: boolean }) => {
  const [chosen, choose] = useState<string>()
  const all: Record<string, () => preact.JSX.Element> = forms(message)
  const form = chosen !== undefined && chosen in all ? chosen : Object.keys(all)[0]
  return <div class="payload">
    {Object.keys(all).length > 1 && <p class="buttons" role="group" aria-label="Show as">
      {Object.keys(all).map(name => <button key={name} type="button" aria-pressed={name === form} onClick={() => choose(name)}>{name}</button>)}
    </p>}
    {message.size === 0 ? <p class="quiet">It is empty.</p> : all[form]()}
    {truncated && <p class="quiet">Only the beginning was sent here: the message has {bytes(message.size)}.</p>}
  </div>
}

/** Characters of a message in one line. */
const SHORT = 80

export const short = (message: Message) => {
  const { payload, encoding, size } = message
  if (encoding === 'base64') return imageOf(message) ?? hex(atob(payload.slice(0, 32))) + (size > 24 ? ' …' : '')
  return payload.slice(0, SHORT).replaceAll(/\s+/g, ' ') + (payload.length > SHORT ? '…' : '')
}

/** In one line where it fits, and else to be opened. */
export const Folded = ({ message }: { message: Message }) => {
  const [open, setOpen] = useState(false)
  if (message.encoding === 'plain' && message.payload.length <= SHORT && !message.payload.includes('\n')) return <code>{message.payload}</code>
  return <details open={open} onToggle={event => setOpen(event.currentTarget.open)}>
    <summary><code>{short(message)}</code></summary>
    {open && <Payload message={message}/>}
  </details>
}

/** Browsers have a clipboard only for pages that come by HTTPS, or from this machine. */
const copy = async (text: string) => {
  if (navigator.clipboard !== undefined) return navigator.clipboard.writeText(text)
  const area = document.createElement('textarea')
  area.value = text
  document.body.append(area)
  area.select()
  document.execCommand('copy')
  area.remove()
}

const SAID = 2000

export const Copy = ({ label, text }: { label: string, text: () => string }) => {
  const [said, say] = useState('')
  const act = async () => {
    say(await copy(text()).then(() => 'Copied', () => 'The browser does not allow it'))
    setTimeout(() => say(''), SAID)
  }
  return <><button type="button" onClick={() => void act()}>{label}</button><span class="quiet" role="status">{said}</span></>
}
