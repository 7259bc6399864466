// Records the packets of a client, and saves them as a file.
import { CircleDot, Download, Square } from 'lucide-preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import { ApiError, routePath } from '../../api/client'
import { readEventStream } from '../../api/stream'
import type { RecordedPacket } from '../../api/types'
import { Card } from '../../ui/card'
import { Select, type SelectOption } from '../../ui/controls'
import { EmptyState, ErrorAlert } from '../../ui/feedback'
import { formatCount, formatNumber, NO_VALUE } from '../../ui/format'
import { type Column, Table } from '../../ui/table'
import { Code, NodeLink, Time } from '../../ui/text'
import { formatValue } from '../cluster/node-log'

/** The number of packets that the page keeps, and therefore saves. */
const MAX_PACKETS = 20_000
const MAX_ROWS = 200
const PAYLOAD_PREVIEW_LENGTH = 80
/** A busy client sends thousands of packets per second, so they are rendered in batches. */
const RENDER_INTERVAL_MS = 250
/** The browser must have started a download before its URL is revoked. */
const DOWNLOAD_URL_TTL_MS = 60_000
const DURATION_OPTIONS: SelectOption[] = [
  ['60', '1 minute'],
  ['300', '5 minutes'],
  ['900', '15 minutes'],
  ['3600', '1 hour'],
]
const FIELDS_WITH_COLUMN = ['at', 'node', 'direction', 'type']

/** The fields that depend on the packet's type, and those of the notices about gaps. The schema leaves them open. */
type Packet = Partial<RecordedPacket> & Record<string, unknown>

interface PacketRow {
  index: number
  packet: Packet
}

const summarize = (packet: Packet) => {
  const { dropped, missing, topic, payload, subscriptions } = packet
  if (typeof dropped === 'number')
    return `${formatCount(dropped, 'packet')} skipped, because the browser did not keep up`
  if (missing) return `Packets on ${missing} are missing: ${packet.detail}`
  if (typeof topic === 'string') {
    const preview =
      packet.encoding === 'base64'
        ? formatCount(Number(packet.size), 'byte')
        : String(payload ?? '').slice(0, PAYLOAD_PREVIEW_LENGTH)
    return (
      <>
        <Code text={topic} /> {preview}
      </>
    )
  }
  if (Array.isArray(subscriptions)) return subscriptions.map(({ filter, qos }) => `${filter} (QoS ${qos})`).join(', ')
  if (packet.version) return `MQTT ${packet.version}`
  return formatValue(packet.filters ?? packet.reasons ?? packet.reason ?? '')
}

const PacketDetails = ({ packet }: { packet: Packet }) => {
  const fields = Object.entries(packet).filter(([name]) => !FIELDS_WITH_COLUMN.includes(name))
  if (!packet.type || fields.length === 0) return <>{summarize(packet)}</>
  return (
    <details>
      <summary>{summarize(packet) || 'Fields'}</summary>
      <pre>{fields.map(([name, value]) => `${name}: ${formatValue(value)}`).join('\n')}</pre>
    </details>
  )
}

const COLUMNS: Column<PacketRow>[] = [
  { header: 'Time', cell: ({ packet }) => <Time at={packet.at} /> },
  {
    header: 'Packet',
    cell: ({ packet }) =>
      packet.type ? (
        <>
          <strong class="nowrap">{packet.type}</strong>{' '}
          <span class="muted nowrap">{packet.direction === 'received' ? 'from client' : 'to client'}</span>
        </>
      ) : (
        NO_VALUE
      ),
  },
  { header: 'Details', cell: ({ packet }) => <PacketDetails packet={packet} /> },
  { header: 'Node', desktopOnly: true, cell: ({ packet }) => <NodeLink name={packet.node} /> },
]

const download = (clientId: string, rows: PacketRow[]) => {
  const lines = rows.map(({ packet }) => `${JSON.stringify(packet)}\n`)
  const link = document.createElement('a')
  link.href = URL.createObjectURL(new Blob(lines, { type: 'application/x-ndjson' }))
  link.download = `packets-${clientId.replace(/[^\w.-]+/g, '_')}.jsonl`
  link.click()
  setTimeout(() => URL.revokeObjectURL(link.href), DOWNLOAD_URL_TTL_MS)
}

const useRecording = (clientId: string) => {
  const [rows, setRows] = useState<PacketRow[]>()
  const [endsAt, setEndsAt] = useState<number>()
  const [error, setError] = useState<ApiError>()
  const controller = useRef<AbortController | undefined>(undefined)
  const stop = () => controller.current?.abort()
  useEffect(() => stop, [])
  const start = async (seconds: number) => {
    controller.current = new AbortController()
    const { signal } = controller.current
    const pending: PacketRow[] = []
    let index = 0
    const flush = () => {
      const batch = pending.splice(0)
      if (batch.length > 0) setRows((earlier = []) => [...earlier, ...batch].slice(-MAX_PACKETS))
    }
    const timer = setInterval(flush, RENDER_INTERVAL_MS)
    setRows([])
    setError(undefined)
    setEndsAt(Date.now() + seconds * 1000)
    try {
      for await (const batch of readEventStream(
        routePath('sessions/{clientid}/packets', { clientid: clientId, seconds }),
        signal,
      )) {
        for (const { data } of batch) pending.push({ index: index++, packet: data as Packet })
      }
    } catch (cause) {
      if (!signal.aborted)
        setError(cause instanceof ApiError ? cause : new ApiError(0, 'The recording was interrupted.'))
    }
    clearInterval(timer)
    flush()
    setEndsAt(undefined)
  }
  return { rows, endsAt, error, start, stop }
}

export const PacketRecorder = ({ clientId }: { clientId: string }) => {
  const [seconds, setSeconds] = useState('300')
  const { rows, endsAt, error, start, stop } = useRecording(clientId)
  const idleStatus = rows
    ? 'The recording has ended.'
    : 'Record what this client sends and receives, across reconnects.'
  const controls = (
    <>
      <Select
        label="Duration"
        options={DURATION_OPTIONS}
        value={seconds}
        disabled={endsAt !== undefined}
        onChange={setSeconds}
      />
      <button type="button" onClick={() => (endsAt ? stop() : start(Number(seconds)))}>
        {endsAt ? <Square /> : <CircleDot />}
        {endsAt ? 'Stop' : 'Record'}
      </button>
      {!!rows?.length && (
        <button type="button" onClick={() => download(clientId, rows)}>
          <Download />
          Download
        </button>
      )}
    </>
  )
  return (
    <Card
      title="Packets"
      class="log"
      subtitle={
        <span role="status">
          {endsAt ? (
            <>
              Recording until <Time at={endsAt} />
            </>
          ) : (
            idleStatus
          )}
        </span>
      }
      actions={controls}
    >
      <ErrorAlert error={error} />
      {rows && (
        <Table
          label="Packets"
          rows={rows.slice(-MAX_ROWS).reverse()}
          rowKey={(row) => row.index}
          columns={COLUMNS}
          empty={<EmptyState icon={CircleDot} title={endsAt ? 'Waiting for packets' : 'No packets were recorded'} />}
        />
      )}
      {rows && rows.length > MAX_ROWS && (
        <p class="card-footer muted">
          Showing the latest {MAX_ROWS}. The download has the latest {formatNumber(rows.length)}.
        </p>
      )}
    </Card>
  )
}
