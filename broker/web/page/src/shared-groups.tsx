// Shared groups: their list, and the queue, settings and members of one group.
import { useState } from 'preact/hooks'
import { ask, query, useLive, type Page } from './api'
import { Badge, bytes, Facts, number, Pages, Table, Trouble, type Column, type Fact } from './parts'
import { clientLink } from './presence-api'
import { DeclareButton, DeleteButton, PurgeButton } from './shared-group-actions'
import {
  SHARED_GROUPS_LINK, SHARED_GROUPS_PATH, sharedGroupLink, sharedGroupPath, sharedSubscription,
  type SharedGroup, type SharedGroupDetails, type SharedGroupMember,
} from './shared-groups-api'
import { OnlyFor } from './signin'
import { formatDuration } from './time-range'

const GROUPS_PER_PAGE = 50
const SHARED_GROUP_POLL_INTERVAL_MS = 2_000

/** Formats a value that only groups with a queue have. Null means that the queue cannot be read. */
const formatQueueValue = (group: SharedGroup, value: number | null, format = number) => {
  if (!group.durable) return '–'
  return value === null ? 'unknown' : format(value)
}

const formatOldestAge = ({ oldest_age_seconds }: SharedGroup) => oldest_age_seconds === null ? '–' : formatDuration(oldest_age_seconds * 1000)

const formatMembers = ({ online, members }: SharedGroup) => `${number(online)} of ${number(members)}`

const queueKind = ({ declared, durable }: SharedGroup) => {
  if (declared) return 'declared'
  return durable ? 'undeclared' : 'no queue'
}

const QUEUE_KIND_DESCRIPTIONS: Record<ReturnType<typeof queueKind>, string> = {
  declared: 'The queue keeps QoS 1 and 2 messages, even without members.',
  undeclared: 'The queue is deleted when the last member\'s session ends. Declare the group to keep it.',
  'no queue': 'Messages go to connected members only.',
}

const GroupName = ({ group }: { group: SharedGroup }) => <>
  <a href={sharedGroupLink(group)}>{group.name}</a>
  <code class="phone">{group.filter}</code>
</>

const GROUP_COLUMNS: Column<SharedGroup>[] = [
  { head: 'Name', cell: group => <GroupName group={group}/> },
  { head: 'Filter', desk: true, cell: group => <code>{group.filter}</code> },
  { head: 'Type', desk: true, cell: group => <Badge word={queueKind(group)}/> },
  { head: 'Strategy', desk: true, cell: group => group.strategy },
  { head: 'Online', numeric: true, cell: formatMembers },
  { head: 'Queued', numeric: true, cell: group => formatQueueValue(group, group.queued) },
  { head: 'Oldest', numeric: true, cell: formatOldestAge },
  { head: 'Dropped', desk: true, numeric: true, cell: group => formatQueueValue(group, group.dropped) },
]

const NoSharedGroups = () => <>
  No shared groups yet. Subscribe your consumers to <code>$share/NAME/FILTER</code>, or declare a group to queue messages before they connect.
</>

export const SharedGroupListView = () => {
  const [cursors, setCursors] = useState<string[]>([])
  const path = query(SHARED_GROUPS_PATH, { limit: GROUPS_PER_PAGE, cursor: cursors.at(-1) })
  const { value: page, problem, again } = useLive(signal => ask<Page<SharedGroup>>(path, { signal }), path, SHARED_GROUP_POLL_INTERVAL_MS)
  return <div class="shared-groups">
    <h1>Shared groups</h1>
    <p class="quiet">Each message goes to one member of a group. A group has a queue if it is declared, or if a persistent session subscribes at QoS 1 or 2.</p>
    <OnlyFor needs="admin"/>
    <div class="buttons found"><DeclareButton done={again}/></div>
    <Trouble problem={problem}/>
    <Table name="Shared groups" items={page?.items} keyOf={sharedSubscription} columns={GROUP_COLUMNS}
      empty={cursors.length === 0 ? <NoSharedGroups/> : 'No more groups.'}/>
    <Pages cursors={cursors} next={page?.next} go={setCursors}/>
  </div>
}

const statusFacts = (group: SharedGroup): Fact[] => [
  ['Subscription', <code key="subscription">{sharedSubscription(group)}</code>],
  ['Members online', formatMembers(group)],
  ['Queued messages', formatQueueValue(group, group.queued)],
  ['Queued size', formatQueueValue(group, group.queued_bytes, bytes)],
  ['Age of oldest message', formatOldestAge(group)],
  ['Dropped messages', formatQueueValue(group, group.dropped)],
]

const settingFacts = (group: SharedGroup): Fact[] => {
  const strategy: Fact = ['Strategy', group.strategy]
  if (!group.durable) return [strategy]
  return [
    strategy,
    ['Message limit', formatQueueValue(group, group.max_messages)],
    ['Size limit', formatQueueValue(group, group.max_bytes, bytes)],
    ['Overflow', group.overflow],
    ['Acknowledgement timeout', group.ack_timeout],
    ['Delivery limit', number(group.max_deliveries)],
  ]
}

const MEMBER_COLUMNS: Column<SharedGroupMember>[] = [
  { head: 'Client id', cell: member => <a href={clientLink(member.clientid)}>{member.clientid || '(empty)'}</a> },
  { head: 'State', cell: member => <Badge word={member.online ? 'online' : 'offline'}/> },
  { head: 'Session', cell: member => <Badge word={member.persistent ? 'persistent' : 'clean'}/> },
  { head: 'Node', desk: true, cell: member => member.node ?? '–' },
  { head: 'QoS', numeric: true, cell: member => member.qos },
]

const MemberSection = ({ group }: { group: SharedGroupDetails }) => <section>
  <h2>Members</h2>
  {group.sessions.length < group.members && <p class="quiet">Showing the first {number(group.sessions.length)} of {number(group.members)} members.</p>}
  <Table name="Members" items={group.sessions} keyOf={member => member.clientid} columns={MEMBER_COLUMNS}
    empty={<>No members. Subscribe a consumer to <code>{sharedSubscription(group)}</code> at QoS 1 to read the queue.</>}/>
</section>

const GroupActions = ({ group, done }: { group: SharedGroupDetails, done: () => void }) => {
  const [purged, setPurged] = useState<number>()
  return <>
    <OnlyFor needs="admin"/>
    <div class="buttons found">
      <DeclareButton group={group} done={done}/>
      {group.durable && <PurgeButton group={group} done={count => { setPurged(count); done() }}/>}
      {group.declared && <DeleteButton group={group} done={done}/>}
      <span role="status">{purged !== undefined && `Purged ${number(purged)} ${purged === 1 ? 'message' : 'messages'}.`}</span>
    </div>
  </>
}

/** Without `filter`, it shows the declared group of that name, or else the only one. */
export const SharedGroupView = ({ name, filter }: { name: string, filter: string | null }) => {
  const path = query(sharedGroupPath(name), { filter })
  const { value: group, problem, again } = useLive(signal => ask<SharedGroupDetails>(path, { signal }), path, SHARED_GROUP_POLL_INTERVAL_MS)
  const isMissing = problem?.status === 404
  return <div class="shared-groups">
    <h1>{name}</h1>
    <p><a href={SHARED_GROUPS_LINK}>All shared groups</a></p>
    {isMissing ? <p>This group does not exist. An undeclared group ends with its last member's session.</p> : <Trouble problem={problem}/>}
    {group !== undefined && !isMissing && <>
      <p><Badge word={queueKind(group)}/> {QUEUE_KIND_DESCRIPTIONS[queueKind(group)]}</p>
      <Facts facts={statusFacts(group)}/>
      <GroupActions group={group} done={again}/>
      <section>
        <h2>Settings</h2>
        <Facts facts={settingFacts(group)}/>
      </section>
      <MemberSection group={group}/>
    </>}
  </div>
}
