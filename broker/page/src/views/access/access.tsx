// Access control: the settings in force, and one tab for each kind of rule.
import type { ComponentChildren } from 'preact'
import { useApi } from '../../api/polling'
import type { GetRoute } from '../../api/types'
import { type Resource, ResourceTable } from '../../forms/resource-table'
import { type TenantScope, useTenantLink } from '../../shell/tenant'
import { PageHeader, Tabs } from '../../ui/navigation'
import { AccessCheck } from './check'
import { NEW_USER } from './new-user'
import { CLIENT_GROUPS, PERMISSIONS, REGISTERED_CLIENTS, TOPIC_SPACES } from './registered-clients'
import { BLOCK_RULES, POLICIES, UnboundListeners, USERS } from './rules'
import { AccessSettings } from './settings'

interface AccessTab {
  path: string
  title: string
  render: () => ComponentChildren
  tenantScope?: TenantScope
}

const RULES_NOTE = 'Those with the tenant `*` or without a tenant may also apply to its clients.'

const resourceTab = <Route extends GetRoute>(resource: Resource<Route>): AccessTab => ({
  path: resource.path,
  title: resource.title,
  render: () => <ResourceTable key={resource.path} resource={resource} />,
})

const Policies = () => {
  const listeners = useApi('access/settings', {}).data?.listeners ?? []
  const unbound = listeners.filter((listener) => !listener.binds_client_id).map(({ name }) => name)
  return (
    <UnboundListeners.Provider value={unbound}>
      <ResourceTable resource={POLICIES} />
    </UnboundListeners.Provider>
  )
}

const TABS: AccessTab[] = [
  {
    path: POLICIES.path,
    title: POLICIES.title,
    render: () => <Policies />,
    tenantScope: { noun: POLICIES.plural, note: RULES_NOTE },
  },
  { ...resourceTab({ ...USERS, creation: NEW_USER }), tenantScope: { noun: USERS.plural } },
  { ...resourceTab(BLOCK_RULES), tenantScope: { noun: BLOCK_RULES.plural, note: RULES_NOTE } },
  resourceTab(REGISTERED_CLIENTS),
  resourceTab(CLIENT_GROUPS),
  resourceTab(TOPIC_SPACES),
  resourceTab(PERMISSIONS),
  { path: 'check', title: 'Check access', render: () => <AccessCheck /> },
]

const findTab = (tab?: string) => TABS.find(({ path }) => path === tab) ?? TABS[0]

export const accessTenantScope = (tab?: string) => findTab(tab).tenantScope

export const AccessView = ({ tab }: { tab?: string }) => {
  const current = findTab(tab)
  const tenantLink = useTenantLink()
  const options = TABS.map(({ path, title, tenantScope }) => ({
    title,
    href: tenantScope ? tenantLink(`#/access/${path}`) : `#/access/${path}`,
    isCurrent: path === current.path,
  }))
  return (
    <>
      <PageHeader
        title="Access control"
        description="Which clients may connect, publish and subscribe. Changes also apply to connected clients."
      >
        <a href="#/products">Manage Alibaba Cloud IoT products</a>
      </PageHeader>
      <AccessSettings />
      <Tabs label="Access control" options={options} />
      {current.render()}
    </>
  )
}
