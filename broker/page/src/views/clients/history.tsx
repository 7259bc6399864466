// The lifecycle events of one client.
import { Activity } from 'lucide-preact'
import { useApi } from '../../api/polling'
import { useCluster } from '../../shell/context'
import { Card } from '../../ui/card'
import { EmptyState } from '../../ui/feedback'
import { Pagination, usePagination } from '../../ui/table'
import { EventTable } from '../monitor/events'

const EVENTS_PER_PAGE = 20
const POLL_INTERVAL_MS = 60_000

const eventQuery = (clientId: string) => ({ clientid: clientId, newest_first: true, limit: EVENTS_PER_PAGE })

export const useRecentEvents = (clientId: string) =>
  useApi('events', eventQuery(clientId), { intervalMs: POLL_INTERVAL_MS, version: useCluster()?.seq })

export const ClientHistory = ({
  clientId,
  recent,
}: {
  clientId: string
  recent: ReturnType<typeof useRecentEvents>
}) => {
  const pagination = usePagination()
  const before = pagination.cursor
  const older = useApi(
    'events',
    { ...eventQuery(clientId), before },
    { enabled: before !== undefined, intervalMs: POLL_INTERVAL_MS },
  )
  const { data, error } = before === undefined ? recent : older
  return (
    <Card title="History" subtitle="newest first">
      <EventTable
        label="History"
        isOneClient
        events={data?.items}
        error={error}
        empty={
          <EmptyState icon={Activity} title="No events">
            None are stored for this client. New ones appear automatically.
          </EmptyState>
        }
      />
      <Pagination pagination={pagination} next={data?.next && data.items.at(-1)?.seq.toString()} />
    </Card>
  )
}
