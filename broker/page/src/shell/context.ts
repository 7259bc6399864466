// State that every view can read: the cluster's status and the user's role.
import { createContext } from 'preact'
import { useContext } from 'preact/hooks'
import type { Cluster, Role, SignIn } from '../api/types'

/** Each role includes the permissions of those before it. */
const ROLES: Role[] = ['metrics', 'viewer', 'operator', 'admin']

export const ClusterContext = createContext<Cluster | undefined>(undefined)
export const SignInContext = createContext<SignIn | undefined>(undefined)

export const useCluster = () => useContext(ClusterContext)

/** Returns whether the user has at least this role. It only selects what is shown: the node checks every request. */
export const useHasRole = (required: Role) => {
  const role = useContext(SignInContext)?.role
  return !role || ROLES.indexOf(role) >= ROLES.indexOf(required)
}
