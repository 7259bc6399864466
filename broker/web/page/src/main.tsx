// The live page: which view is shown, and who looks at it.
import { render } from 'preact'
import { useEffect, useState } from 'preact/hooks'
import { ask, useLive } from './api'
import type { Cluster } from './answers'
import { AuditView } from './audit'
import { Client } from './client'
import { Clients } from './clients'
import { Events } from './events'
import { Health } from './health'
import { Messages } from './messages'
import { OneNode } from './node'
import { Overview } from './overview'
import { number, Trouble } from './parts'
import { FleetView } from './presence'
import { GroupListView, GroupView } from './presence-groups'
import { Registry, REGISTRIES } from './registry'
import { Me, Needed, type SignIn } from './role'
import { SharedGroupListView, SharedGroupView } from './shared-groups'
import { Account, Behind, comeBack, Login, OnlyFor } from './signin'
import './style.css'

const VIEWS: [string, string][] = [['', 'Overview'], ['clients', 'Clients'], ['presence', 'Presence'], ['messages', 'Messages'], ['shared-groups', 'Shared groups'], ['events', 'Events'], ...REGISTRIES.map(({ path, title }): [string, string] => [path, title]), ['audit', 'Audit']]

let turns = 0

/** `turn` is another one after each click on a link, also on the one that was clicked last. */
const place = () => {
  const [path, given] = location.hash.replace(/^#\/?/, '').split('?')
  const [named, ...rest] = path.split('/')
  // As older links have it.
  const view = named === 'sessions' ? 'clients' : named
  return { view, item: rest.length === 0 ? undefined : decodeURIComponent(rest.join('/')), given: new URLSearchParams(given ?? ''), turn: turns++ }
}

const View = ({ at, cluster }: { at: ReturnType<typeof place>, cluster?: Cluster }) => {
  const registry = REGISTRIES.find(({ path }) => path === at.view)
  if (registry !== undefined) return <Needed.Provider value="admin"><OnlyFor needs="admin"/><Registry key={registry.path} registry={registry}/></Needed.Provider>
  if (at.view === 'clients' && at.item !== undefined) return <Client key={at.item} id={at.item} cluster={cluster} given={at.given}/>
  if (at.view === 'clients') return <Clients key={at.turn} cluster={cluster} given={at.given}/>
  if (at.view === 'presence') return <FleetView key={at.turn} given={at.given}/>
  if (at.view === 'presence-groups') return at.item === undefined ? <GroupListView/> : <GroupView key={at.item} name={at.item} given={at.given}/>
  if (at.view === 'messages') return <Behind role="operator"><Messages key={at.turn} given={at.given}/></Behind>
  if (at.view === 'shared-groups') return at.item === undefined ? <SharedGroupListView/> : <SharedGroupView key={at.item} name={at.item} filter={at.given.get('filter')}/>
  if (at.view === 'events') return <Events/>
  if (at.view === 'audit') return <AuditView key={at.turn} given={at.given}/>
  if (at.view === 'nodes' && at.item !== undefined) return <OneNode key={at.item} name={at.item} cluster={cluster}/>
  return <Overview cluster={cluster} given={at.given}/>
}

const App = () => {
  const [at, setAt] = useState(place())
  const live = useLive(signal => ask<Cluster>('cluster?hash=false', { signal }), 'cluster', 500)
  const me = useLive(signal => ask<SignIn>('signin', { signal }), 'signin', 60_000)
  useEffect(() => {
    const go = () => setAt(place())
    addEventListener('hashchange', go)
    return () => removeEventListener('hashchange', go)
  }, [])
  const section = at.view === 'presence-groups' ? 'presence' : at.view
  const title = at.item ?? VIEWS.find(([path]) => path === section)?.[1] ?? 'Overview'
  useEffect(() => { document.title = `${title} – Rollcall` }, [title])
  const again = () => { live.again(); me.again() }
  if (live.problem?.status === 401) return me.value === undefined ? <Trouble problem={me.problem}/> : <Login ways={me.value} done={again}/>
  const { value: cluster, problem } = live
  return <Me.Provider value={me.value}>
    <a class="skip" href="#content" onClick={event => { event.preventDefault(); document.getElementById('content')!.focus() }}>Skip to content</a>
    <header>
      <a class="name" href="#/"><img src="/icon.svg" alt="" width="24" height="24"/> Rollcall</a>
      <nav aria-label="Views">{VIEWS.map(([path, name]) => <a key={path} href={`#/${path}`} aria-current={section === path ? 'page' : undefined}>{name}</a>)}</nav>
      {cluster !== undefined && <p class="state"><strong>{number(cluster.connections)}</strong> connected, <strong>{number(cluster.sessions)}</strong> sessions, as <strong>{cluster.node}</strong> sees it</p>}
      {me.value !== undefined && <Account me={me.value} done={again}/>}
    </header>
    <main id="content" tabIndex={-1}>
      <Trouble problem={problem}/>
      {cluster !== undefined && <Health cluster={cluster}/>}
      <View at={at} cluster={cluster}/>
    </main>
  </Me.Provider>
}

comeBack()
render(<App/>, document.getElementById('page')!)
