// A sample message or event, and what the sink that is being edited would send for it.
import { useEffect, useRef } from 'preact/hooks'
import { ApiError, request, routePath, UNREACHABLE_MESSAGE } from '../../api/client'
import { usePolling } from '../../api/polling'
import type { PostResponse } from '../../api/types'
import { parseObject } from '../../forms/draft'
import { type FormField, type FormValues, isEmpty } from '../../forms/model'
import { Field } from '../../forms/section'
import { type Property, PropertyList } from '../../ui/card'
import { Alert } from '../../ui/feedback'
import { capitalize } from '../../ui/format'

type Trial = PostResponse<'sinks/{name}/try'>

const DEBOUNCE_MS = 300
const RETRY_INTERVAL_MS = 2_000
/** Used until a new sink has a name. */
const FALLBACK_NAME = 'draft'

/** The settings that select and format data. No others are sent, because URLs and headers can contain secrets too. */
const TRIAL_SETTINGS = [
  'type',
  'messages',
  'topics',
  'types',
  'client_id_prefix',
  'subject_begins_with',
  'subject_ends_with',
  'condition',
  'for_each',
  'transform',
  'mode',
  'payload',
  'enrichments',
  'topic',
  'key',
  'table',
  'columns',
]

const EVENT_FIELD: FormField = { name: 'event', label: 'Sample event', kind: 'code', help: 'As on `$events/…`.' }
const PAYLOAD_FIELD: FormField = { name: 'payload', label: 'Sample payload', kind: 'code' }
const METADATA_FIELDS: FormField[] = [
  { name: 'topic', label: 'Sample topic', kind: 'text', placeholder: 'Derived from the first filter' },
  { name: 'client_id', label: 'Sample client ID', kind: 'text' },
  { name: 'username', label: 'Sample username', kind: 'text' },
  {
    name: 'qos',
    label: 'Sample QoS',
    kind: 'select',
    defaultValue: 0,
    options: [0, 1, 2].map((qos) => [qos, String(qos)]),
  },
  { name: 'retain', label: 'The sample is retained', kind: 'checkbox' },
  { name: 'properties', label: 'Sample properties', kind: 'map' },
]

export const DEFAULT_SAMPLE: FormValues = {
  payload: '{"celsius": 85}',
  client_id: 'pump-7',
  qos: 0,
  event: JSON.stringify(
    {
      event: 'client.disconnected',
      clientid: 'pump-7',
      reason: 'normal',
      disconnected_at: 1_798_546_975_688,
      node: '127.0.0.1:1883',
      username: '',
      peername: '127.0.0.1:60736',
      sockname: '127.0.0.1:1883',
      seq: 2,
      epoch: 1,
    },
    null,
    2,
  ),
}

const pickFilled = (values: FormValues, names: string[]) =>
  Object.fromEntries(Object.entries(values).filter(([name, value]) => names.includes(name) && !isEmpty(value)))

const hasExpressions = (sink: FormValues) =>
  'condition' in sink || 'for_each' in sink || 'transform' in sink || JSON.stringify(sink).includes('${{')

const takesMessages = (sink: FormValues) => 'messages' in sink || sink.type === 'bridge' || sink.type === 'kafka_source'

const toSampleBody = (sink: FormValues, { event: eventJson, ...message }: FormValues) => {
  if (takesMessages(sink)) return pickFilled(message, Object.keys(message))
  const event = parseObject(String(eventJson))
  if (event === undefined) throw new ApiError(0, 'The sample event must be a JSON object.')
  return { event }
}

const requestTrial = (name: string, body: FormValues, signal: AbortSignal) =>
  request<Trial>(routePath('sinks/{name}/try', { name }), { method: 'POST', body, signal })

const TrialOutput = ({ trial }: { trial: Trial }) => {
  const parts = {
    Topic: trial.topic,
    Key: trial.key,
    Payload: trial.payload,
    'Payload (Base64)': trial.payload_base64,
  }
  const columns = Object.entries(trial.columns ?? {}).map(([name, value]) => [`Column ${name}`, value] as const)
  const rows = [...Object.entries(parts).filter(([, value]) => typeof value === 'string'), ...columns]
  const properties = rows.map(
    ([label, value]): Property => [label, value === null ? 'NULL' : <pre key={label}>{value}</pre>],
  )
  return <PropertyList properties={properties} />
}

const TrialResult = ({ result }: { result: Trial | ApiError }) => {
  if (result instanceof ApiError) return <Alert tone="bad">{capitalize(result.message)}</Alert>
  if (!result.matched)
    return (
      <Alert tone={result.error ? 'warning' : 'neutral'}>
        <strong>The sample does not match.</strong> {capitalize(result.error ?? '')}
      </Alert>
    )
  if (result.error)
    return (
      <Alert tone="bad">
        <strong>The sample would become a dead letter.</strong> {capitalize(result.error)}
      </Alert>
    )
  return (
    <>
      <Alert tone="good">
        <strong>The sample matches.</strong> {result.items && `Items: ${result.items.length}.`}
      </Alert>
      {(result.items ?? [result]).map((trial, index) => (
        <TrialOutput key={index} trial={trial} />
      ))}
    </>
  )
}

const LiveTrial = ({ name, sink, sample }: { name: string; sink: FormValues; sample: FormValues }) => {
  const { data, error, refresh } = usePolling(
    JSON.stringify([name, sink, sample]),
    (signal) => requestTrial(name, { sink, sample: toSampleBody(sink, sample) }, signal),
    { debounceMs: DEBOUNCE_MS, intervalMs: Number.POSITIVE_INFINITY },
  )
  useEffect(() => {
    if (error?.message !== UNREACHABLE_MESSAGE) return
    const timer = setTimeout(refresh, RETRY_INTERVAL_MS)
    return () => clearTimeout(timer)
  }, [error])
  const result = error ?? data
  // The previous result stays until the next one arrives, so that the form does not jump with each keystroke.
  const shown = useRef(result)
  shown.current = result ?? shown.current
  return (
    <div class="stack trial-result" role="status" aria-label="Result" aria-busy={result === undefined}>
      {shown.current && <TrialResult result={shown.current} />}
    </div>
  )
}

interface SinkTrialProps {
  name: string
  definition: FormValues
  sample: FormValues
  onChange: (change: FormValues) => void
}

export const SinkTrial = ({ name, definition, sample, onChange }: SinkTrialProps) => {
  const sink = pickFilled(definition, TRIAL_SETTINGS)
  if (!hasExpressions(sink)) return null
  const renderField = (field: FormField) => <Field key={field.name} field={field} values={sample} onChange={onChange} />
  return (
    <>
      <LiveTrial name={name || FALLBACK_NAME} sink={sink} sample={sample} />
      {renderField(takesMessages(sink) ? PAYLOAD_FIELD : EVENT_FIELD)}
      {takesMessages(sink) && (
        <details>
          <summary>Sample topic, client and properties</summary>
          <div class="stack trial-metadata">{METADATA_FIELDS.map(renderField)}</div>
        </details>
      )}
    </>
  )
}
