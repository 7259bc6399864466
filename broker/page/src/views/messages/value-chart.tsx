// Plots the numbers in a topic's messages over time: the payload itself, or a field of its JSON.
import { useMemo, useState } from 'preact/hooks'
import type { StreamedMessage } from '../../api/types'
import { READING } from '../../charts/axis'
import { Chart } from '../../charts/chart'
import { Select } from '../../ui/controls'

const MAX_FIELDS = 50
const MAX_DEPTH = 5
const WHOLE_PAYLOAD = 'Value'

/** The numbers of a payload, by their path. */
type Readings = Map<string, number>

const readingsByMessage = new WeakMap<StreamedMessage, Readings>()

const collectNumbers = (value: unknown, path: string[], readings: Readings) => {
  if (readings.size >= MAX_FIELDS) return
  if (typeof value === 'number' && Number.isFinite(value)) readings.set(path.join('.') || WHOLE_PAYLOAD, value)
  if (typeof value !== 'object' || value === null || path.length >= MAX_DEPTH) return
  for (const [key, child] of Object.entries(value)) collectNumbers(child, [...path, key], readings)
}

const parsePayload = (payload: string): unknown => {
  try {
    return JSON.parse(payload)
  } catch {
    // JSON allows neither `+1` nor `.5`, and `parseFloat` would find a number in a date.
    return payload.trim() === '' ? undefined : Number(payload)
  }
}

/** Retained messages from before the subscription have no readings, because their time is unknown. */
const readingsOf = (message: StreamedMessage) => {
  let readings = readingsByMessage.get(message)
  if (readings === undefined) {
    readings = new Map()
    if (message.received_at && message.encoding === 'plain') collectNumbers(parsePayload(message.payload), [], readings)
    readingsByMessage.set(message, readings)
  }
  return readings
}

export const ValueChart = ({ messages }: { messages: StreamedMessage[] }) => {
  const [chosen, setChosen] = useState<string>()
  const fields = [...new Set(messages.flatMap((message) => [...readingsOf(message).keys()]))].slice(0, MAX_FIELDS)
  const field = fields.find((name) => name === chosen) ?? fields[0]
  // The store changes the array in place, so the last message stands for it.
  const series = useMemo(() => {
    const plotted = messages.filter((message) => readingsOf(message).has(field))
    const times = plotted.map((message) => message.received_at ?? 0)
    return [{ name: field, times, values: plotted.map((message) => readingsOf(message).get(field) ?? null) }]
  }, [messages.at(-1), field])
  const [{ times }] = series
  if (fields.length === 0 || new Set(times).size < 2) return null
  return (
    <>
      {fields.length > 1 && (
        <Select label="Plotted field" value={field} onChange={setChosen} options={fields.map((name) => [name, name])} />
      )}
      <Chart
        title="Values"
        unit={READING}
        series={series}
        window={{ since: times[0], until: times[times.length - 1] }}
      />
    </>
  )
}
