// Presence groups: their list and form, and the uptime of one group.
import { useMemo } from 'preact/hooks'
import { ask, query, segment, useLive } from './api'
import { MEAN_COUNT } from './axis'
import { Chart } from './chart'
import type { Group, Item } from './entry'
import { Facts, number, Trouble } from './parts'
import { HistoryGone, PresenceTabs } from './presence'
import { csvLink, fleetLink, groupLink, HISTORY_GONE_STATUS, type GroupUptime, type PresenceGroup } from './presence-api'
import type { List } from './registries'
import { Entries } from './registry'
import { Needed } from './role'
import { OnlyFor } from './signin'
import { rangeFromUrl, RangePicker, UptimeSummary, type TimeRange } from './time-range'

const CURVE_POINTS = 240
const GROUP_POLL_INTERVAL_MS = 2_000
const UPTIME_POLL_INTERVAL_MS = 30_000

const GROUP_FORM: Group[] = [
  { legend: 'Members', fields: [
    { name: 'client_id', label: 'Client id', kind: 'text', help: 'A pattern such as `north-*`. `*` and `?` are wildcards.' },
    { name: 'username', label: 'User name', kind: 'text', help: 'A pattern. If both patterns are set, both must match.' },
    { name: 'client_group', label: 'Group of registered clients', kind: 'text', help: 'Instead of patterns. `$all` stands for all registered clients.' },
  ] },
  { legend: 'Options', fields: [
    { name: 'grace', label: 'Grace period', kind: 'text', help: 'How long a member may stay away before `client.offline` is emitted, such as `5m`. Left empty: `presence.grace` applies.' },
    { name: 'max_connections', label: 'Connection limit', kind: 'number', help: 'Across the cluster. Further members are refused with `too_many_connection`.' },
  ] },
]

const Membership = ({ group }: { group: Item }) => {
  const conditions = [['client id', group.client_id], ['user', group.username], ['client group', group.client_group]].filter(([, value]) => value)
  return <>{conditions.map(([label, value], index) => <span key={label}>{index > 0 && ' and '}{label} <code>{value}</code></span>)}</>
}

const MemberCount = ({ group, online }: { group: Item, online: boolean }) =>
  <a href={fleetLink({ group: group.name, online })}>{number(online ? group.online : group.offline)}</a>

const connectionLimit = ({ max_connections }: Item) => max_connections === undefined ? '–' : number(max_connections)

const GROUP_LIST: List = {
  title: 'Groups', path: 'presence-groups', key: 'name', one: 'group', named: 'Name', form: GROUP_FORM, told: ['online', 'offline'],
  about: 'Parts of the fleet with their own counts, uptime and metrics. Membership follows the current definition, also for the past.',
  columns: [
    { head: 'Name', cell: group => <a href={groupLink(group.name)}><strong>{group.name}</strong></a> },
    { head: 'Online', numeric: true, cell: group => <MemberCount group={group} online/> },
    { head: 'Offline', numeric: true, cell: group => <MemberCount group={group} online={false}/> },
    { head: 'Members', desk: true, cell: group => <Membership group={group}/> },
    { head: 'Grace period', desk: true, cell: group => group.grace ?? '–' },
    { head: 'Connection limit', desk: true, numeric: true, cell: connectionLimit },
  ],
  actions: [{ label: 'Remove', method: 'DELETE', path: '', danger: true, consequence: 'Its grace period, limit and metrics no longer apply. Its members stay connected and keep their history.' }],
}

export const GroupListView = () => <Needed.Provider value="admin">
  <h1>Presence</h1>
  <PresenceTabs current="groups"/>
  <OnlyFor needs="admin"/>
  <Entries list={GROUP_LIST}/>
</Needed.Provider>

const OnlineChart = ({ name, uptime }: { name: string, uptime: GroupUptime }) => {
  // A point is the mean of its step, so it is drawn in the middle of that step.
  const curves = useMemo(() => [{
    name,
    at: uptime.curve.map(point => Math.min(point.at + uptime.step / 2, uptime.until)),
    values: uptime.curve.map(point => point.online),
  }], [name, uptime])
  return <Chart title="Clients online" unit={MEAN_COUNT} curves={curves} span={(uptime.until - uptime.since) / 1000} until={uptime.until}/>
}

const GroupUptimeSection = ({ name, range }: { name: string, range: TimeRange }) => {
  const path = `presence-groups/${segment(name)}/uptime`
  const request = query(path, { ...range, points: CURVE_POINTS })
  const { value: uptime, problem } = useLive(signal => ask<GroupUptime>(request, { signal }), request, UPTIME_POLL_INTERVAL_MS)
  return <section aria-label="Uptime">
    <h2>Uptime</h2>
    <RangePicker link={groupLink(name)} range={range} csv={csvLink(path, range)}/>
    {problem?.status === HISTORY_GONE_STATUS ? <HistoryGone/> : <Trouble problem={problem}/>}
    {uptime?.clients === 0 && <p class="quiet">This group has no members.</p>}
    {uptime !== undefined && uptime.clients > 0 && <>
      <UptimeSummary uptime={uptime.uptime} range={uptime}/>
      <OnlineChart name={name} uptime={uptime}/>
    </>}
  </section>
}

export const GroupView = ({ name, given }: { name: string, given: URLSearchParams }) => {
  const { value: group, problem } = useLive(signal => ask<PresenceGroup>(`presence-groups/${segment(name)}`, { signal }), name, GROUP_POLL_INTERVAL_MS)
  return <>
    <h1>{name}</h1>
    <p><a href="#/presence-groups">All groups</a></p>
    <Trouble problem={problem}/>
    {group !== undefined && problem?.status !== 404 && <>
      <Facts facts={[
        ['Online', <MemberCount key="online" group={group} online/>],
        ['Offline', <MemberCount key="offline" group={group} online={false}/>],
        ['Members', <Membership key="members" group={group}/>],
        ['Grace period', group.grace ?? '–'],
        ['Connection limit', connectionLimit(group)],
      ]}/>
      <GroupUptimeSection name={name} range={rangeFromUrl(given)}/>
    </>}
  </>
}
