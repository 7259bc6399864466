// The last topics on which a client has published, and what became of those messages.
import type { SessionDetails } from '../../api/types'
import { subscribersLink } from '../../shell/route'
import { Card } from '../../ui/card'
import { Alert, StatusBadge } from '../../ui/feedback'
import { formatCount } from '../../ui/format'
import { type Column, Table } from '../../ui/table'
import { Code, Time, Wrappable } from '../../ui/text'

type Publishes = Pick<SessionDetails, 'last_topics' | 'unmatched' | 'throttled_by'>

const COLUMNS: Column<Publishes['last_topics'][number]>[] = [
  {
    header: 'Topic',
    cell: ({ topic, similar_filter: filter }) => (
      <>
        <a class="identifier" href={subscribersLink(topic)} title="Show subscribers">
          <Wrappable text={topic} />
        </a>
        {filter && (
          <p>
            A typo? Somebody subscribes to <Code text={filter} />.
          </p>
        )}
      </>
    ),
  },
  { header: 'Outcome', cell: ({ outcome }) => <StatusBadge status={outcome} /> },
  { header: 'Published', desktopOnly: true, cell: ({ at }) => <Time at={at} /> },
]

export const PublishedTopics = ({ publishes }: { publishes: Publishes }) => {
  const { last_topics: topics, unmatched, throttled_by: limit } = publishes
  const subtitle = unmatched > 0 ? `No subscription matched ${formatCount(unmatched, 'message')}.` : undefined
  return (
    <>
      {limit && <Alert tone="warning">This client is throttled by {limit}.</Alert>}
      {(topics.length > 0 || unmatched > 0) && (
        <Card title="Last topics" subtitle={subtitle}>
          <Table label="Last topics" rows={topics} rowKey={({ topic }) => topic} columns={COLUMNS} empty={null} />
        </Card>
      )}
    </>
  )
}
