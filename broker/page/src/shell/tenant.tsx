// The tenant that a list is filtered by, which is kept in the URL, and the full names of what a tenant has.
import { createContext } from 'preact'
import { useContext } from 'preact/hooks'
import { withQuery } from '../api/client'
import { FilterSelect, toOptions } from '../ui/controls'
import { Prose } from '../ui/text'

/** The entry of the tenant list that has the default quotas. */
export const DEFAULT_QUOTAS_NAME = '*'

/** What the tenant chooser filters in a view. */
export interface TenantScope {
  /** The plural of what is listed. */
  noun: string
  /** Shown while a tenant is chosen. */
  note?: string
  /** Shown while no tenant is chosen. */
  unfilteredNote?: string
}

/** `current` is empty in a view without the chooser. `last` is the choice in the last view that had it. */
export const TenantContext = createContext({ current: '', last: '' })

/** Returns the tenant that the view is filtered by, or an empty string. */
export const useTenant = () => useContext(TenantContext).current

/** Returns a function that builds a link to another view with the chooser, so that the choice is kept. */
export const useTenantLink = () => {
  const { last } = useContext(TenantContext)
  return (link: string, parameters: Record<string, string> = {}) => withQuery(link, { ...parameters, tenant: last })
}

/** Returns what the tenant's topics and client IDs begin with. It is empty without a tenant. */
export const tenantPrefix = (tenant: string) => (tenant === '' ? '' : `$tenant/${tenant}/`)

/** Returns the full name of a tenant's topic, filter or client ID. `name` may be the full name already. */
export const fullName = (tenant: string, name: string) =>
  name.startsWith(tenantPrefix(tenant)) ? name : tenantPrefix(tenant) + name

/** Reads the URL instead of the route, because a view's other filters are written there without a navigation. */
const chooseTenant = (tenant: string) => {
  const [path, query] = location.hash.split('?')
  location.replace(withQuery(path, { ...Object.fromEntries(new URLSearchParams(query)), tenant }))
}

export const TenantChooser = ({ scope, names }: { scope: TenantScope; names: string[] }) => {
  const tenant = useTenant()
  if (names.length === 0 && tenant === '') return null
  const options = toOptions(names.filter((name) => name !== DEFAULT_QUOTAS_NAME))
  const text = tenant === '' ? scope.unfilteredNote : `Only the ${scope.noun} of ${tenant} are shown. ${scope.note ?? ''}`
  return (
    <div class={tenant === '' ? 'card toolbar tenant-chooser' : 'card toolbar tenant-chooser active'}>
      <FilterSelect label="Tenant" options={options} value={tenant} onChange={chooseTenant} />
      <p role="status">
        <Prose text={text ?? ''} />
      </p>
    </div>
  )
}
