// Reads server-sent events. `EventSource` cannot be used, because it cannot send headers.
import { send } from './client'

export const RECONNECT_DELAY_MS = 1_000

export interface ServerEvent {
  type: string
  data: unknown
}

const parseEvent = (block: string): ServerEvent[] => {
  const lines = block.split('\n')
  const field = (prefix: string) => lines.find((line) => line.startsWith(prefix))?.slice(prefix.length)
  const data = field('data: ')
  return data === undefined ? [] : [{ type: field('event: ') ?? 'message', data: JSON.parse(data) }]
}

/** Yields the events of a stream in the batches in which they arrive. The first batch is empty and means that the stream is open. */
export async function* readEventStream(path: string, signal: AbortSignal): AsyncGenerator<ServerEvent[]> {
  const { body } = await send(path, { accept: 'text/event-stream', signal })
  if (body === null) return
  yield []
  const reader = body.pipeThrough(new TextDecoderStream()).getReader()
  let incomplete = ''
  for (;;) {
    const { done, value } = await reader.read()
    if (done) return
    const blocks = (incomplete + value).split('\n\n')
    incomplete = blocks.pop() ?? ''
    yield blocks.flatMap(parseEvent)
  }
}
