// Signing in and out.
import { CircleUser, LogOut } from 'lucide-preact'
import { useContext, useEffect, useState } from 'preact/hooks'
import { ApiError, hasStatus, request } from '../api/client'
import { useMutation } from '../api/mutation'
import type { SignIn } from '../api/types'
import { ErrorAlert } from '../ui/feedback'
import { messageStream } from '../views/messages/stream'
import { SignInContext } from './context'

/** The key in `sessionStorage` of the route to return to from the OpenID Connect provider. */
const RETURN_ROUTE_KEY = 'rollcall-return-route'

/** Returns to the view at which a sign-in began. Must be called before the first render. */
export const restoreRouteAfterSignIn = () => {
  const route = sessionStorage.getItem(RETURN_ROUTE_KEY)
  sessionStorage.removeItem(RETURN_ROUTE_KEY)
  if (route !== null && location.hash === '') location.hash = route
}

const TokenForm = ({ isOnlyMethod, onSignIn }: { isOnlyMethod: boolean; onSignIn: () => void }) => {
  const [token, setToken] = useState('')
  const { error, run } = useMutation(onSignIn)
  const signIn = () =>
    request('signin', { method: 'POST', token }).catch((cause) => {
      throw hasStatus(cause, 401) ? new ApiError(401, 'Invalid token. Check that you have entered all of it.') : cause
    })
  const submit = (event: SubmitEvent) => {
    event.preventDefault()
    void run(signIn)
  }
  return (
    <form onSubmit={submit}>
      <label>
        Token
        <input
          type="password"
          autocomplete="current-password"
          autofocus={isOnlyMethod}
          value={token}
          onInput={(event) => setToken(event.currentTarget.value)}
        />
      </label>
      <ErrorAlert error={error} />
      <button type="submit" class={isOnlyMethod ? 'primary' : ''} disabled={token === ''}>
        Sign in
      </button>
      <p class="muted">
        Use the value of <code>http.token</code>, <code>http.operator_token</code> or <code>http.viewer_token</code>.
      </p>
    </form>
  )
}

export const SignInView = ({ methods, onSignIn }: { methods: SignIn; onSignIn: () => void }) => {
  // The next user may not be allowed to read the messages that the last one received.
  useEffect(() => messageStream.reset(), [])
  return (
    <main class="login">
      <img src="/icon.svg" alt="" width="44" height="44" />
      <h1>Sign in to Rollcall</h1>
      {methods.start && (
        <a
          class="button primary"
          href={methods.start}
          onClick={() => sessionStorage.setItem(RETURN_ROUTE_KEY, location.hash)}
        >
          Sign in with {methods.provider}
        </a>
      )}
      {(methods.token || !methods.start) && <TokenForm isOnlyMethod={!methods.start} onSignIn={onSignIn} />}
    </main>
  )
}

export const Account = ({ onSignOut }: { onSignOut: () => void }) => {
  const signIn = useContext(SignInContext)
  const { error, run } = useMutation()
  if (!signIn?.user) return null
  const signOut = () => request('signin', { method: 'DELETE' }).finally(onSignOut)
  return (
    <>
      <ErrorAlert error={error} />
      <div class="account">
        <CircleUser />
        <p>
          <strong>{signIn.user}</strong> <span>{signIn.role}</span>
        </p>
        <button type="button" class="icon-button" aria-label="Sign out" title="Sign out" onClick={() => run(signOut)}>
          <LogOut />
        </button>
      </div>
    </>
  )
}
