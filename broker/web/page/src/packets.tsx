// A client's packets as they come and go, and as a file.
import { useEffect, useRef, useState } from 'preact/hooks'
import { Problem, query, segment, streamed } from './api'
import { number, Table, Time, Trouble } from './parts'

interface Packet {
  number: number, at?: number, node?: string, direction?: 'received' | 'sent', type?: string, dropped?: number, missing?: string, detail?: string,
  topic?: string, payload?: string, encoding?: string, size?: number, qos?: number, reason?: string, reasons?: string[], filters?: string[],
  subscriptions?: { filter: string, qos: number }[], clientid?: string, version?: string, [field: string]: unknown,
}

/** Packets that the page keeps; a file has no more. */
const KEPT = 20_000
const SHOWN = 200
/** Milliseconds between two looks at what has come: a busy client sends thousands of packets a second. */
const PAUSE = 250

const what = (packet: Packet) => {
  if (packet.dropped !== undefined) return `${number(packet.dropped)} packets are missing: they came faster than they could be shown`
  if (packet.missing !== undefined) return `Packets on ${packet.missing} are missing: ${packet.detail}`
  if (packet.topic !== undefined) return <><code>{packet.topic}</code>{packet.payload !== undefined && <>: {packet.encoding === 'base64' ? `${number(packet.size ?? 0)} bytes` : packet.payload.slice(0, 80)}</>}</>
  if (packet.subscriptions !== undefined) return packet.subscriptions.map(({ filter, qos }) => `${filter} at QoS ${qos}`).join(', ')
  if (packet.filters !== undefined) return packet.filters.join(', ')
  if (packet.version !== undefined) return `MQTT ${packet.version}`
  return packet.reasons?.join(', ') ?? packet.reason ?? ''
}

const HIDDEN = ['number', 'at', 'node', 'direction', 'type']

const All = ({ packet }: { packet: Packet }) => {
  const fields = Object.entries(packet).filter(([name]) => !HIDDEN.includes(name))
  if (packet.type === undefined || fields.length === 0) return <>{what(packet)}</>
  return <details><summary>{what(packet) || 'Fields'}</summary><pre>{fields.map(([name, value]) => `${name}: ${typeof value === 'string' ? value : JSON.stringify(value)}`).join('\n')}</pre></details>
}

const save = (id: string, packets: Packet[]) => {
  const text = packets.map(({ number: _, ...packet }) => `${JSON.stringify(packet)}\n`).join('')
  const link = document.createElement('a')
  link.href = URL.createObjectURL(new Blob([text], { type: 'application/x-ndjson' }))
  link.download = `packets of ${id.replace(/[^\w.-]+/g, '_') || 'a client'}.jsonl`
  link.click()
  // The browser has to have begun to read it.
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000)
}

export const Packets = ({ id }: { id: string }) => {
  const [minutes, setMinutes] = useState(5)
  const [until, setUntil] = useState<number>()
  const [packets, setPackets] = useState<Packet[]>()
  const [problem, setProblem] = useState<Problem>()
  const stop = useRef<AbortController | null>(null)
  useEffect(() => () => stop.current?.abort(), [id])
  const record = async () => {
    const { signal } = stop.current = new AbortController()
    let [fresh, count]: [Packet[], number] = [[], 0]
    const show = () => {
      const more = fresh
      if (more.length > 0) setPackets(packets => [...packets ?? [], ...more].slice(-KEPT))
      fresh = []
    }
    const timer = setInterval(show, PAUSE)
    setPackets([])
    setProblem(undefined)
    setUntil(Date.now() + minutes * 60_000)
    try {
      for await (const pieces of streamed(query(`sessions/${segment(id)}/packets`, { seconds: minutes * 60 }), signal)) {
        fresh.push(...pieces.map(({ data }) => ({ ...data as Packet, number: count++ })))
      }
    } catch (cause) {
      if (!signal.aborted) setProblem(cause instanceof Problem ? cause : new Problem(0, 'The recording was broken off.'))
    }
    clearInterval(timer)
    show()
    setUntil(undefined)
  }
  return <section>
    <h2>Packets</h2>
    <div class="filters">
      <label>For <select value={minutes} disabled={until !== undefined} onChange={event => setMinutes(Number(event.currentTarget.value))}>
        {[1, 5, 15, 60].map(minutes => <option key={minutes} value={minutes}>{minutes === 1 ? '1 minute' : `${minutes} minutes`}</option>)}
      </select></label>
      {until === undefined ? <button type="button" onClick={record}>Record</button> : <button type="button" onClick={() => stop.current?.abort()}>Stop</button>}
      {packets !== undefined && packets.length > 0 && <button type="button" onClick={() => save(id, packets)}>Save as a file</button>}
      <span class="quiet" role="status">{until !== undefined ? <>Recording until <Time at={until}/></> : packets === undefined ? 'Records the packets that the client sends and receives, across reconnects.' : 'The recording has ended.'}</span>
    </div>
    <Trouble problem={problem}/>
    {packets !== undefined && <Table name="Packets" items={packets.slice(-SHOWN).toReversed()} keyOf={packet => packet.number} empty={until === undefined ? 'No packets were recorded.' : 'None so far.'} columns={[
      { head: 'Time', cell: packet => <Time at={packet.at}/> },
      { head: 'Packet', cell: packet => packet.type === undefined ? '–' : <>{packet.direction === 'received' ? 'from client' : 'to client'} <strong>{packet.type}</strong></> },
      { head: 'Details', cell: packet => <All packet={packet}/> },
      { head: 'Node', desk: true, cell: packet => packet.node ?? '–' },
    ]}/>}
    {packets !== undefined && packets.length > SHOWN && <p class="quiet">These are the latest {SHOWN} of {number(packets.length)}{packets.length === KEPT && ' that are kept'}. The file has all of them.</p>}
  </section>
}
