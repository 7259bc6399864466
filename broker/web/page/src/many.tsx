// What is done with all clients that a search shows: those that are counted when it is asked for, and no others.
import { useState } from 'preact/hooks'
import { ask, query, type Page } from './api'
import type { Session } from './answers'
import { clients as counted } from './consequence'
import { Dialog, number, Trouble, useChange } from './parts'
import { useMay } from './role'

/** Clients of one request. */
const AT_ONCE = 1_000
const MOST = 100_000

interface Action { label: string, action: string, danger?: boolean, online?: boolean, consequence: string }

const ACTIONS: Action[] = [
  { label: 'Disconnect', action: 'disconnect', online: true, consequence: 'Their connections are closed. Most clients come back by themselves.' },
  { label: 'Block', action: 'block', danger: true, consequence: 'Each of them gets a block rule of its own, which keeps it out until somebody removes the rule.' },
  { label: 'Forget', action: 'forget', danger: true, consequence: 'Disconnects the clients and permanently deletes their sessions, subscriptions and queued messages.' },
]

const clientsOf = async (wanted: Record<string, string>) => {
  const found: string[] = []
  let cursor: string | null = null
  do {
    const page: Page<Session> = await ask(query('sessions', { ...wanted, limit: AT_ONCE, cursor }))
    found.push(...page.items.map(session => session.clientid))
    cursor = page.next
  } while (cursor !== null && found.length <= MOST)
  return found
}

const Question = ({ action, clients, close, done }: { action: Action, clients: string[], close: () => void, done: () => void }) => {
  const [reached, setReached] = useState(0)
  const { busy, problem, carryOut } = useChange(done)
  const count = counted(clients.length)
  const act = async () => {
    for (let from = reached; from < clients.length; from += AT_ONCE) {
      await ask('sessions', { method: 'POST', body: { action: action.action, clientids: clients.slice(from, from + AT_ONCE) } })
      setReached(from + AT_ONCE)
    }
  }
  const few = clients.slice(0, 5).map(id => id || '(empty)').join(', ')
  if (clients.length === 0) return <Dialog title={`${action.label} nobody`} close={close}>
    <p>{action.online ? 'None of these clients is connected.' : 'No client matches any more.'}</p>
    <p class="buttons"><button type="button" onClick={close}>Close</button></p>
  </Dialog>
  if (clients.length > MOST) return <Dialog title="Too many clients" close={close}>
    <p>More than {number(MOST)} clients match. Search for fewer, or enter a block rule for their users or addresses.</p>
    <p class="buttons"><button type="button" onClick={close}>Close</button></p>
  </Dialog>
  return <Dialog title={`${action.label} ${count}?`} close={close}>
    <p>{few}{clients.length > 5 && ` and ${number(clients.length - 5)} more`}</p>
    <p>{action.consequence}</p>
    <Trouble problem={problem}/>
    <p class="buttons">
      {busy && clients.length > AT_ONCE && <span role="status">{number(reached)} of {number(clients.length)}</span>}
      <button type="button" onClick={close}>{busy ? 'Close' : 'Cancel'}</button>
      <button type="button" class={action.danger ? 'danger' : 'main'} disabled={busy} onClick={() => carryOut(act)}>{action.label} {count}</button>
    </p>
  </Dialog>
}

/** Buttons for all clients that are `wanted`. */
export const ManyClients = ({ wanted, done }: { wanted: Record<string, string>, done: () => void }) => {
  const may = useMay('admin')
  const [asked, setAsked] = useState<{ action: Action, clients: string[] }>()
  const counting = useChange(() => {})
  const count = (action: Action) => counting.carryOut(async () =>
    setAsked({ action, clients: await clientsOf(action.online ? { ...wanted, online: 'true' } : wanted) }))
  if (!may) return null
  return <>
    {ACTIONS.filter(action => !(action.online && wanted.online === 'false')).map(action =>
      <button type="button" key={action.action} class={action.danger ? 'danger' : ''} disabled={counting.busy} onClick={() => count(action)}>{action.label} all …</button>)}
    <Trouble problem={counting.problem}/>
    {asked !== undefined && <Question {...asked} close={() => setAsked(undefined)} done={() => { setAsked(undefined); done() }}/>}
  </>
}
