// All views, grouped as in the sidebar.
import {
  Activity,
  Archive,
  BadgeCheck,
  Boxes,
  Building2,
  Cable,
  ChartBarDecreasing,
  CloudDownload,
  Hash,
  LayoutDashboard,
  type LucideIcon,
  MonitorSmartphone,
  Radio,
  Rss,
  ScrollText,
  Server,
  ShieldCheck,
  Split,
  Timer,
  Wifi,
} from 'lucide-preact'
import type { ComponentChildren } from 'preact'
import { AccessView, accessTenantScope } from '../views/access/access'
import { CertificatesView } from '../views/access/certificates'
import { TenantsView } from '../views/access/tenants'
import { ClientView } from '../views/clients/client'
import { ClientListView } from '../views/clients/list'
import { SubscriptionsView } from '../views/clients/subscriptions'
import { AuditView } from '../views/cluster/audit'
import { NodeView } from '../views/cluster/node'
import { NodeListView } from '../views/cluster/nodes'
import { CampaignsView } from '../views/devices/campaigns'
import { ProductsView } from '../views/devices/products'
import { DelayedView } from '../views/messages/delayed'
import { LiveMessagesView } from '../views/messages/live'
import { RetainedView } from '../views/messages/retained'
import { EventsView } from '../views/monitor/events'
import { OverviewView } from '../views/monitor/overview'
import { TopClientsView, TopTopicsView } from '../views/monitor/top'
import { FleetView } from '../views/presence/fleet'
import { GroupListView, GroupView } from '../views/presence/groups'
import { SharedGroupListView, SharedGroupView } from '../views/shared-groups/views'
import { SinkListView } from '../views/sinks/list'
import { SinkView } from '../views/sinks/sink'
import type { Route } from './route'
import type { TenantScope } from './tenant'

export interface View {
  /** The first segment of its route. */
  path: string
  title: string
  icon: LucideIcon
  /** Set for a view that is not in the sidebar: the `path` of the entry that is highlighted instead. */
  parent?: string
  render: (route: Route) => ComponentChildren
  /** Renders `#/PATH/ITEM`. Without it, `render` gets these routes too. */
  renderItem?: (item: string, route: Route) => ComponentChildren
  /** The role without which the view is replaced by an explanation. */
  role?: 'operator'
  /** Set for the views of Alibaba Cloud IoT, which are in the sidebar only while they are in use. */
  needsProducts?: boolean
  /** Set for a view that filters by `useTenant()`. The tenant chooser is shown only on routes for which it returns a scope. */
  tenantScope?: (route: Route) => TenantScope | undefined
}

const FULL_NAMES_NOTE = 'Enter client IDs and topics with their full names.'
const TOPIC_NOTES = {
  note: 'Topic filters apply within the tenant.',
  unfilteredNote: '`#` matches no topic of a tenant. Choose one, or use the filter `$tenant/#`.',
}

const OVERVIEW: View = {
  path: '',
  title: 'Overview',
  icon: LayoutDashboard,
  render: ({ parameters }) => <OverviewView parameters={parameters} />,
}

export const VIEW_GROUPS: { title: string; views: View[] }[] = [
  {
    title: 'Monitor',
    views: [
      OVERVIEW,
      {
        path: 'top-clients',
        title: 'Top clients',
        icon: ChartBarDecreasing,
        render: ({ parameters }) => <TopClientsView parameters={parameters} />,
      },
      {
        path: 'top-topics',
        title: 'Top topics',
        icon: Hash,
        role: 'operator',
        render: ({ parameters }) => <TopTopicsView parameters={parameters} />,
      },
      {
        path: 'events',
        title: 'Events',
        icon: Activity,
        tenantScope: () => ({ noun: 'events', note: FULL_NAMES_NOTE }),
        render: ({ parameters, visit }) => <EventsView key={visit} parameters={parameters} />,
      },
    ],
  },
  {
    title: 'Clients',
    views: [
      {
        path: 'clients',
        title: 'Clients',
        icon: MonitorSmartphone,
        tenantScope: ({ item }) => (item === undefined ? { noun: 'clients' } : undefined),
        render: ({ parameters, visit }) => <ClientListView key={visit} parameters={parameters} />,
        renderItem: (clientId, { parameters }) => (
          <ClientView key={clientId} clientId={clientId} parameters={parameters} />
        ),
      },
      {
        path: 'presence',
        title: 'Presence',
        icon: Wifi,
        tenantScope: () => ({ noun: 'clients' }),
        render: ({ parameters, visit }) => <FleetView key={visit} parameters={parameters} />,
      },
      {
        path: 'presence-groups',
        title: 'Presence groups',
        icon: Wifi,
        parent: 'presence',
        render: () => <GroupListView />,
        renderItem: (name, { parameters }) => <GroupView key={name} name={name} parameters={parameters} />,
      },
      {
        path: 'subscriptions',
        title: 'Subscriptions',
        icon: Rss,
        tenantScope: () => ({ noun: 'subscriptions', note: FULL_NAMES_NOTE }),
        render: ({ parameters, visit }) => <SubscriptionsView key={visit} parameters={parameters} />,
      },
      { path: 'products', title: 'Products', icon: Boxes, needsProducts: true, render: () => <ProductsView /> },
      {
        path: 'updates',
        title: 'Firmware updates',
        icon: CloudDownload,
        needsProducts: true,
        render: () => <CampaignsView />,
      },
    ],
  },
  {
    title: 'Messages',
    views: [
      {
        path: 'messages',
        title: 'Live messages',
        icon: Radio,
        tenantScope: () => ({ noun: 'messages', ...TOPIC_NOTES }),
        role: 'operator',
        render: ({ parameters }) => <LiveMessagesView key={parameters.get('tenant')} />,
      },
      {
        path: 'retained',
        title: 'Retained',
        icon: Archive,
        tenantScope: () => ({ noun: 'retained messages', ...TOPIC_NOTES }),
        role: 'operator',
        render: ({ parameters, visit }) => <RetainedView key={visit} parameters={parameters} />,
      },
      {
        path: 'delayed',
        title: 'Delayed',
        icon: Timer,
        tenantScope: () => ({ noun: 'delayed messages', ...TOPIC_NOTES }),
        role: 'operator',
        render: ({ parameters, visit }) => <DelayedView key={visit} parameters={parameters} />,
      },
      {
        path: 'shared-groups',
        title: 'Shared groups',
        icon: Split,
        tenantScope: ({ item }) => (item === undefined ? { noun: 'shared groups' } : undefined),
        render: () => <SharedGroupListView />,
        renderItem: (name, { parameters }) => (
          <SharedGroupView key={name} name={name} filter={parameters.get('filter')} />
        ),
      },
    ],
  },
  {
    title: 'Access',
    views: [
      {
        path: 'access',
        title: 'Access control',
        icon: ShieldCheck,
        tenantScope: ({ item }) => accessTenantScope(item),
        render: ({ item }) => <AccessView tab={item} />,
      },
      { path: 'tenants', title: 'Tenants', icon: Building2, render: () => <TenantsView /> },
      {
        path: 'certificates',
        title: 'Certificates',
        icon: BadgeCheck,
        render: ({ item }) => <CertificatesView tab={item} />,
      },
    ],
  },
  {
    title: 'Integrations',
    views: [
      {
        path: 'sinks',
        title: 'Rules and sinks',
        icon: Cable,
        render: () => <SinkListView />,
        renderItem: (name) => <SinkView key={name} name={name} />,
      },
    ],
  },
  {
    title: 'Cluster',
    views: [
      {
        path: 'nodes',
        title: 'Nodes',
        icon: Server,
        render: ({ parameters }) => <NodeListView parameters={parameters} />,
        renderItem: (name, { parameters }) => <NodeView key={name} name={name} parameters={parameters} />,
      },
      {
        path: 'audit',
        title: 'Audit log',
        icon: ScrollText,
        render: ({ parameters, visit }) => <AuditView key={visit} parameters={parameters} />,
      },
    ],
  },
]

/** Unknown routes show the overview. */
export const findView = (route: Route) =>
  VIEW_GROUPS.flatMap((group) => group.views).find((view) => view.path === route.view) ?? OVERVIEW
