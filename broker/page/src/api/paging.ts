// Polls a page of a list whose responses may be short, because each request only searches a part of the list.
import { request, routePath } from './client'
import { type PollOptions, usePolling } from './polling'
import type { GetParameters, GetRoute, ListItem } from './types'

export const PAGE_SIZE = 50

interface Page<Item> {
  items: Item[]
  next?: string | null
}

/** Follows `next` until the page is full or the list ends. */
export const useFullPage = <Route extends GetRoute>(
  route: Route,
  parameters: GetParameters<Route>,
  cursor: string | undefined,
  options?: PollOptions,
) => {
  type ItemPage = Page<ListItem<Route>>
  const load = async (signal: AbortSignal, showPartial: (page: ItemPage) => void) => {
    let page: ItemPage = { items: [], next: cursor }
    do {
      const path = routePath(route, { ...parameters, limit: PAGE_SIZE - page.items.length, cursor: page.next })
      const part = await request<ItemPage>(path, { signal })
      page = { items: [...page.items, ...part.items], next: part.next }
      if (page.items.length > 0) showPartial(page)
    } while (page.next && page.items.length < PAGE_SIZE)
    return page
  }
  return usePolling(routePath(route, { ...parameters, cursor }), load, options)
}
