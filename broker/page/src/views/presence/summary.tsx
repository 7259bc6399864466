// The summaries of presence: the clients that are in trouble and why, and how much of each group is online.
import { Boxes, CircleCheck } from 'lucide-preact'
import { useApi } from '../../api/polling'
import type { PresenceGroup, PresenceRecord } from '../../api/types'
import { clientLink, fleetLink, presenceGroupLink } from '../../shell/route'
import { Card } from '../../ui/card'
import { EmptyState, StatusBadge } from '../../ui/feedback'
import { capitalize, formatNumber, NO_VALUE } from '../../ui/format'
import { type Column, Table } from '../../ui/table'
import { ClientLink, Prose, Time } from '../../ui/text'
import { findReason, useReasons } from '../monitor/reasons'
import { MessageProblems, useMessageProblems } from './message-problems'
import { selectRecords, useProblems } from './problems'
import { currentRefusal } from './table'

export const MAX_GROUPS = 256
const MAX_LISTED_GROUPS = 8
const QUEUE_POLL_INTERVAL_MS = 30_000

/** Returns each problem under which the client is counted. */
const problemStatuses = (record: PresenceRecord) => {
  const statuses: string[] = []
  if (record.conflict) statuses.push('shared ID')
  if (currentRefusal(record)) statuses.push('refused')
  if (record.flapping) statuses.push('flapping')
  if (!record.online && record.reason && record.reason !== 'normal') statuses.push('dropped out')
  return statuses
}

const ProblemTime = ({ record }: { record: PresenceRecord }) => <Time at={currentRefusal(record)?.at ?? record.since} />

const Cause = ({ record }: { record: PresenceRecord }) => {
  const reasons = useReasons()
  if (record.conflict) return <>Two devices take over each other's connection</>
  const { reason, detail } = currentRefusal(record) ?? record
  if (!reason) return null
  const why = findReason(reasons, reason, detail)?.why ?? reason
  // Where a reason has several causes, the detail names the one that applied.
  const cause = detail && why.includes('`detail`') ? detail : why
  return <Prose text={record.online ? `Online again. Last time, ${cause}` : capitalize(cause)} />
}

const QueuedCount = ({ clientId }: { clientId: string }) => {
  const { data, error } = useApi('sessions/{clientid}', { clientid: clientId }, { intervalMs: QUEUE_POLL_INTERVAL_MS })
  if (error || !data?.queued) return <span class="muted">{NO_VALUE}</span>
  return <a href={clientLink(clientId)}>{formatNumber(data.queued)}</a>
}

const PROBLEM_COLUMNS: Column<PresenceRecord>[] = [
  { header: 'Client ID', cell: (record) => <ClientLink clientId={record.clientid} /> },
  {
    header: 'Problem',
    cell: (record) => (
      <div class="problem">
        <div class="inline">
          <small class="phone-only">
            <ProblemTime record={record} />
          </small>
          {problemStatuses(record).map((status) => (
            <StatusBadge key={status} status={status} />
          ))}
        </div>
        <small>
          <Cause record={record} />
        </small>
      </div>
    ),
  },
  { header: 'When', desktopOnly: true, cell: (record) => <ProblemTime record={record} /> },
  { header: 'Queued', alignRight: true, cell: (record) => <QueuedCount clientId={record.clientid} /> },
]

/** Counts the clients with each kind of problem, and lists up to `limit` of them. */
export const ProblemClients = ({ limit }: { limit: number }) => {
  const { data, error } = useProblems()
  const lists = data?.filter(({ count }) => count > 0) ?? []
  const records = data && selectRecords(lists, limit)
  const messageProblems = useMessageProblems()
  const hasMessageProblems = messageProblems.length > 0
  return (
    <div class="problem-tables">
      {hasMessageProblems && <MessageProblems problems={messageProblems} limit={limit} />}
      {lists.length > 0 && (
        <nav class="toolbar problem-counts" aria-label="Problems">
          {lists.map(({ label, filters, count }) => (
            <a key={label} href={fleetLink(filters)}>
              {label} <span class="count-badge neutral">{formatNumber(count)}</span>
            </a>
          ))}
          <span class="muted">
            {records?.length === limit ? `Showing ${limit} recent ones, as of` : 'As of'} <Time at={data?.at(-1)?.at} />
          </span>
        </nav>
      )}
      <Table
        label="Clients in trouble"
        rows={error ? undefined : records}
        rowKey={(record) => record.clientid}
        error={error}
        columns={PROBLEM_COLUMNS}
        empty={
          !hasMessageProblems && (
            <EmptyState icon={CircleCheck} tone="good" title="No client is in trouble">
              Clients appear here when they drop out, flap, share an ID, are refused, fall behind or reach nobody.
            </EmptyState>
          )
        }
      />
    </div>
  )
}

export const membersLink = (group: PresenceGroup, online: boolean) => fleetLink({ group: group.name, online })

export const MEMBER_COUNT_COLUMNS: Column<PresenceGroup>[] = [
  {
    header: 'Online',
    alignRight: true,
    cell: (group) => <a href={membersLink(group, true)}>{formatNumber(group.online)}</a>,
  },
  {
    header: 'Offline',
    alignRight: true,
    cell: (group) => <a href={membersLink(group, false)}>{formatNumber(group.offline)}</a>,
  },
]

const offlineShare = ({ online, offline }: PresenceGroup) => offline / Math.max(1, online + offline)

const GroupShare = ({ group }: { group: PresenceGroup }) => (
  <>
    <a class="identifier" href={presenceGroupLink(group.name)}>
      {group.name}
    </a>
    <div class="online-share">
      {group.online > 0 && <span class="online" style={{ flexGrow: String(group.online) }} />}
      {group.offline > 0 && <span class="offline" style={{ flexGrow: String(group.offline) }} />}
    </div>
  </>
)

/** Lists the groups with the largest share of offline members. The node caches these counts. */
export const GroupsCard = () => {
  const { data, error } = useApi('presence-groups', { limit: MAX_GROUPS })
  const groups = data?.items.toSorted((first, second) => offlineShare(second) - offlineShare(first))
  return (
    <Card title="Groups" class="group-shares" actions={<a href="#/presence-groups">View all</a>}>
      <Table
        label="Groups"
        rows={error ? undefined : groups?.slice(0, MAX_LISTED_GROUPS)}
        rowKey={(group) => group.name}
        error={error}
        columns={[{ header: 'Name', cell: (group) => <GroupShare group={group} /> }, ...MEMBER_COUNT_COLUMNS]}
        empty={
          <EmptyState icon={Boxes} title="No groups yet">
            <a href="#/presence-groups">Add a group</a> to see how much of a site is online.
          </EmptyState>
        }
      />
    </Card>
  )
}
