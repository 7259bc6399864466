// Who looks at the page, and what they may do.
import { createContext } from 'preact'
import { useContext } from 'preact/hooks'

/** Each may also do what those before it may. */
const ROLES = ['metrics', 'viewer', 'operator', 'admin'] as const
export type Role = typeof ROLES[number]

export interface SignIn {
  user: string | null, role: Role | null, ends: number | null,
  /** How people can sign in. */
  token: boolean, provider: string | null, start: string | null,
}

export const Me = createContext<SignIn | undefined>(undefined)

/** What the changes in a view need, unless a button says something else. */
export const Needed = createContext<Role>('operator')

/** Whether whoever is signed in may do what needs this role. The node decides in any case: this is for what is shown. */
export const useMay = (needed?: Role) => {
  const [me, usual] = [useContext(Me), useContext(Needed)]
  return me === undefined || me.role === null || ROLES.indexOf(me.role) >= ROLES.indexOf(needed ?? usual)
}
