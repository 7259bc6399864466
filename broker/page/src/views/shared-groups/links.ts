// The paths of shared groups in the API, and the links to their views.
import { withQuery } from '../../api/client'
import type { SharedGroup } from '../../api/types'
import { tenantPrefix } from '../../shell/tenant'

export const SHARED_GROUPS_PATH = 'shared-groups'
export const SHARED_GROUPS_LINK = `#/${SHARED_GROUPS_PATH}`

/** Identifies a group. The same name with another filter is another group. */
type SharedGroupId = Pick<SharedGroup, 'name' | 'filter'>

export const sharedGroupPath = (name: string) => `${SHARED_GROUPS_PATH}/${encodeURIComponent(name)}`

export const sharedGroupLink = ({ name, filter }: SharedGroupId) => withQuery(`#/${sharedGroupPath(name)}`, { filter })

/** Returns what the names of the tenant's groups begin with. It is empty without a tenant. */
export const groupPrefix = (tenant: string) => (tenant === '' ? '' : `$tenant:${tenant}:`)

/** Returns the full name of a tenant's group. `name` may be the full name already. */
export const fullGroupName = (tenant: string, name: string) =>
  name.startsWith(groupPrefix(tenant)) ? name : groupPrefix(tenant) + name

/** Returns the group's tenant, if it has one, with the name and the filter as its members see them. */
export const splitTenant = ({ name, filter }: SharedGroupId): SharedGroupId & { tenant?: string } => {
  const tenant = /^\$tenant:([^:]+):/.exec(name)?.[1]
  if (tenant === undefined || !filter.startsWith(tenantPrefix(tenant))) return { name, filter }
  return { tenant, name: name.slice(groupPrefix(tenant).length), filter: filter.slice(tenantPrefix(tenant).length) }
}

/** Returns the topic filter that members subscribe to. */
export const sharedSubscription = ({ name, filter }: SharedGroupId) => `$share/${name}/${filter}`
