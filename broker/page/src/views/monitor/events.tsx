// Lifecycle events: their table, and the view that follows them as they happen.
import { Activity, Pause, Play } from 'lucide-preact'
import type { ComponentChildren } from 'preact'
import { useEffect, useState } from 'preact/hooks'
import { ApiError, get, sleep, UNREACHABLE_MESSAGE, withQuery } from '../../api/client'
import { RECONNECT_DELAY_MS, readEventStream } from '../../api/stream'
import type { LifecycleEvent } from '../../api/types'
import { useUrlFilters } from '../../shell/route'
import { useTenant } from '../../shell/tenant'
import { Card } from '../../ui/card'
import { FilterSelect, TextInput, toOptions } from '../../ui/controls'
import { Badge, EmptyState, type Tone } from '../../ui/feedback'
import { NO_VALUE } from '../../ui/format'
import { PageHeader } from '../../ui/navigation'
import { type Column, Table } from '../../ui/table'
import { ClientLink, Code, Time } from '../../ui/text'
import { Reason, useReasons } from './reasons'

const MAX_ROWS = 200
const DEBOUNCE_MS = 150
const FILTER_NAMES = ['clientid', 'event', 'reason'] as const
type EventFilters = Record<(typeof FILTER_NAMES)[number], string>

const EVENT_TONES: Record<string, Tone> = {
  'client.connected': 'good',
  'client.disconnected': 'warning',
  'client.online': 'good',
  'client.offline': 'bad',
  'client.subscribed': 'info',
  'client.unsubscribed': 'neutral',
  'client.updated': 'neutral',
  'client.deleted': 'neutral',
  'certificate.registered': 'neutral',
  'certificate.changed': 'neutral',
  'certificate.rejected': 'bad',
}

const eventDetails = (event: LifecycleEvent) => {
  if (event.reason) return <Reason reason={event.reason} detail={event.detail} />
  if (event.topic)
    return (
      <span>
        <Code text={event.topic} /> <span class="muted nowrap">QoS {event.qos}</span>
      </span>
    )
  return event.status ?? event.state
}

const SUBJECT_COLUMN: Column<LifecycleEvent> = {
  header: 'Client ID',
  cell: (event) =>
    typeof event.clientid === 'string' ? (
      <ClientLink clientId={event.clientid} />
    ) : (
      (event.name ?? event.sn ?? NO_VALUE)
    ),
}

const EVENT_COLUMNS: Column<LifecycleEvent>[] = [
  { header: 'Seq', desktopOnly: true, cell: (event) => <span class="muted">{event.seq}</span> },
  { header: 'Time', cell: (event) => <Time at={event.timestamp ?? event.disconnected_at} /> },
  {
    header: 'Event',
    cell: (event) => (
      <div class="inline">
        <Badge tone={EVENT_TONES[event.event]}>{event.event}</Badge> {eventDetails(event)}
      </div>
    ),
  },
  SUBJECT_COLUMN,
  { header: 'Node', desktopOnly: true, cell: (event) => event.node },
  { header: 'Client address', desktopOnly: true, cell: (event) => event.peername ?? event.peerhost ?? NO_VALUE },
]

interface EventTableProps {
  label: string
  events?: LifecycleEvent[]
  error?: Error
  empty: ComponentChildren
  isOneClient?: boolean
}

export const EventTable = ({ events, isOneClient, ...table }: EventTableProps) => (
  <Table
    {...table}
    rows={events}
    rowKey={(event) => event.seq}
    columns={EVENT_COLUMNS.filter((column) => !isOneClient || column !== SUBJECT_COLUMN)}
  />
)

/** Returns the newest matching events, newest first. After an interruption, the stream continues without a gap. */
const useLiveEvents = (filters: EventFilters, tenant: string) => {
  const [events, setEvents] = useState<LifecycleEvent[]>()
  const [error, setError] = useState<ApiError>()
  useEffect(() => {
    const controller = new AbortController()
    const { signal } = controller
    let lastSeq: number | undefined
    const follow = async () => {
      if (lastSeq === undefined) {
        const page = await get('events', { ...filters, tenant, newest_first: true, limit: MAX_ROWS }, signal)
        lastSeq = page.seq
        setEvents(page.items)
      }
      for await (const batch of readEventStream(withQuery('events', { ...filters, tenant, after: lastSeq }), signal)) {
        setError(undefined)
        const newest = batch
          .filter(({ type }) => type !== 'error')
          .map(({ data }) => data as LifecycleEvent)
          .reverse()
        if (newest.length === 0) continue
        lastSeq = newest[0].seq
        setEvents((older = []) => [...newest, ...older].slice(0, MAX_ROWS))
      }
    }
    const followWithRetries = async () => {
      await sleep(DEBOUNCE_MS, signal)
      while (!signal.aborted) {
        await follow().catch((cause) => {
          if (!signal.aborted) setError(cause instanceof ApiError ? cause : new ApiError(0, UNREACHABLE_MESSAGE))
        })
        await sleep(RECONNECT_DELAY_MS, signal)
      }
    }
    setEvents(undefined)
    void followWithRetries()
    return () => controller.abort()
  }, [filters, tenant])
  return { events, error }
}

export const EventsView = ({ parameters }: { parameters: URLSearchParams }) => {
  const reasons = useReasons()
  const [filters, setFilters] = useUrlFilters('#/events', FILTER_NAMES, parameters)
  const { events, error } = useLiveEvents(filters, useTenant())
  const [pausedEvents, setPausedEvents] = useState<LifecycleEvent[]>()
  const newCount = events?.filter((event) => event.seq > (pausedEvents?.[0]?.seq ?? 0)).length ?? 0
  const filterBy = (name: keyof EventFilters) => (value: string) => {
    setPausedEvents(undefined)
    setFilters({ [name]: value })
  }
  return (
    <>
      <PageHeader title="Events" description="Connects, disconnects and subscriptions on all nodes, as they happen.">
        <button type="button" onClick={() => setPausedEvents(pausedEvents ? undefined : (events ?? []))}>
          {pausedEvents ? <Play /> : <Pause />}
          {pausedEvents ? `Resume (${newCount}${newCount === MAX_ROWS ? '+' : ''} new)` : 'Pause'}
        </button>
      </PageHeader>
      <Card>
        <div class="toolbar">
          <TextInput
            label="Client ID"
            placeholder="Exact client ID"
            isWide
            value={filters.clientid}
            onChange={filterBy('clientid')}
          />
          <FilterSelect
            label="Event"
            options={toOptions(Object.keys(EVENT_TONES))}
            value={filters.event}
            onChange={filterBy('event')}
          />
          <FilterSelect
            label="Reason"
            options={toOptions(reasons.map(({ reason }) => reason))}
            value={filters.reason}
            onChange={filterBy('reason')}
          />
        </div>
        <EventTable
          label="Events"
          events={pausedEvents ?? events}
          error={error}
          empty={
            <EmptyState icon={Activity} title="No matching events yet">
              Connect a client or change the filters. New events appear automatically.
            </EmptyState>
          }
        />
      </Card>
    </>
  )
}
