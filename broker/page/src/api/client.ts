// Requests to the node's HTTP API.
import type { GetParameters, GetResponse, GetRoute, ProblemDetails, QueryValue } from './types'

export const UNREACHABLE_MESSAGE = 'This node does not respond. Retrying. Any other node shows the same cluster.'

/** A failed request, or invalid input. `status` is 0 if there was no response. */
export class ApiError extends Error {
  constructor(
    readonly status: number,
    message: string,
    /** The number of the change, if the cluster has not decided it yet. */
    readonly pendingChange?: number,
  ) {
    super(message)
  }
}

export const toApiError = (cause: unknown) => (cause instanceof ApiError ? cause : new ApiError(0, String(cause)))

export const hasStatus = (cause: unknown, ...statuses: number[]) =>
  cause instanceof ApiError && statuses.includes(cause.status)

/** An error handler that turns a 404 response into `undefined`. */
export const ignoreNotFound = (cause: unknown) => {
  if (hasStatus(cause, 404)) return undefined
  throw cause
}

export interface RequestOptions {
  method?: string
  body?: unknown
  signal?: AbortSignal
  accept?: string
  /** A bearer token. It is only needed to sign in. */
  token?: string
}

/** Sends a request, and throws an `ApiError` unless it succeeds. `path` is relative to `/api/v1/`. */
export const send = async (
  path: string,
  { method, body, signal, token, accept = 'application/json' }: RequestOptions,
) => {
  // The session cookie only counts together with `x-rollcall-page`, which other sites cannot send.
  const headers: Record<string, string> = { accept, 'x-rollcall-page': '1' }
  if (body !== undefined) headers['content-type'] = 'application/json'
  if (token !== undefined) headers.authorization = `Bearer ${token}`
  const response = await fetch(`/api/v1/${path}`, { method, headers, signal, body: JSON.stringify(body) }).catch(
    (cause) => {
      throw signal?.aborted ? cause : new ApiError(0, UNREACHABLE_MESSAGE)
    },
  )
  if (response.ok) return response
  const problem: Partial<ProblemDetails> = await response.json().catch(() => ({}))
  throw new ApiError(
    response.status,
    problem.detail ?? `${response.status} ${response.statusText}`,
    problem.change ?? undefined,
  )
}

/** Sends a request and parses its JSON response. An empty response gives `undefined`. */
export const request = async <Body = unknown>(path: string, options: RequestOptions = {}): Promise<Body> => {
  const response = await send(path, options)
  const text = await response.text()
  return text === '' ? (undefined as Body) : JSON.parse(text)
}

/** Appends the parameters that are not empty as a query string. */
export const withQuery = (path: string, parameters: Record<string, QueryValue>) => {
  const present = Object.entries(parameters).filter(
    ([, value]) => value !== undefined && value !== null && value !== '',
  )
  const query = new URLSearchParams(present.map(([name, value]) => [name, String(value)])).toString()
  return query === '' ? path : `${path}?${query}`
}

/** Fills the `{placeholders}` of a route, and appends the other parameters as a query string. */
export const routePath = (route: string, parameters: Record<string, QueryValue> = {}) => {
  const query = { ...parameters }
  const path = route.replaceAll(/\{(\w+)\}/g, (_, name: string) => {
    delete query[name]
    return encodeURIComponent(String(parameters[name]))
  })
  return withQuery(path, query)
}

export const get = <Route extends GetRoute>(route: Route, parameters: GetParameters<Route>, signal?: AbortSignal) =>
  request<GetResponse<Route>>(routePath(route, parameters), { signal })

/** Resolves after `ms`, or as soon as `signal` is aborted. */
export const sleep = (ms: number, signal: AbortSignal) =>
  new Promise<void>((resolve) => {
    const wake = () => {
      clearTimeout(timer)
      signal.removeEventListener('abort', wake)
      resolve()
    }
    const timer = setTimeout(wake, ms)
    signal.addEventListener('abort', wake)
  })
