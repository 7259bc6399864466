// The dialog that publishes a message.
import { Plus, X } from 'lucide-preact'
import { useState } from 'preact/hooks'
import { ApiError, request } from '../../api/client'
import { useMutation } from '../../api/mutation'
import type { Message, MessageProperties, PostResponse } from '../../api/types'
import { Checkbox, QosSelect, SegmentedButtons, TextInput } from '../../ui/controls'
import { Dialog } from '../../ui/dialog'
import { Alert, ErrorAlert } from '../../ui/feedback'
import { formatBytes } from '../../ui/format'
import { payloadBytes, toBinaryString, toHex } from './payload'
import { Receipts, useReceipts } from './receipt'

/** Larger binary payloads are republished as a file, because nobody edits them by hand. */
const MAX_EDITABLE_BYTES = 1_024
const MAX_EXPIRY_SECONDS = 2 ** 32 - 1
const PAYLOAD_FORMATS = ['Text', 'Hex', 'File'] as const

export interface PublishDraft {
  topic: string
  qos: number
  retain: boolean
  format: (typeof PAYLOAD_FORMATS)[number]
  text: string
  hex: string
  file?: { name: string; binary: string }
  properties: MessageProperties
}

export const EMPTY_DRAFT: PublishDraft = {
  topic: '',
  qos: 1,
  retain: false,
  format: 'Text',
  text: '',
  hex: '',
  properties: {},
}

export const draftFromMessage = (message: Message): PublishDraft => {
  const { topic, qos, payload, encoding, size } = message
  const draft = {
    ...EMPTY_DRAFT,
    topic,
    qos,
    retain: 'retain' in message ? message.retain : true,
    properties: message.properties ?? {},
  }
  if (encoding === 'plain') return { ...draft, text: payload }
  if (size <= MAX_EDITABLE_BYTES) return { ...draft, format: 'Hex', hex: toHex(payloadBytes(message)) }
  return { ...draft, format: 'File', file: { name: `Payload of ${topic}`, binary: payloadBytes(message) } }
}

const parseHex = (text: string) => {
  const digits = text.replaceAll(/\s/g, '')
  if (!/^([0-9a-f]{2})*$/i.test(digits))
    throw new ApiError(0, 'Invalid hex. Write two digits for each byte, such as 48 69.')
  return digits.replaceAll(/../g, (byte) => String.fromCharCode(Number.parseInt(byte, 16)))
}

const encodePayload = ({ format, text, hex, file }: PublishDraft) => {
  if (format === 'Text') return { payload: text, encoding: 'plain' }
  if (format === 'Hex') return { payload: btoa(parseHex(hex)), encoding: 'base64' }
  if (file === undefined) throw new ApiError(0, 'Choose a file first.')
  return { payload: btoa(file.binary), encoding: 'base64' }
}

const withoutEmptyProperties = ({ user_properties, ...others }: MessageProperties): MessageProperties => {
  const named = user_properties?.filter(({ name }) => name !== '') ?? []
  const filled = Object.entries(others).filter(([, value]) => value !== undefined && value !== '')
  return { ...Object.fromEntries(filled), ...(named.length > 0 && { user_properties: named }) }
}

const PayloadInput = ({ draft, update }: { draft: PublishDraft; update: (change: Partial<PublishDraft>) => void }) => {
  const readFile = async (file?: File) => {
    if (file) update({ file: { name: file.name, binary: toBinaryString(new Uint8Array(await file.arrayBuffer())) } })
  }
  const field = draft.format === 'Hex' ? 'hex' : 'text'
  return (
    <div class="payload">
      <SegmentedButtons
        label="Input format"
        value={draft.format}
        options={PAYLOAD_FORMATS.map((format) => [format, format])}
        onChange={(format) => update({ format })}
      />
      {draft.format === 'File' ? (
        <label>
          Payload
          <input type="file" onChange={(event) => readFile(event.currentTarget.files?.[0])} />
          {draft.file && (
            <small>
              {draft.file.name}, {formatBytes(draft.file.binary.length)}
            </small>
          )}
        </label>
      ) : (
        <label>
          Payload
          <textarea
            rows={5}
            spellcheck={false}
            placeholder={field === 'hex' ? '48 69' : ''}
            value={draft[field]}
            onInput={(event) => update({ [field]: event.currentTarget.value })}
          />
        </label>
      )}
    </div>
  )
}

const PropertyInputs = ({
  properties,
  onChange,
}: {
  properties: MessageProperties
  onChange: (properties: MessageProperties) => void
}) => {
  const [isOpen, setOpen] = useState(Object.keys(withoutEmptyProperties(properties)).length > 0)
  const update = (change: MessageProperties) => onChange({ ...properties, ...change })
  const userProperties = properties.user_properties ?? []
  const isBinaryCorrelation = typeof properties.correlation_data_base64 === 'string'
  const renderUserProperty = (property: (typeof userProperties)[number], index: number) => (
    <div class="field-row" key={index}>
      <TextInput
        label="Name"
        value={property.name}
        onChange={(name) => update({ user_properties: userProperties.with(index, { ...property, name }) })}
      />
      <TextInput
        label="Value"
        value={property.value}
        onChange={(value) => update({ user_properties: userProperties.with(index, { ...property, value }) })}
      />
      <button
        type="button"
        class="icon-button"
        aria-label={`Remove user property ${index + 1}`}
        onClick={() => update({ user_properties: userProperties.toSpliced(index, 1) })}
      >
        <X />
      </button>
    </div>
  )
  return (
    <details class="form-section" open={isOpen} onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>MQTT 5 properties</summary>
      <div class="stack">
        <TextInput
          label="Content type"
          placeholder="application/json"
          value={properties.content_type ?? ''}
          onChange={(content_type) => update({ content_type })}
        />
        <TextInput
          label="Response topic"
          value={properties.response_topic ?? ''}
          onChange={(response_topic) => update({ response_topic })}
        />
        <TextInput
          label={isBinaryCorrelation ? 'Correlation data (Base64)' : 'Correlation data'}
          value={properties.correlation_data_base64 ?? properties.correlation_data ?? ''}
          onChange={(data) =>
            update(isBinaryCorrelation ? { correlation_data_base64: data || undefined } : { correlation_data: data })
          }
        />
        <label>
          Message expiry in seconds
          <input
            type="number"
            min={0}
            max={MAX_EXPIRY_SECONDS}
            value={properties.message_expiry_interval ?? ''}
            onInput={({ currentTarget }) =>
              update({ message_expiry_interval: currentTarget.value === '' ? undefined : currentTarget.valueAsNumber })
            }
          />
        </label>
        <Checkbox
          label="Mark as UTF-8 text"
          value={properties.payload_format_indicator === 1}
          onChange={(isText) => update({ payload_format_indicator: isText ? 1 : undefined })}
        />
        {userProperties.map(renderUserProperty)}
        <button
          type="button"
          class="small"
          onClick={() => update({ user_properties: [...userProperties, { name: '', value: '' }] })}
        >
          <Plus />
          Add user property
        </button>
      </div>
    </details>
  )
}

interface PublishDialogProps {
  draft: PublishDraft
  onChange: (draft: PublishDraft) => void
  onPublished?: () => void
  onClose: () => void
}

export const PublishDialog = ({ draft, onChange, onPublished, onClose }: PublishDialogProps) => {
  const [result, setResult] = useState<PostResponse<'publish'>>()
  const { isBusy, error, run } = useMutation(onPublished)
  const { receipts, start: followReceipts, stop: stopReceipts } = useReceipts()
  const update = (change: Partial<PublishDraft>) => {
    onChange({ ...draft, ...change })
    setResult(undefined)
    stopReceipts()
  }
  const publish = async () => {
    const { topic, qos, retain } = draft
    const payload = encodePayload(draft)
    const properties = await followReceipts(topic, qos, withoutEmptyProperties(draft.properties))
    const body = { topic, qos, retain, ...payload, properties }
    setResult(await request<PostResponse<'publish'>>('publish', { method: 'POST', body }))
  }
  const submit = (event: SubmitEvent) => {
    event.preventDefault()
    setResult(undefined)
    void run(publish)
  }
  return (
    <Dialog title="Publish message" isWide onClose={onClose}>
      <form onSubmit={submit}>
        <div class="form-body">
          <div class="field-row">
            <TextInput label="Topic" isWide required value={draft.topic} onChange={(topic) => update({ topic })} />
            <QosSelect value={draft.qos} onChange={(qos) => update({ qos })} />
            <Checkbox label="Retain" value={draft.retain} onChange={(retain) => update({ retain })} />
          </div>
          <PayloadInput draft={draft} update={update} />
          <PropertyInputs properties={draft.properties} onChange={(properties) => update({ properties })} />
        </div>
        <div class="form-footer">
          <ErrorAlert error={error} />
          {result && (
            <Alert tone={result.matched ? 'good' : 'info'} role="status">
              {result.matched ? 'Published.' : 'Published, but no client subscribes to this topic.'}
            </Alert>
          )}
          {result && receipts && <Receipts receipts={receipts} />}
          <button type="button" onClick={onClose}>
            Close
          </button>
          <button type="submit" class="primary" disabled={isBusy}>
            Publish
          </button>
        </div>
      </form>
    </Dialog>
  )
}
