// The subscriptions of all clients, and who would receive a message on a topic.
import { Rss } from 'lucide-preact'
import { useFullPage } from '../../api/paging'
import type { ListItem, SessionDetails } from '../../api/types'
import { sinkLink, useUrlFilters } from '../../shell/route'
import { tenantPrefix, useTenant } from '../../shell/tenant'
import { Card } from '../../ui/card'
import { TextInput } from '../../ui/controls'
import { EmptyState, NoMatches, OnlineBadge, StatusBadge } from '../../ui/feedback'
import { capitalize, NO_VALUE } from '../../ui/format'
import { PageHeader } from '../../ui/navigation'
import { type Column, Pagination, Table, usePagination } from '../../ui/table'
import { ClientLink, Code, NodeLink } from '../../ui/text'
import { SHARED_GROUPS_LINK } from '../shared-groups/links'

const DEBOUNCE_MS = 200

export const subscriptionOptions = (subscription: SessionDetails['subscriptions'][number]) => {
  const options = [
    subscription.no_local && 'No local',
    subscription.retain_as_published && 'Retain as published',
    subscription.retain_handling && `Retain handling ${subscription.retain_handling}`,
    subscription.subscription_id && `Identifier ${subscription.subscription_id}`,
  ]
  return options.filter(Boolean).join(', ') || NO_VALUE
}

type Subscription = ListItem<'subscriptions'>

const Subscriber = ({ subscription: { clientid, kind, name } }: { subscription: Subscription }) => {
  if (!kind || !name) return <ClientLink clientId={clientid} />
  return (
    <>
      {capitalize(kind)}{' '}
      <a class="identifier" href={kind === 'group' ? SHARED_GROUPS_LINK : sinkLink(name)}>
        {name}
      </a>
    </>
  )
}

const Status = ({ subscription: { kind, online } }: { subscription: Subscription }) =>
  kind ? <StatusBadge status={online ? 'active' : 'paused'} /> : <OnlineBadge online={online} />

const COLUMNS: Column<Subscription>[] = [
  { header: 'Subscriber', cell: (subscription) => <Subscriber subscription={subscription} /> },
  { header: 'Filter', cell: (subscription) => <Code text={subscription.filter} /> },
  { header: 'QoS', desktopOnly: true, cell: (subscription) => subscription.qos },
  { header: 'Status', cell: (subscription) => <Status subscription={subscription} /> },
  { header: 'Node', desktopOnly: true, cell: (subscription) => <NodeLink name={subscription.node} /> },
  { header: 'Shared group', desktopOnly: true, cell: (subscription) => subscription.group ?? NO_VALUE },
  { header: 'Options', desktopOnly: true, cell: subscriptionOptions },
]

const NoSubscriptions = ({ topic, search, clientid }: Record<'topic' | 'search' | 'clientid', string>) => {
  const tenant = useTenant()
  if (search !== '' || clientid !== '' || tenant !== '') return <NoMatches noun="subscriptions" />
  if (topic !== '')
    return (
      <EmptyState icon={Rss} title="Nobody would receive this message">
        Check the topic’s spelling. Topics are case-sensitive, and a leading slash counts.
      </EmptyState>
    )
  return (
    <EmptyState icon={Rss} title="No subscriptions yet">
      Subscribe with an MQTT client, and its filters appear here.
    </EmptyState>
  )
}

export const SubscriptionsView = ({ parameters }: { parameters: URLSearchParams }) => {
  const [filters, update] = useUrlFilters('#/subscriptions', ['topic', 'search', 'clientid'], parameters)
  const tenant = useTenant()
  const query = { ...filters, tenant }
  const pagination = usePagination(query)
  const { data, error } = useFullPage('subscriptions', query, pagination.cursor, { debounceMs: DEBOUNCE_MS })
  return (
    <>
      <PageHeader title="Subscriptions" description="The topic filters of all clients, online or offline." />
      <Card>
        <div class="field-row card-body">
          <TextInput
            label="Who would get a message on this topic?"
            placeholder={`${tenantPrefix(tenant)}plant/7/temperature`}
            isWide
            value={filters.topic}
            onChange={(topic) => update({ topic })}
          />
          <TextInput label="Filter contains" value={filters.search} onChange={(search) => update({ search })} />
          <TextInput
            label="Client ID"
            placeholder="Exact client ID"
            value={filters.clientid}
            onChange={(clientid) => update({ clientid })}
          />
        </div>
        <Table
          label="Subscriptions"
          rows={data?.items}
          rowKey={({ clientid, filter }) => JSON.stringify([clientid, filter])}
          error={error}
          columns={COLUMNS}
          empty={<NoSubscriptions {...filters} />}
        />
        <Pagination pagination={pagination} next={data?.next} />
      </Card>
    </>
  )
}
