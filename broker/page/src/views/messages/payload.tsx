// Shows a payload as an image, formatted JSON, text or hexadecimal bytes.
import type { ComponentChildren } from 'preact'
import { useState } from 'preact/hooks'
import type { Message } from '../../api/types'
import { SegmentedButtons } from '../../ui/controls'
import { formatNumber } from '../../ui/format'
import { Code } from '../../ui/text'

type EncodedPayload = Pick<Message, 'payload' | 'encoding' | 'size'>

const MAX_TEXT_LENGTH = 100_000
const MAX_HEX_BYTES = 16_384
const PREVIEW_LENGTH = 80
const PREVIEW_BYTES = 24
/** The number of arguments that can safely be passed to `String.fromCharCode`. */
const CHUNK_BYTES = 8_192

/** The image formats that every browser shows, each with a test for its first bytes. */
const IMAGE_SIGNATURES: [string, (start: string) => boolean][] = [
  ['image/png', (start) => start.startsWith('\x89PNG\r\n\x1a\n')],
  ['image/jpeg', (start) => start.startsWith('\xff\xd8\xff')],
  ['image/gif', (start) => /^GIF8[79]a/.test(start)],
  ['image/webp', (start) => start.startsWith('RIFF') && start.startsWith('WEBP', 8)],
]

/** Converts bytes to a string with one character per byte, as `btoa` takes it. */
export const toBinaryString = (bytes: Uint8Array) => {
  let text = ''
  for (let start = 0; start < bytes.length; start += CHUNK_BYTES)
    text += String.fromCharCode(...bytes.subarray(start, start + CHUNK_BYTES))
  return text
}

export const payloadBytes = ({ payload, encoding }: Message) =>
  encoding === 'base64' ? atob(payload) : toBinaryString(new TextEncoder().encode(payload))

export const toHex = (binary: string) =>
  Array.from(binary, (byte) => byte.charCodeAt(0).toString(16).padStart(2, '0')).join(' ')

/** Returns `undefined` unless the text is a JSON object or array. */
const formatJson = (text: string) => {
  try {
    return /^\s*[[{]/.test(text) ? JSON.stringify(JSON.parse(text), null, 2) : undefined
  } catch {
    return undefined
  }
}

/** Decodes the first bytes of a Base64 payload. Four characters encode three bytes. */
const firstBytes = ({ payload }: EncodedPayload) => atob(payload.slice(0, (PREVIEW_BYTES / 3) * 4))

const imageType = (message: EncodedPayload) => {
  if (message.encoding !== 'base64') return undefined
  const start = firstBytes(message)
  return IMAGE_SIGNATURES.find(([, matches]) => matches(start))?.[0]
}

const TextBlock = ({ text }: { text: string }) => (
  <>
    {/* biome-ignore lint/a11y/noNoninteractiveTabindex: a long payload scrolls, which must work by keyboard */}
    <pre tabIndex={0}>{text.slice(0, MAX_TEXT_LENGTH)}</pre>
    {text.length > MAX_TEXT_LENGTH && (
      <p class="muted">Showing the first {formatNumber(MAX_TEXT_LENGTH)} characters.</p>
    )}
  </>
)

/** Returns a renderer for each format that suits the payload, the best first. */
const payloadFormats = (message: Message) => {
  const formats = new Map<string, () => ComponentChildren>()
  const image = imageType(message)
  const json = message.encoding === 'plain' && formatJson(message.payload)
  if (image)
    formats.set('Image', () => (
      <img src={`data:${image};base64,${message.payload}`} alt={`Payload of ${message.topic}`} />
    ))
  if (json) formats.set('JSON', () => <TextBlock text={json} />)
  if (message.encoding === 'plain') formats.set('Text', () => <TextBlock text={message.payload} />)
  formats.set('Hex', () => (
    <>
      <TextBlock text={toHex(payloadBytes(message).slice(0, MAX_HEX_BYTES))} />
      {message.size > MAX_HEX_BYTES && <p class="muted">Showing the first {formatNumber(MAX_HEX_BYTES)} bytes.</p>}
    </>
  ))
  return formats
}

/** The selected format also applies to the next message, if it suits that one. */
export const Payload = ({ message }: { message: Message }) => {
  const [preferred, setPreferred] = useState('')
  if (message.size === 0) return <p class="muted">The payload is empty.</p>
  const formats = payloadFormats(message)
  const names = [...formats.keys()]
  const format = formats.has(preferred) ? preferred : names[0]
  return (
    <div class="payload">
      {names.length > 1 && (
        <SegmentedButtons
          label="Payload format"
          value={format}
          options={names.map((name) => [name, name])}
          onChange={setPreferred}
        />
      )}
      {formats.get(format)?.()}
    </div>
  )
}

/** Returns the start of a payload as one line. */
export const previewPayload = (message: EncodedPayload) => {
  const { payload, encoding, size } = message
  if (encoding === 'base64')
    return imageType(message) ?? toHex(firstBytes(message)) + (size > PREVIEW_BYTES ? ' …' : '')
  return payload.slice(0, PREVIEW_LENGTH).replaceAll(/\s+/g, ' ') + (payload.length > PREVIEW_LENGTH ? '…' : '')
}

/** Shows a short payload as it is, and any other as a preview that expands. */
export const ExpandablePayload = ({ message }: { message: Message }) => {
  const [isOpen, setOpen] = useState(false)
  if (message.encoding === 'plain' && message.payload.length <= PREVIEW_LENGTH && !message.payload.includes('\n'))
    return <Code text={message.payload} />
  return (
    <details open={isOpen} onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>
        <code>{previewPayload(message)}</code>
      </summary>
      {isOpen && <Payload message={message} />}
    </details>
  )
}
