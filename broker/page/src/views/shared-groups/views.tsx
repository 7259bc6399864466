// Shared groups: their list, and the queue, settings and members of one group.
import { Split } from 'lucide-preact'
import { useState } from 'preact/hooks'
import { get } from '../../api/client'
import { PAGE_SIZE } from '../../api/paging'
import { useApi, usePolling } from '../../api/polling'
import type { GetResponse, SharedGroup, SharedGroupDetails } from '../../api/types'
import { useTenant } from '../../shell/tenant'
import { Card, type Property, PropertyList, Stat } from '../../ui/card'
import { Alert, EmptyState, ErrorAlert, NoMatches, OnlineBadge, ReadOnlyNotice, StatusBadge } from '../../ui/feedback'
import { formatBytes, formatCount, formatDuration, formatNumber, formatOptional, NO_VALUE } from '../../ui/format'
import { PageHeader } from '../../ui/navigation'
import { type Column, Pagination, Table, usePagination } from '../../ui/table'
import { ClientLink, Code, NodeLink } from '../../ui/text'
import { DeclareButton, DeleteButton, PurgeButton } from './actions'
import { groupPrefix, SHARED_GROUPS_LINK, sharedGroupLink, sharedSubscription, splitTenant } from './links'
import { DeadLettersCard, MessagesCard } from './messages'

const POLL_INTERVAL_MS = 2_000
const SCAN_PAGE_SIZE = 1_000

/** Formats a value that only groups with a queue have. Null means that the queue cannot be read. */
const formatQueueValue = (group: SharedGroup, value?: number | null, format = formatNumber) => {
  if (!group.durable) return NO_VALUE
  return typeof value === 'number' ? format(value) : 'Unknown'
}

const formatOldestAge = (group: SharedGroup) =>
  formatOptional(group.oldest_age_seconds, (seconds) => formatDuration(seconds * 1000))

const formatMembers = ({ online, members }: SharedGroup) => `${formatNumber(online)} of ${formatNumber(members)}`

const queueKind = ({ declared, durable }: SharedGroup) => {
  if (declared) return 'declared'
  return durable ? 'undeclared' : 'no queue'
}

const QUEUE_KIND_DESCRIPTIONS: Record<ReturnType<typeof queueKind>, string> = {
  declared: 'The queue keeps QoS 1 and 2 messages, even without members.',
  undeclared: "The queue is deleted when the last member's session ends. Declare the group to keep it.",
  'no queue': 'Messages go to connected members only.',
}

const GROUP_COLUMNS: Column<SharedGroup>[] = [
  {
    header: 'Name',
    cell: (group) => (
      <>
        <a class="identifier" href={sharedGroupLink(group)}>
          {group.name}
        </a>
        <small>
          <Code text={group.filter} />
        </small>
      </>
    ),
  },
  { header: 'Type', desktopOnly: true, cell: (group) => <StatusBadge status={queueKind(group)} /> },
  { header: 'Strategy', desktopOnly: true, cell: (group) => group.strategy },
  { header: 'Online', alignRight: true, cell: formatMembers },
  { header: 'Queued', alignRight: true, cell: (group) => formatQueueValue(group, group.queued) },
  { header: 'Oldest', alignRight: true, cell: formatOldestAge },
  {
    header: 'Dead letters',
    desktopOnly: true,
    alignRight: true,
    cell: (group) => formatQueueValue(group, group.dead_letters),
  },
  { header: 'Dropped', desktopOnly: true, alignRight: true, cell: (group) => formatQueueValue(group, group.dropped) },
]

/** The API cannot filter groups by tenant, so this reads on until it has a page of the tenant's groups. */
const loadGroups = async (tenant: string, cursor: string | undefined, signal: AbortSignal) => {
  if (tenant === '') return get('shared-groups', { limit: PAGE_SIZE, cursor }, signal)
  const items: SharedGroup[] = []
  let next: string | null | undefined = cursor
  do {
    const page: GetResponse<'shared-groups'> = await get('shared-groups', { limit: SCAN_PAGE_SIZE, cursor: next }, signal)
    items.push(...page.items.filter(({ name }) => name.startsWith(groupPrefix(tenant))))
    next = page.next
  } while (next && items.length < PAGE_SIZE)
  return { items, next }
}

export const SharedGroupListView = () => {
  const tenant = useTenant()
  const pagination = usePagination(tenant)
  const { data, error, refresh } = usePolling(
    JSON.stringify([tenant, pagination.cursor]),
    (signal) => loadGroups(tenant, pagination.cursor, signal),
    { intervalMs: POLL_INTERVAL_MS },
  )
  const empty = (
    <EmptyState icon={Split} title={pagination.cursor ? 'No more groups' : 'No shared groups yet'}>
      Subscribe your consumers to <code>$share/NAME/FILTER</code>, or declare a group to queue messages before they
      connect.
    </EmptyState>
  )
  return (
    <>
      <PageHeader
        title="Shared groups"
        description="Each message goes to one member. A group has a queue if it is declared, or if a persistent session subscribes at QoS 1 or 2."
      >
        <DeclareButton onDone={refresh} />
      </PageHeader>
      <ReadOnlyNotice requires="admin" />
      <Card>
        <Table
          label="Shared groups"
          rows={data?.items}
          rowKey={sharedSubscription}
          error={error}
          columns={GROUP_COLUMNS}
          empty={tenant === '' ? empty : <NoMatches noun="groups" />}
        />
        <Pagination pagination={pagination} next={data?.next} />
      </Card>
    </>
  )
}

const QueueFigures = ({ group }: { group: SharedGroup }) => (
  <div class="card stat-strip">
    <Stat label="Members online" value={formatMembers(group)} />
    <Stat label="Queued" value={formatQueueValue(group, group.queued)} />
    <Stat label="Queue size" value={formatQueueValue(group, group.queued_bytes, formatBytes)} />
    <Stat label="Oldest message" value={formatOldestAge(group)} />
    <Stat
      label="Dead letters"
      value={formatQueueValue(group, group.dead_letters)}
      tone={group.dead_letters ? 'warning' : undefined}
    />
    <Stat label="Expired" value={formatQueueValue(group, group.expired)} />
    <Stat label="Purged" value={formatQueueValue(group, group.purged)} />
    <Stat label="Dropped" value={formatQueueValue(group, group.dropped)} tone={group.dropped ? 'bad' : undefined} />
  </div>
)

const settingProperties = (group: SharedGroup): Property[] => {
  const common: Property[] = [
    ['Subscription', <Code key="subscription" text={sharedSubscription(group)} />],
    ['Strategy', group.strategy],
  ]
  if (!group.durable) return common
  return [
    ...common,
    ['Message limit', formatQueueValue(group, group.max_messages)],
    ['Size limit', formatQueueValue(group, group.max_bytes, formatBytes)],
    ['Overflow', group.overflow],
    ['Acknowledgement timeout', group.ack_timeout],
    ['Delivery limit', formatNumber(group.max_deliveries)],
    ['Retry backoff', group.retry_backoff],
    ['PUBACK with an error code', group.on_error_ack],
    ['Dead letter limit', formatNumber(group.max_dead_letters)],
  ]
}

const MEMBER_COLUMNS: Column<SharedGroupDetails['sessions'][number]>[] = [
  { header: 'Client ID', cell: (member) => <ClientLink clientId={member.clientid} /> },
  { header: 'Status', cell: (member) => <OnlineBadge online={member.online} /> },
  { header: 'Session', cell: (member) => (member.persistent ? 'Persistent' : 'Clean') },
  { header: 'Node', desktopOnly: true, cell: (member) => <NodeLink name={member.node} /> },
  { header: 'QoS', alignRight: true, cell: (member) => member.qos },
]

const MembersCard = ({ group }: { group: SharedGroupDetails }) => (
  <Card
    title="Members"
    subtitle={
      group.sessions.length < group.members &&
      `first ${formatNumber(group.sessions.length)} of ${formatNumber(group.members)}`
    }
  >
    <Table
      label="Members"
      rows={group.sessions}
      rowKey={(member) => member.clientid}
      columns={MEMBER_COLUMNS}
      empty={
        <EmptyState icon={Split} title="No members">
          Subscribe a consumer to <Code text={sharedSubscription(splitTenant(group))} /> at QoS 1 to read the queue.
        </EmptyState>
      }
    />
  </Card>
)

/** Without `filter`, it shows the declared group of that name, or else the only one. */
export const SharedGroupView = ({ name, filter }: { name: string; filter: string | null }) => {
  const { data, error, refresh } = useApi('shared-groups/{name}', { name, filter }, { intervalMs: POLL_INTERVAL_MS })
  const [purgedCount, setPurgedCount] = useState<number>()
  const isMissing = error?.status === 404
  const group = isMissing ? undefined : data
  const showPurged = (count: number) => {
    setPurgedCount(count)
    refresh()
  }
  return (
    <>
      <PageHeader
        title={name}
        parent={{ title: 'Shared groups', href: SHARED_GROUPS_LINK }}
        badges={group && <StatusBadge status={queueKind(group)} />}
        description={group && QUEUE_KIND_DESCRIPTIONS[queueKind(group)]}
      >
        {group && <DeclareButton group={group} onDone={refresh} />}
        {group?.durable && <PurgeButton group={group} onDone={showPurged} />}
        {group?.declared && <DeleteButton group={group} onDone={refresh} />}
      </PageHeader>
      {isMissing ? (
        <Card>
          <EmptyState icon={Split} title="Group not found">
            An undeclared group ends with its last member's session.
          </EmptyState>
        </Card>
      ) : (
        <ErrorAlert error={error} />
      )}
      {purgedCount !== undefined && (
        <Alert tone="good" role="status">
          Purged {formatCount(purgedCount, 'message')}.
        </Alert>
      )}
      {group && (
        <>
          <ReadOnlyNotice requires="admin" />
          {group.no_queue_reason === 'limit' && (
            <Alert tone="warning">
              This group got no queue, because its client or the cluster had too many. Declare it to give it one.
            </Alert>
          )}
          <QueueFigures group={group} />
          <Card title="Settings">
            <PropertyList properties={settingProperties(group)} />
          </Card>
          <MembersCard group={group} />
          {group.durable && <DeadLettersCard group={group} onDone={refresh} />}
          {group.durable && <MessagesCard group={group} />}
        </>
      )}
    </>
  )
}
