// The page's routes, which are kept in the URL's fragment: `#/VIEW/ITEM?PARAMETERS`.
import { useEffect, useState } from 'preact/hooks'
import { withQuery } from '../api/client'
import type { QueryValue } from '../api/types'

export interface Route {
  view: string
  item?: string
  parameters: URLSearchParams
  /** Increases with each navigation. As a `key`, it resets a view that copies the parameters into its state. */
  visit: number
}

const decodeItem = (text: string) => {
  try {
    return decodeURIComponent(text)
  } catch {
    return text
  }
}

const parseRoute = (visit: number): Route => {
  const [path, query] = location.hash.replace(/^#\/?/, '').split('?')
  const [view, ...rest] = path.split('/')
  const parameters = new URLSearchParams(query)
  const item = rest.length === 0 ? undefined : decodeItem(rest.join('/'))
  return { view, item, parameters, visit }
}

export const useRoute = () => {
  const [route, setRoute] = useState(() => parseRoute(0))
  useEffect(() => {
    const update = () => setRoute((previous) => parseRoute(previous.visit + 1))
    addEventListener('hashchange', update)
    return () => removeEventListener('hashchange', update)
  }, [])
  return route
}

/** Holds a list's filters, and mirrors them in the URL of `link` so that the list can be bookmarked. The tenant stays there. */
export const useUrlFilters = <Name extends string>(
  link: string,
  names: readonly Name[],
  parameters: URLSearchParams,
) => {
  type Filters = Record<Name, string>
  const [filters, setFilters] = useState(
    () => Object.fromEntries(names.map((name) => [name, parameters.get(name) ?? ''])) as Filters,
  )
  const update = (change: Partial<Filters>) => {
    const next = { ...filters, ...change }
    setFilters(next)
    history.replaceState(null, '', withQuery(link, { ...next, tenant: parameters.get('tenant') }))
  }
  return [filters, update] as const
}

export const clientLink = (clientId: string) => `#/clients/${encodeURIComponent(clientId)}`

export const nodeLink = (name: string) => `#/nodes/${encodeURIComponent(name)}`

export const sinkLink = (name: string) => `#/sinks/${encodeURIComponent(name)}`

export const presenceGroupLink = (name: string) => `#/presence-groups/${encodeURIComponent(name)}`

export const fleetLink = (filters: Record<string, QueryValue>) => withQuery('#/presence', filters)

export const subscribersLink = (topic: string) => withQuery('#/subscriptions', { topic })
