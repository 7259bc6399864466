// Who has changed what over HTTP, on all nodes.
import { useEffect, useState } from 'preact/hooks'
import { ask, query, useLive } from './api'
import { Badge, Pages, Table, Time, Trouble } from './parts'

interface Change {
  time: number, user: string | null, role: string | null, address: string | null, forwarded_for: string | null, node: string,
  method: string, path: string, what: string, status: number | null,
}

interface Audit { items: Change[], next: string | null, missing: string[] }

const ROWS = 50

const result = (status: number | null) => {
  if (status === null) return 'unknown'
  if (status < 400) return 'done'
  return status < 500 ? 'refused' : 'failed'
}

export const AuditView = ({ given }: { given: URLSearchParams }) => {
  const [search, setSearch] = useState(given.get('search') ?? '')
  const [cursors, setCursors] = useState<string[]>([])
  const cursor = cursors.at(-1)
  const live = useLive(signal => ask<Audit>(query('audit', { search, limit: ROWS, cursor }), { signal }), JSON.stringify([search, cursor]), 3_000)
  useEffect(() => history.replaceState(null, '', query('#/audit', { search })), [search])
  return <>
    <h1>Audit</h1>
    <p class="quiet">Changes made on this page, by <code>rollcall ctl</code> or with other programs. What programs publish is not listed.</p>
    <form class="filters" role="search" onSubmit={event => event.preventDefault()}>
      <label>Search <input class="wide" type="search" value={search} placeholder="a name, an address, a node, or what was done" autocomplete="off" spellcheck={false}
        onInput={event => { setSearch(event.currentTarget.value); setCursors([]) }}/></label>
    </form>
    <Trouble problem={live.problem}/>
    {live.value?.missing.map(node => <p key={node} class="trouble" role="status">{node} does not answer: what was changed through it is missing here.</p>)}
    <Table name="Audit" items={live.value?.items} keyOf={change => `${change.time} ${change.node} ${change.path}`} empty="No changes recorded." columns={[
      { head: 'Time', cell: change => <Time at={change.time}/> },
      { head: 'Principal', cell: change => <>{change.user ?? 'anybody'}{change.role !== null && ` (${change.role})`}</> },
      { head: 'Change', cell: change => <span title={`${change.method} ${change.path}`}>{change.what}</span> },
      { head: 'Result', cell: change => <span title={change.status === null ? 'The caller disconnected before the response.' : `HTTP status ${change.status}`}><Badge word={result(change.status)}/></span> },
      { head: 'From', cell: change => change.forwarded_for === null ? change.address ?? '–' : `${change.forwarded_for}, by ${change.address}` },
      { head: 'Node', cell: change => change.node },
    ]}/>
    <Pages cursors={cursors} next={live.value?.next} go={setCursors}/>
  </>
}
