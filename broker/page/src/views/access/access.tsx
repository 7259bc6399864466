// Access control: the settings in force, and one tab for each kind of rule.
import type { ComponentChildren } from 'preact'
import { useState } from 'preact/hooks'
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

/** The tabs of the second permission system, which works like that of Azure Event Grid. */
const REGISTRY_PATHS: string[] = [REGISTERED_CLIENTS.path, CLIENT_GROUPS.path, TOPIC_SPACES.path, PERMISSIONS.path]
const USAGE_POLLING = { intervalMs: 60_000 }

/** Returns whether anything is stored on those tabs. A permission needs a topic space. */
const useIsRegistryUsed = () => {
  const lists = [
    useApi(REGISTERED_CLIENTS.path, { limit: 1 }, USAGE_POLLING),
    useApi(CLIENT_GROUPS.path, { limit: 1 }, USAGE_POLLING),
    useApi(TOPIC_SPACES.path, { limit: 1 }, USAGE_POLLING),
  ]
  return lists.some(({ data }) => Boolean(data?.items.length))
}

export const accessTenantScope = (tab?: string) => findTab(tab).tenantScope

export const AccessView = ({ tab }: { tab?: string }) => {
  const current = findTab(tab)
  const tenantLink = useTenantLink()
  const [isUnfolded, setUnfolded] = useState(false)
  const usesProducts = Boolean(useApi('products', { limit: 1 }, USAGE_POLLING).data?.items.length)
  const showsRegistry = useIsRegistryUsed() || isUnfolded || REGISTRY_PATHS.includes(current.path)
  const shownTabs = TABS.filter(({ path }) => showsRegistry || !REGISTRY_PATHS.includes(path))
  const options = shownTabs.map(({ path, title, tenantScope }) => ({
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
        {(usesProducts || isUnfolded) && <a href="#/products">Manage Alibaba Cloud IoT products</a>}
        {!isUnfolded && !(showsRegistry && usesProducts) && (
          <button type="button" onClick={() => setUnfolded(true)}>
            More kinds of access
          </button>
        )}
      </PageHeader>
      <AccessSettings />
      <Tabs label="Access control" options={options} />
      {current.render()}
    </>
  )
}
