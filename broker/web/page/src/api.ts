// What the page asks the node, by the same HTTP interface as everybody else.
import { useEffect, useRef, useState } from 'preact/hooks'

/** What went wrong, in words for people. */
export class Problem extends Error {
  /** `change` is the number of a change that is not decided yet. */
  constructor(readonly status: number, detail: string, readonly change?: number) {
    super(detail)
  }
}

/** Who is signed in has a cookie. It counts only with this header, which other sites cannot send. */
const headers = (more: Record<string, string>) => ({ ...more, 'x-rollcall-page': '1' })

const UNREACHABLE = 'The node does not answer. Is it running? The page goes on trying; another node shows the same.'

const send = async (path: string, init: RequestInit) => {
  const answer = await fetch(`/api/v1/${path}`, init).catch(cause => {
    if (init.signal?.aborted) throw cause
    throw new Problem(0, UNREACHABLE)
  })
  if (answer.ok) return answer
  const told = await answer.json().catch(() => ({}))
  throw new Problem(answer.status, told.detail ?? `${answer.status} ${answer.statusText}`, told.change)
}

export interface Options { method?: string, body?: unknown, signal?: AbortSignal, /** To sign in with. */ token?: string }

/** The JSON that it answers, or nothing. */
export const ask = async <T>(path: string, { method = 'GET', body, signal, token }: Options = {}): Promise<T> => {
  const json: Record<string, string> = body === undefined ? {} : { 'content-type': 'application/json' }
  const init = { method, headers: headers({ accept: 'application/json', ...json, ...token === undefined ? {} : { authorization: `Bearer ${token}` } }), signal, body: body === undefined ? undefined : JSON.stringify(body) }
  const text = await (await send(path, init)).text()
  return (text === '' ? undefined : JSON.parse(text)) as T
}

/** A path with its query; what is empty is left out. */
export const query = (path: string, parameters: Record<string, string | number | boolean | null | undefined>) => {
  const given = Object.entries(parameters).filter(([, value]) => value !== undefined && value !== null && value !== '')
  const text = new URLSearchParams(given.map(([name, value]) => [name, String(value)])).toString()
  return text === '' ? path : `${path}?${text}`
}

export const segment = encodeURIComponent

export const pause = (ms: number, signal: AbortSignal) => new Promise<void>(resolve => {
  const timer = setTimeout(resolve, ms)
  signal.addEventListener('abort', () => { clearTimeout(timer); resolve() }, { once: true })
})

/** Returns when a change that was not decided in time has been made after all; else throws what has become of it. `tell` hears that it takes longer. */
export const decision = async (cause: unknown, tell: (problem: Problem) => void, signal: AbortSignal) => {
  if (!(cause instanceof Problem) || cause.change === undefined) throw cause
  tell(new Problem(0, 'Not decided yet: the cluster does not answer. Wait here to see whether the change is made.'))
  while (!signal.aborted) {
    await pause(1000, signal)
    const change = await ask<{ state: string, detail: string }>(`changes/${cause.change}`, { signal }).catch(problem => {
      // The node may be back in a moment; that it knows nothing of the change is final.
      if (problem instanceof Problem && problem.status === 404) throw problem
      return undefined
    })
    if (change?.state === 'made') return
    if (change !== undefined && change.state !== 'undecided') throw new Problem(409, change.detail)
  }
}

export interface Live<T> { value?: T, problem?: Problem, again: () => void }

/**
 * Asks now, whenever `version` changes, and every so many milliseconds; what takes long is asked less often.
 * The last answer stays while another question is under way; what `load` shows before its end takes its place if that was another question's.
 */
export const useLive = <T,>(load: (signal: AbortSignal, show: (part: T) => void) => Promise<T>, key: string, every: number, version: unknown = 0): Live<T> => {
  const [state, setState] = useState<{ key: string, value?: T, problem?: Problem, whole?: boolean }>({ key })
  const [turn, setTurn] = useState(0)
  const wanted = useRef(version)
  wanted.current = version
  useEffect(() => {
    const stop = new AbortController()
    const run = async () => {
      let seen: unknown
      let due = 0
      while (!stop.signal.aborted) {
        if (!document.hidden && (seen !== wanted.current || performance.now() >= due)) {
          seen = wanted.current
          const began = performance.now()
          try {
            const show = (value: T) => {
              if (!stop.signal.aborted) setState(before => before.key === key && before.whole ? before : { key, value })
            }
            const value = await load(stop.signal, show)
            if (!stop.signal.aborted) setState({ key, value, whole: true })
          } catch (cause) {
            if (stop.signal.aborted) return
            const problem = cause instanceof Problem ? cause : new Problem(0, String(cause))
            setState(before => ({ ...before.key === key ? before : { key }, problem }))
          }
          const took = performance.now() - began
          due = performance.now() + every
          await pause(4 * took, stop.signal)
        }
        await pause(100, stop.signal)
      }
    }
    void run()
    return () => stop.abort()
  }, [key, turn])
  const current = state.key === key ? state : {}
  return { ...current, again: () => setTurn(turn => turn + 1) }
}

export interface Event {
  seq: number, event: string, node: string, clientid?: string, name?: string, sn?: string, reason?: string, detail?: string, epoch?: number,
  topic?: string, qos?: number, timestamp?: number, disconnected_at?: number, peername?: string, peerhost?: string, status?: string, state?: string,
}

export interface Page<T> { items: T[], next: string | null, seq: number }

/** The events of a stream, as many as come together; first of all none, when it is open. */
export const streamed = async function* (path: string, signal: AbortSignal) {
  const answer = await send(path, { headers: headers({ accept: 'text/event-stream' }), signal })
  yield []
  const reader = answer.body!.pipeThrough(new TextDecoderStream()).getReader()
  let rest = ''
  for (;;) {
    const { done, value } = await reader.read()
    if (done) return
    const parts = (rest + value).split('\n\n')
    rest = parts.pop()!
    yield parts.flatMap(part => {
      const lines = part.split('\n')
      const data = lines.find(line => line.startsWith('data: '))
      const event = lines.find(line => line.startsWith('event: '))?.slice(7) ?? 'message'
      return data === undefined ? [] : [{ event, data: JSON.parse(data.slice(6)) as unknown }]
    })
  }
}

/** Hands on events behind that `seq` as they happen, until it is told to stop; goes on after an interruption. */
export const follow = async (after: number, wanted: Record<string, string>, take: (events: Event[]) => void, trouble: (problem?: Problem) => void, signal: AbortSignal) => {
  let last = after
  while (!signal.aborted) {
    try {
      for await (const pieces of streamed(query('events', { ...wanted, after: last }), signal)) {
        trouble()
        const events = pieces.filter(({ event }) => event !== 'error').map(({ data }) => data as Event)
        if (events.length > 0) {
          last = events[events.length - 1].seq
          take(events)
        }
      }
    } catch (cause) {
      if (signal.aborted) return
      trouble(cause instanceof Problem ? cause : new Problem(0, UNREACHABLE))
    }
    await pause(1000, signal)
  }
}
