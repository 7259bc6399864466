// All sinks, bridges and sources, with those in trouble first.
import { Cable } from 'lucide-preact'
import { useApi } from '../../api/polling'
import type { Sink } from '../../api/types'
import { useHasRole } from '../../shell/context'
import { sinkLink } from '../../shell/route'
import { Card } from '../../ui/card'
import { EmptyState, ReadOnlyNotice, StatusBadge } from '../../ui/feedback'
import { formatNumber } from '../../ui/format'
import { PageHeader } from '../../ui/navigation'
import { type Column, Pagination, Table, usePagination } from '../../ui/table'
import { Wrappable } from '../../ui/text'
import { EditSinkButton, NewSinkButton } from './editor'
import { SINK_KINDS } from './kinds'
import { deliveredCount, PauseButton, queuedCount, SINK_POLL_INTERVAL_MS, SINK_STATUSES, sinkStatus } from './status'

const SINKS_PER_PAGE = 1_000

const bySeverity = (first: Sink, second: Sink) =>
  SINK_STATUSES.indexOf(sinkStatus(first)) - SINK_STATUSES.indexOf(sinkStatus(second)) ||
  second.lag_seconds - first.lag_seconds

const SinkName = ({ sink }: { sink: Sink }) => {
  const { icon: Icon, title } = SINK_KINDS[sink.type]
  return (
    <div class="with-icon">
      <span class="icon-tile accent desktop-only">
        <Icon />
      </span>
      <div>
        <a class="identifier" href={sinkLink(sink.name)}>
          {sink.name}
        </a>
        <small>
          <Wrappable text={[title, sink.url ?? sink.topic].filter(Boolean).join(' · ')} />
        </small>
      </div>
    </div>
  )
}

const COLUMNS: Column<Sink>[] = [
  { header: 'Name', cell: (sink) => <SinkName sink={sink} /> },
  {
    header: 'Status',
    cell: (sink) => (
      <>
        <StatusBadge status={sinkStatus(sink)} />
        {sink.last_error && <small class="last-error">{sink.last_error}</small>}
      </>
    ),
  },
  {
    header: 'Delivered',
    alignRight: true,
    desktopOnly: true,
    cell: (sink) => (
      <>
        {formatNumber(deliveredCount(sink))}
        {sink.matches && <small class="nowrap">{formatNumber(sink.matches.matched)} matched</small>}
      </>
    ),
  },
  { header: 'Queued', alignRight: true, cell: (sink) => formatNumber(queuedCount(sink)) },
  { header: 'Dead letters', alignRight: true, desktopOnly: true, cell: (sink) => formatNumber(sink.dead_letters) },
]

export const SinkListView = () => {
  const pagination = usePagination()
  const { data, error, refresh } = useApi(
    'sinks',
    { limit: SINKS_PER_PAGE, cursor: pagination.cursor },
    { intervalMs: SINK_POLL_INTERVAL_MS },
  )
  const actionColumn: Column<Sink> = {
    header: 'Actions',
    alignRight: true,
    desktopOnly: true,
    cell: (sink) => (
      <div class="row-actions">
        <EditSinkButton sink={sink} onSaved={refresh} />
        <PauseButton sink={sink} onDone={refresh} />
      </div>
    ),
  }
  const columns = useHasRole('operator') ? [...COLUMNS, actionColumn] : COLUMNS
  return (
    <>
      <PageHeader
        title="Rules and sinks"
        description="Filter, reshape and republish messages, forward them to other systems, or bridge to another broker."
      >
        <NewSinkButton onSaved={refresh} />
      </PageHeader>
      <ReadOnlyNotice requires="admin" />
      <Card>
        <Table
          label="Sinks"
          rows={data?.items.toSorted(bySeverity)}
          rowKey={(sink) => sink.name}
          error={error}
          columns={columns}
          empty={
            <EmptyState icon={Cable} title="No rules or sinks yet">
              Add one to republish messages, or to forward data to a webhook, Kafka, PostgreSQL or another MQTT broker.
            </EmptyState>
          }
        />
        <Pagination pagination={pagination} next={data?.next} />
      </Card>
    </>
  )
}
