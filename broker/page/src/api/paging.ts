// Polls a page of a list whose responses may be short, because each request only searches a part of the list.
import { request, routePath } from './client'
import { type PollOptions, usePolling } from './polling'
import type { GetParameters, GetRoute, ListItem } from './types'

export const PAGE_SIZE = 50

interface Page<Item> {
  items: Item[]
  next?: string | null
}

/** The largest page that the API returns. */
const MAX_PAGE_SIZE = 1_000

interface PageOptions<Item> extends PollOptions {
  /** Sorts the whole list, which is loaded for that. The cursors are then offsets. */
  compare?: (first: Item, second: Item) => number
}

/** Follows `next` until the page is full or the list ends. */
export const useFullPage = <Route extends GetRoute>(
  route: Route,
  parameters: GetParameters<Route>,
  cursor: string | undefined,
  options?: PageOptions<ListItem<Route>>,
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
  const loadSorted = async (signal: AbortSignal): Promise<ItemPage> => {
    const items: ListItem<Route>[] = []
    let next: ItemPage['next']
    do {
      const path = routePath(route, { ...parameters, limit: MAX_PAGE_SIZE, cursor: next })
      const part = await request<ItemPage>(path, { signal })
      items.push(...part.items)
      next = part.next
    } while (next)
    const start = Number(cursor ?? 0)
    const end = start + PAGE_SIZE
    return { items: items.sort(options?.compare).slice(start, end), next: end < items.length ? String(end) : undefined }
  }
  return usePolling(routePath(route, { ...parameters, cursor }), options?.compare ? loadSorted : load, options)
}
