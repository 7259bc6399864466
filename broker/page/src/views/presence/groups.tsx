// Presence groups: their list and form, and the uptime of one group.
import { Boxes } from 'lucide-preact'
import { useMemo } from 'preact/hooks'
import { routePath } from '../../api/client'
import { useApi } from '../../api/polling'
import type { GroupUptime, PresenceGroup } from '../../api/types'
import { COUNT } from '../../charts/axis'
import { Chart } from '../../charts/chart'
import type { FormSection } from '../../forms/model'
import { type Resource, ResourceTable } from '../../forms/resource-table'
import { presenceGroupLink } from '../../shell/route'
import { Card, Stat } from '../../ui/card'
import { EmptyState, ErrorAlert } from '../../ui/feedback'
import { formatNumber, formatOptional, NO_VALUE } from '../../ui/format'
import { PageHeader } from '../../ui/navigation'
import { PresenceHeader } from './fleet'
import { useOutages } from './outages'
import { MEMBER_COUNT_COLUMNS, membersLink } from './summary'
import { HistoryError, RangePicker, rangeFromUrl, type TimeRange, UptimeSummary } from './time-range'

const CURVE_POINTS = 240
const GROUP_POLL_INTERVAL_MS = 2_000
const UPTIME_POLL_INTERVAL_MS = 30_000

const GROUP_FORM: FormSection[] = [
  {
    title: 'Members',
    fields: [
      {
        name: 'client_id',
        label: 'Client ID',
        kind: 'text',
        help: 'A pattern such as `north-*`. `*` and `?` are wildcards.',
      },
      {
        name: 'username',
        label: 'Username',
        kind: 'text',
        help: 'A pattern. If both patterns are set, both must match.',
      },
      {
        name: 'client_group',
        label: 'Client group',
        kind: 'text',
        help: 'A group of registered clients, instead of patterns. `$all` means all of them.',
      },
    ],
  },
  {
    title: 'Options',
    fields: [
      {
        name: 'grace',
        label: 'Grace period',
        kind: 'text',
        help: 'How long a member may stay away before `client.offline` is emitted, such as `5m`. Default: `presence.grace`.',
      },
      {
        name: 'max_connections',
        label: 'Connection limit',
        kind: 'number',
        help: 'Across the cluster. Further members are refused with `too_many_connection`.',
      },
      {
        name: 'publish_rate',
        label: 'Publish rate',
        kind: 'number',
        help: 'Messages a second for each member. A faster one is slowed down.',
      },
    ],
  },
]

const Membership = ({ group }: { group: PresenceGroup }) => {
  const conditions = [
    ['Client ID', group.client_id],
    ['Username', group.username],
    ['Client group', group.client_group],
  ].filter(([, value]) => value)
  return (
    <>
      {conditions.map(([label, value], index) => (
        <span key={label}>
          {index > 0 && ' and '}
          <span class="muted">{label}</span> <code>{value}</code>
        </span>
      ))}
    </>
  )
}

const GROUPS: Resource<'presence-groups'> = {
  path: 'presence-groups',
  title: 'Groups',
  noun: 'group',
  plural: 'groups',
  icon: Boxes,
  sections: GROUP_FORM,
  readOnlyFields: ['online', 'offline'],
  description:
    'Parts of the fleet with their own counts, uptime and metrics. The current definition also applies to the past.',
  emptyHint: 'Add a group with a pattern such as `north-*` to follow the uptime of a site or a device model.',
  deleteConsequence:
    'Its grace period, limit and metrics no longer apply. Its members stay connected and keep their history.',
  columns: [
    {
      header: 'Name',
      cell: (group) => (
        <a class="identifier" href={presenceGroupLink(group.name)}>
          {group.name}
        </a>
      ),
    },
    { header: 'Members', desktopOnly: true, cell: (group) => <Membership group={group} /> },
    ...MEMBER_COUNT_COLUMNS,
    { header: 'Grace period', desktopOnly: true, alignRight: true, cell: (group) => group.grace ?? NO_VALUE },
    {
      header: 'Connection limit',
      desktopOnly: true,
      alignRight: true,
      cell: (group) => formatOptional(group.max_connections),
    },
  ],
}

export const GroupListView = () => (
  <>
    <PresenceHeader current="groups" />
    <ResourceTable resource={GROUPS} />
  </>
)

const OnlineChart = ({ name, uptime }: { name: string; uptime: GroupUptime }) => {
  // A point is the mean of its step, so it is drawn in the middle of that step.
  const series = useMemo(
    () => [
      {
        name,
        times: uptime.curve.map((point) => Math.min(point.at + uptime.step / 2, uptime.until)),
        values: uptime.curve.map((point) => point.online),
      },
    ],
    [name, uptime],
  )
  const outages = useOutages(uptime)
  const subtitle = outages.length > 0 ? 'mean; outages of the cluster are shaded' : 'mean'
  return (
    <Chart title="Clients online" subtitle={subtitle} unit={COUNT} series={series} window={uptime} shaded={outages} />
  )
}

const GroupUptimeCards = ({ name, range }: { name: string; range: TimeRange }) => {
  const route = 'presence-groups/{name}/uptime'
  const { data: uptime, error } = useApi(
    route,
    { name, ...range, points: CURVE_POINTS },
    { intervalMs: UPTIME_POLL_INTERVAL_MS },
  )
  const hasMembers = uptime !== undefined && uptime.clients > 0
  return (
    <>
      <Card title="Uptime">
        <RangePicker link={presenceGroupLink(name)} range={range} historyPath={routePath(route, { name })} />
        <HistoryError error={error} />
        {uptime?.clients === 0 && (
          <EmptyState icon={Boxes} title="This group has no members">
            Check its patterns, or connect a matching client.
          </EmptyState>
        )}
        {hasMembers && (
          <div class="card-body">
            <UptimeSummary {...uptime} />
          </div>
        )}
      </Card>
      {hasMembers && <OnlineChart name={name} uptime={uptime} />}
    </>
  )
}

export const GroupView = ({ name, parameters }: { name: string; parameters: URLSearchParams }) => {
  const { data, error } = useApi('presence-groups/{name}', { name }, { intervalMs: GROUP_POLL_INTERVAL_MS })
  const group = error?.status === 404 ? undefined : data
  return (
    <>
      <PageHeader
        title={name}
        parent={{ title: 'Presence groups', href: '#/presence-groups' }}
        description={group && <Membership group={group} />}
      />
      <ErrorAlert error={error} />
      {group && (
        <>
          <div class="card stat-strip">
            <Stat label="Online" value={formatNumber(group.online)} href={membersLink(group, true)} />
            <Stat label="Offline" value={formatNumber(group.offline)} href={membersLink(group, false)} />
            <Stat label="Grace period" value={group.grace ?? 'Default'} />
            <Stat label="Connection limit" value={formatOptional(group.max_connections)} />
            {group.publish_rate && <Stat label="Publish rate" value={formatNumber(group.publish_rate)} unit="/s" />}
          </div>
          <GroupUptimeCards name={name} range={rangeFromUrl(parameters)} />
        </>
      )}
    </>
  )
}
