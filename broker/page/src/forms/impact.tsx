// Previews which clients a change of the access rules would disconnect.
import { useEffect, useState } from 'preact/hooks'
import { get, hasStatus } from '../api/client'
import type { GetResponse } from '../api/types'
import { formatCount } from '../ui/format'
import { CodeList } from '../ui/text'
import type { FormValues } from './model'

const PATHS_WITH_DRY_RUN = [
  'users',
  'policies',
  'block-rules',
  'clients',
  'client-groups',
  'topic-spaces',
  'permission-bindings',
]
const MAX_UNCONFIRMED_DISCONNECTS = 10

/** `unknown` if the entry does not fit into a URL. */
export type Impact = GetResponse<'access/dry-run'> | 'unknown'

/** Previews saving `body`, or deleting the entry if there is no body. Returns `undefined` for resources that disconnect nobody. */
export const previewImpact = async (path: string, name: string, body?: FormValues): Promise<Impact | undefined> => {
  if (!PATHS_WITH_DRY_RUN.includes(path)) return undefined
  // Any change of a user disconnects all its clients, and its password must not appear in a URL.
  const entry = path === 'users' ? undefined : JSON.stringify(body)
  return get('access/dry-run', { section: path, name, entry }).catch((cause) => {
    if (hasStatus(cause, 414, 431)) return 'unknown'
    throw cause
  })
}

export const needsConfirmation = (impact?: Impact) =>
  impact === 'unknown' || (impact !== undefined && impact.count + impact.uncertain > MAX_UNCONFIRMED_DISCONNECTS)

export const ImpactSummary = ({ impact }: { impact: Impact }) => {
  if (impact === 'unknown') return <>The node cannot predict which clients this disconnects.</>
  const { count, uncertain, examples, estimated } = impact
  if (count + uncertain === 0) return <>This disconnects no clients at the moment.</>
  const clients = (number: number) => `${estimated ? 'about ' : ''}${formatCount(number, 'client')}`
  return (
    <>
      {count > 0 && (
        <>
          This disconnects <strong>{clients(count)}</strong>.{' '}
        </>
      )}
      {uncertain > 0 && (
        <>
          It may {count > 0 && 'also '}disconnect {clients(uncertain)}, depending on their tokens or certificates.{' '}
        </>
      )}
      {examples.length < count + uncertain ? 'Examples' : 'Client IDs'}: <CodeList values={examples} />
    </>
  )
}

export const DeletionImpact = ({ path, name }: { path: string; name: string }) => {
  const [impact, setImpact] = useState<Impact>()
  useEffect(() => {
    previewImpact(path, name).then(setImpact, () => setImpact('unknown'))
  }, [path, name])
  if (!PATHS_WITH_DRY_RUN.includes(path)) return null
  return (
    <span role="status">{impact ? <ImpactSummary impact={impact} /> : 'Checking which clients this disconnects…'}</span>
  )
}
