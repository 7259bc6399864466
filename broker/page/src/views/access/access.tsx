// Access control: the settings in force, and one tab for each kind of rule.
import type { ComponentChildren } from 'preact'
import { useApi } from '../../api/polling'
import type { GetRoute } from '../../api/types'
import { type Resource, ResourceTable } from '../../forms/resource-table'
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
}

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
  { path: POLICIES.path, title: POLICIES.title, render: () => <Policies /> },
  resourceTab({ ...USERS, creation: NEW_USER }),
  resourceTab(BLOCK_RULES),
  resourceTab(REGISTERED_CLIENTS),
  resourceTab(CLIENT_GROUPS),
  resourceTab(TOPIC_SPACES),
  resourceTab(PERMISSIONS),
  { path: 'check', title: 'Check access', render: () => <AccessCheck /> },
]

export const AccessView = ({ tab }: { tab?: string }) => {
  const current = TABS.find(({ path }) => path === tab) ?? TABS[0]
  return (
    <>
      <PageHeader
        title="Access control"
        description="Which clients may connect, publish and subscribe. Changes also apply to connected clients."
      >
        <a href="#/products">Manage Alibaba Cloud IoT products</a>
      </PageHeader>
      <AccessSettings />
      <Tabs
        label="Access control"
        options={TABS.map(({ path, title }) => ({ title, href: `#/access/${path}`, isCurrent: path === current.path }))}
      />
      {current.render()}
    </>
  )
}
