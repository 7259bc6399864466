// Signing in and out, and what is said to those who may not do something.
import type { ComponentChildren } from 'preact'
import { useEffect, useState } from 'preact/hooks'
import { ask, Problem } from './api'
import { live as messages } from './live'
import { Trouble } from './parts'
import { useMay, type Role, type SignIn } from './role'

// The view to come back to from the provider. Gone with the tab.
const PLACE = 'rollcall-place'

/** To be called once, before anything is shown. */
export const comeBack = () => {
  const place = sessionStorage.getItem(PLACE)
  sessionStorage.removeItem(PLACE)
  if (place !== null && location.hash === '') location.hash = place
}

const WithToken = ({ first, done }: { first: boolean, done: () => void }) => {
  const [token, change] = useState('')
  const [problem, setProblem] = useState<Problem>()
  const signIn = async (event: SubmitEvent) => {
    event.preventDefault()
    setProblem(undefined)
    try {
      await ask('signin', { method: 'POST', token })
      done()
    } catch (cause) {
      const unknown = !(cause instanceof Problem) || cause.status === 401
      setProblem(unknown ? new Problem(401, 'This token is not known here. It has to be the node\'s http.token, http.operator_token or http.viewer_token, in full.') : cause)
    }
  }
  return <>
    <form onSubmit={signIn}>
      <label>Token <input type="password" autocomplete="current-password" autofocus={first} value={token} onInput={event => change(event.currentTarget.value)}/></label>
      <button class="main" disabled={token === ''}>Sign in</button>
    </form>
    <Trouble problem={problem}/>
    <p class="quiet">It is the node's <code>http.token</code>, or <code>http.operator_token</code> to keep the cluster running, or <code>http.viewer_token</code> to look only.</p>
  </>
}

export const Login = ({ ways, done }: { ways: SignIn, done: () => void }) => {
  // Whoever comes next may not be allowed to read them.
  useEffect(() => messages.forget(), [])
  return <main class="login">
    <h1>Rollcall</h1>
    {ways.start !== null && <p><a class="button main" href={ways.start} onClick={() => sessionStorage.setItem(PLACE, location.hash)}>Sign in at {ways.provider}</a></p>}
    {ways.start !== null && ways.token && <p class="quiet">Or with a token:</p>}
    {(ways.token || ways.start === null) && <WithToken first={ways.start === null} done={done}/>}
  </main>
}

/** Who is signed in, and the way out. */
export const Account = ({ me, done }: { me: SignIn, done: () => void }) => {
  const [problem, setProblem] = useState<Problem>()
  if (me.user === null) return null
  const leave = () => ask('signin', { method: 'DELETE' }).then(done, cause => { setProblem(cause); done() })
  return <>
    <p class="me"><strong>{me.user}</strong> ({me.role})</p>
    <button type="button" onClick={leave}>Sign out</button>
    <Trouble problem={problem}/>
  </>
}

/** Says it where somebody's role is not enough to change anything. */
export const OnlyFor = ({ needs }: { needs: Role }) =>
  useMay(needs) ? null : <p class="quiet" role="note">Read-only. Changes need the role {needs}.</p>

/** What somebody's role is not enough to see. */
export const Behind = ({ role, children }: { role: Role, children: ComponentChildren }) =>
  useMay(role) ? <>{children}</> : <p class="trouble" role="note">You need the role {role} to read and publish messages.</p>
