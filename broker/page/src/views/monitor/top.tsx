// The clients and topics with the most traffic, backlog, drops or takeovers: as views, and as cards of the overview.
import { ChartBarDecreasing } from 'lucide-preact'
import type { ComponentChildren } from 'preact'
import { useState } from 'preact/hooks'
import { withQuery } from '../../api/client'
import { useApi } from '../../api/polling'
import { SPANS, spanFromUrl } from '../../charts/activity'
import { subscribersLink } from '../../shell/route'
import { Card } from '../../ui/card'
import { SegmentedButtons } from '../../ui/controls'
import { EmptyState, MissingNodesAlert } from '../../ui/feedback'
import { formatBytes, formatNumber, formatPercent } from '../../ui/format'
import { PageHeader, SegmentedLinks, Tabs } from '../../ui/navigation'
import { type Column, Table } from '../../ui/table'
import { ClientLink, NodeLink, Wrappable } from '../../ui/text'

const CARD_ROWS = 5
const VIEW_ROWS = 50
const POLL_INTERVAL_MS = 3_000

interface Ranking {
  /** The value of the API's parameter `by`. */
  by: string
  title: string
  description: string
  emptyTitle: string
  format?: (value: number) => string
  /** Whether any value above zero is a problem. */
  isFault?: boolean
}

const NO_MESSAGES = 'No messages'

const CLIENT_RANKINGS: Ranking[] = [
  {
    by: 'messages_in',
    title: 'Messages in',
    description: 'Messages that each client published.',
    emptyTitle: NO_MESSAGES,
  },
  {
    by: 'messages_out',
    title: 'Messages out',
    description: 'Messages delivered to each client.',
    emptyTitle: NO_MESSAGES,
  },
  {
    by: 'bytes_in',
    title: 'Bytes in',
    description: 'Bytes received from each client.',
    emptyTitle: NO_MESSAGES,
    format: formatBytes,
  },
  {
    by: 'bytes_out',
    title: 'Bytes out',
    description: 'Bytes sent to each client.',
    emptyTitle: NO_MESSAGES,
    format: formatBytes,
  },
  {
    by: 'queued',
    title: 'Queued',
    description: 'Messages that are waiting for each client now.',
    emptyTitle: 'No messages are queued',
  },
  {
    by: 'dropped',
    title: 'Dropped',
    description: 'Messages lost. Open a client to see the cause.',
    emptyTitle: 'No drops',
    isFault: true,
  },
  {
    by: 'takeovers',
    title: 'Takeovers',
    description: 'Connections replaced. Many takeovers mean that two devices share a client ID.',
    emptyTitle: 'No takeovers',
    isFault: true,
  },
  {
    by: 'unmatched',
    title: 'Unmatched',
    description: 'Published messages that no subscription matched. Open a client to see its topics.',
    emptyTitle: 'No unmatched messages',
    isFault: true,
  },
]
const CARD_CLIENT_RANKINGS = CLIENT_RANKINGS.filter(({ by }) =>
  ['messages_in', 'queued', 'dropped', 'takeovers'].includes(by),
)

const TOPIC_RANKINGS: Ranking[] = [
  {
    by: 'messages',
    title: 'Messages',
    description: 'Messages published to each topic. Open a topic to see its subscribers.',
    emptyTitle: NO_MESSAGES,
  },
  {
    by: 'bytes',
    title: 'Bytes',
    description: 'Bytes published to each topic. Open a topic to see its subscribers.',
    emptyTitle: NO_MESSAGES,
    format: formatBytes,
  },
]

const ARCHIVE_NOTE = 'Only the top ten of each period are kept, so smaller senders have counts that are too low.'

const findRanking = (rankings: Ranking[], by: string | null) =>
  rankings.find((ranking) => ranking.by === by) ?? rankings[0]

/** Returns the time range in the URL. Without one, rankings cover the last minute. */
const chosenSpan = (parameters: URLSearchParams) => SPANS.find(({ name }) => name === parameters.get('span'))?.name

const describePeriod = (by: string, span?: string) => (by === 'queued' ? 'now' : `last ${span ?? 'minute'}`)

const ShareBar = ({ value, total, isFault }: { value: number; total: number; isFault?: boolean }) => {
  const percent = Math.min(100, (100 * value) / Math.max(1, total))
  return (
    <span class={isFault ? 'share bad' : 'share'}>
      <span class="share-track">
        <span style={{ width: `${percent}%` }} />
      </span>
      <span>{formatPercent(percent)}</span>
    </span>
  )
}

const valueColumns = (ranking: Ranking, total = 0): Column<{ value: number }>[] => [
  { header: ranking.title, alignRight: true, cell: ({ value }) => (ranking.format ?? formatNumber)(value) },
  {
    header: 'Share',
    alignRight: true,
    cell: ({ value }) => <ShareBar value={value} total={total} isFault={ranking.isFault} />,
  },
]

const NoRanking = ({ ranking }: { ranking: Ranking }) => (
  <EmptyState icon={ChartBarDecreasing} title={ranking.emptyTitle}>
    This list updates automatically.
  </EmptyState>
)

interface RankingTableProps {
  ranking: Ranking
  span?: string
  isCompact?: boolean
}

const TopClientsTable = ({ ranking, span, isCompact }: RankingTableProps) => {
  const { data, error } = useApi(
    'top/clients',
    { by: ranking.by, span, limit: isCompact ? CARD_ROWS : VIEW_ROWS },
    { intervalMs: POLL_INTERVAL_MS },
  )
  return (
    <>
      {!isCompact && <MissingNodesAlert nodes={data?.missing_nodes} />}
      <Table
        label="Top clients"
        rows={data?.items}
        rowKey={(row) => row.clientid}
        error={error}
        empty={<NoRanking ranking={ranking} />}
        columns={[
          { header: 'Client ID', cell: (row) => <ClientLink clientId={row.clientid} /> },
          ...(isCompact
            ? []
            : [
                {
                  header: 'Node',
                  desktopOnly: true,
                  cell: (row: { node?: string | null }) => <NodeLink name={row.node} />,
                },
              ]),
          ...valueColumns(ranking, data?.total),
        ]}
      />
    </>
  )
}

const TopTopicsTable = ({ ranking, span, isCompact }: RankingTableProps) => {
  const { data, error } = useApi(
    'top/topics',
    { by: ranking.by, span, limit: isCompact ? CARD_ROWS : VIEW_ROWS },
    { intervalMs: POLL_INTERVAL_MS },
  )
  return (
    <>
      {!isCompact && <MissingNodesAlert nodes={data?.missing_nodes} />}
      <Table
        label="Top topics"
        rows={data?.items}
        rowKey={(row) => row.topic}
        error={error}
        empty={<NoRanking ranking={ranking} />}
        columns={[
          {
            header: 'Topic',
            cell: ({ topic }) => (
              <a class="identifier" href={subscribersLink(topic)} title="Show subscribers">
                <Wrappable text={topic} />
              </a>
            ),
          },
          ...valueColumns(ranking, data?.total),
        ]}
      />
    </>
  )
}

interface RankingsProps {
  title: string
  link: string
  rankings: Ranking[]
  table: (props: RankingTableProps) => ComponentChildren
}

interface UrlProps {
  parameters: URLSearchParams
}

const RankingCard = ({ title, link, rankings, table: RankingTable, parameters }: RankingsProps & UrlProps) => {
  // The card stands below the charts, and covers the same time.
  const span = spanFromUrl(parameters).name
  const [by, setBy] = useState(rankings[0].by)
  const options = rankings.map((ranking) => [ranking.by, ranking.title] as const)
  return (
    <Card
      class="ranking"
      title={
        <a class="subtle" href={withQuery(link, { by, span })}>
          {title}
        </a>
      }
      subtitle={describePeriod(by, span)}
      actions={<SegmentedButtons label={`${title} by`} value={by} options={options} onChange={setBy} />}
    >
      <RankingTable ranking={findRanking(rankings, by)} span={span} isCompact />
    </Card>
  )
}

const RankingView = ({
  title,
  link,
  rankings,
  table: RankingTable,
  parameters,
}: RankingsProps & UrlProps) => {
  const current = findRanking(rankings, parameters.get('by'))
  const span = chosenSpan(parameters)
  const isArchived = span !== undefined && current.by !== 'queued'
  const description = isArchived ? `${current.description} ${ARCHIVE_NOTE}` : current.description
  const spanOptions = [undefined, ...SPANS.map(({ name }) => name)].map((name) => ({
    title: name ?? '1m',
    href: withQuery(link, { by: current.by, span: name }),
    isCurrent: name === span,
  }))
  return (
    <>
      <PageHeader title={title} description={description}>
        {current.by !== 'queued' && <SegmentedLinks label="Time range" options={spanOptions} />}
      </PageHeader>
      <Tabs
        label="Rank by"
        options={rankings.map((ranking) => ({
          title: ranking.title,
          href: withQuery(link, { by: ranking.by, span }),
          isCurrent: ranking === current,
        }))}
      />
      <Card class="full-ranking">
        <RankingTable ranking={current} span={span} />
      </Card>
    </>
  )
}

const TOP_CLIENTS: RankingsProps = {
  title: 'Top clients',
  link: '#/top-clients',
  rankings: CLIENT_RANKINGS,
  table: TopClientsTable,
}
const TOP_TOPICS: RankingsProps = {
  title: 'Top topics',
  link: '#/top-topics',
  rankings: TOPIC_RANKINGS,
  table: TopTopicsTable,
}

export const TopClientsCard = ({ parameters }: UrlProps) => (
  <RankingCard {...TOP_CLIENTS} rankings={CARD_CLIENT_RANKINGS} parameters={parameters} />
)

export const TopTopicsCard = ({ parameters }: UrlProps) => <RankingCard {...TOP_TOPICS} parameters={parameters} />

export const TopClientsView = ({ parameters }: UrlProps) => (
  <RankingView {...TOP_CLIENTS} parameters={parameters} />
)

export const TopTopicsView = ({ parameters }: UrlProps) => (
  <RankingView {...TOP_TOPICS} parameters={parameters} />
)
