// Which clients a change would disconnect. The cluster is asked before the change is made.
import { useEffect, useState } from 'preact/hooks'
import { ask, Problem, query } from './api'
import type { Item } from './entry'
import { number } from './parts'

export interface Disconnects { count: number, uncertain: number, examples: string[], estimated: boolean }

/** Registries whose changes can disconnect many clients. */
const TRIED = ['users', 'policies', 'block-rules', 'clients', 'client-groups', 'topic-spaces', 'permission-bindings']
/** Who disconnects more than this is asked first. */
const MANY = 10

/** Nothing if this changes nothing for anybody; without `entry`, it is removed. `unknown` if the node is of a version that cannot tell. */
export const tried = async (path: string, name: string, entry?: Item): Promise<Disconnects | 'unknown' | undefined> => {
  if (!TRIED.includes(path)) return undefined
  // Any change of a user disconnects all its clients.
  const told = entry === undefined || path === 'users' ? undefined : JSON.stringify(entry)
  return ask<Disconnects>(query('access/dry-run', { section: path, name, entry: told })).catch((cause: Problem) => {
    if (cause.status === 404 || cause.status === 414 || cause.status === 431) return 'unknown'
    throw cause
  })
}

export const isGrave = (told: Disconnects | 'unknown' | undefined) => told === 'unknown' || told !== undefined && told.count + told.uncertain > MANY

export const clients = (count: number) => count === 1 ? '1 client' : `${number(count)} clients`

export const Consequence = ({ told }: { told: Disconnects | 'unknown' }) => {
  if (told === 'unknown') return <>The node cannot tell which clients this disconnects.</>
  const { count, uncertain, examples, estimated } = told
  if (count + uncertain === 0) return <>No client is disconnected by this at the moment.</>
  const about = estimated ? 'about ' : ''
  return <>
    {count > 0 && <>This disconnects <strong>{about}{clients(count)}</strong>. </>}
    {uncertain > 0 && <>It {count > 0 ? 'also ' : ''}depends on tokens or certificates whether {about}{clients(uncertain)} {uncertain === 1 ? 'is' : 'are'} disconnected. </>}
    {examples.length < count + uncertain ? 'Some client ids' : 'Client ids'}: {examples.map((id, place) => <span key={id}>{place > 0 && ', '}<code>{id}</code></span>)}
  </>
}

/** What the removal of an entry does. */
export const OfRemoval = ({ path, name }: { path: string, name: string }) => {
  const [told, setTold] = useState<Disconnects | 'unknown'>()
  useEffect(() => { void tried(path, name).catch(() => 'unknown' as const).then(setTold) }, [])
  if (!TRIED.includes(path)) return null
  return <span role="status">{told === undefined ? 'Checking which clients this disconnects …' : <Consequence told={told}/>}</span>
}
