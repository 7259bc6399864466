// The paths of shared groups in the API, and the links to their views.
import { withQuery } from '../../api/client'
import type { SharedGroup } from '../../api/types'

export const SHARED_GROUPS_PATH = 'shared-groups'
export const SHARED_GROUPS_LINK = `#/${SHARED_GROUPS_PATH}`

/** Identifies a group. The same name with another filter is another group. */
type SharedGroupId = Pick<SharedGroup, 'name' | 'filter'>

export const sharedGroupPath = (name: string) => `${SHARED_GROUPS_PATH}/${encodeURIComponent(name)}`

export const sharedGroupLink = ({ name, filter }: SharedGroupId) => withQuery(`#/${sharedGroupPath(name)}`, { filter })

/** Returns the topic filter that members subscribe to. */
export const sharedSubscription = ({ name, filter }: SharedGroupId) => `$share/${name}/${filter}`
