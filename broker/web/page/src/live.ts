// The subscriptions of the page, and what comes by them. Both stay while somebody looks at another view, but nothing comes then.
import { pause, Problem, streamed } from './api'
import { Topics, type Received } from './topics'

export interface Subscription { filter: string, qos: number }

/** Messages that wait while the view is paused. */
const MOST_HELD = 20_000

class Live {
  topics = new Topics()
  subscriptions: Subscription[] = []
  /** Whether it also asks for what is retained already. */
  retained = true
  paused = false
  held: Received[] = []
  /** Messages that the node dropped, as the page was too slow. */
  dropped = 0
  isOpen = false
  problem?: Problem
  /** Rises with everything that changes what is shown. */
  version = 0
  /** Ends the stream from which messages come, and the one that is to take its place. */
  private stop?: AbortController
  private next?: AbortController

  /** Throws what is wrong with the filter. */
  async subscribe(wanted: Subscription) {
    const before = this.subscriptions
    this.subscriptions = [...before.filter(({ filter }) => filter !== wanted.filter), wanted]
    try {
      await this.follow()
    } catch (cause) {
      this.subscriptions = before
      throw cause
    }
  }

  async unsubscribe(filter: string) {
    this.subscriptions = this.subscriptions.filter(known => known.filter !== filter)
    await this.follow()
  }

  pause(paused: boolean) {
    this.paused = paused
    for (const message of paused ? [] : this.held.splice(0)) this.topics.add(message)
    this.version += 1
  }

  clear() {
    this.topics = new Topics()
    this.held = []
    this.dropped = 0
    this.version += 1
  }

  leave() {
    this.next?.abort()
    this.stop?.abort()
    this.next = this.stop = undefined
    this.isOpen = false
  }

  /** Nobody else may see what has come. */
  forget() {
    this.leave()
    this.clear()
    this.subscriptions = []
    this.paused = false
  }

  /** Returns when messages come by all subscriptions. Until then, the stream before goes on. */
  follow() {
    if (this.subscriptions.length === 0) {
      this.leave()
      this.version += 1
      return Promise.resolve()
    }
    this.next?.abort()
    const stop = this.next = new AbortController()
    const parameters = new URLSearchParams({ retained: String(this.retained) })
    for (const { filter, qos } of this.subscriptions) {
      parameters.append('filter', filter)
      parameters.append('qos', String(qos))
    }
    return new Promise<void>((resolve, reject) => {
      stop.signal.addEventListener('abort', () => resolve())
      const opened = () => {
        if (this.stop !== stop) this.stop?.abort()
        this.stop = stop
        this.next = undefined
        this.isOpen = true
        this.problem = undefined
        this.version += 1
        resolve()
      }
      void this.read(`messages?${parameters}`, stop, opened, reject)
    })
  }

  private async read(path: string, stop: AbortController, opened: () => void, refused: (problem: Problem) => void) {
    while (!stop.signal.aborted) {
      try {
        let isFirst = true
        for await (const pieces of streamed(path, stop.signal)) {
          if (isFirst) opened()
          isFirst = false
          for (const { event, data } of pieces) this.take(event, data)
          this.version += 1
        }
        this.isOpen = false
      } catch (cause) {
        if (stop.signal.aborted) return
        this.isOpen = false
        const problem = cause instanceof Problem ? cause : new Problem(0, String(cause))
        this.version += 1
        // This will not change by itself.
        const isRefused = problem.status >= 400 && problem.status < 500
        if (isRefused && this.stop !== stop) return refused(problem)
        this.problem = problem
        if (isRefused) return
      }
      await pause(1000, stop.signal)
    }
  }

  private take(event: string, data: unknown) {
    if (event === 'dropped') this.dropped += (data as { dropped: number }).dropped
    else if (!this.paused) this.topics.add(data as Received)
    else if (this.held.length < MOST_HELD) this.held.push(data as Received)
    else this.topics.leftOut += 1
  }
}

export const live = new Live()
