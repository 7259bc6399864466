// Changes to a shared group: the form that declares or edits it, and the confirmations for purging and deleting.
import { useState } from 'preact/hooks'
import { ask, query, type Problem } from './api'
import type { Group, Item } from './entry'
import { Editor, type Editable } from './form'
import { Act, number } from './parts'
import { useMay } from './role'
import {
  SHARED_GROUPS_LINK, SHARED_GROUPS_PATH, sharedGroupLink, sharedGroupPath, sharedSubscription, type SharedGroup, type SharedGroupDetails,
} from './shared-groups-api'

const SHARED_GROUP_FORM: Group[] = [
  { legend: 'Subscription', fields: [
    { name: 'filter', label: 'Topic filter', kind: 'text', needed: true, help: 'Such as `plant/+/telemetry`. Members subscribe to `$share/NAME/FILTER`.' },
    { name: 'strategy', label: 'Strategy', kind: 'choice', fallback: '', options: [
      ['', 'Default (shared.strategy)'],
      ['round_robin', 'round_robin: members take turns'],
      ['client', 'client: in order per publisher'],
      ['topic', 'topic: in order per topic'],
    ] },
  ] },
  { legend: 'Limits', rare: true, fields: [
    { name: 'max_messages', label: 'Message limit', kind: 'number', least: 1, help: 'Left empty: `shared.max_messages` applies.' },
    { name: 'max_bytes', label: 'Size limit', kind: 'text', help: 'In bytes, or such as `512MiB`. Left empty: `shared.max_bytes` applies.' },
    { name: 'overflow', label: 'Overflow', kind: 'choice', fallback: '', options: [
      ['', 'Default (inbox.overflow)'],
      ['drop_oldest', 'Drop the oldest messages'],
      ['drop_newest', 'Drop new messages'],
    ] },
  ] },
  { legend: 'Redelivery', rare: true, fields: [
    { name: 'ack_timeout', label: 'Acknowledgement timeout', kind: 'text', help: 'Such as `30s`. An unacknowledged message then goes to another member. Left empty: `shared.ack_timeout` applies.' },
    { name: 'max_deliveries', label: 'Delivery limit', kind: 'number', least: 1, help: 'After this many failed deliveries, a message goes to `$dead-letter/NAME/TOPIC`. Left empty: `shared.max_deliveries` applies.' },
  ] },
]

/** Without a filter, the API selects the declared group of a name. It responds with 400 if there are only several undeclared ones. */
const isDeclared = (name: string) => ask<SharedGroup>(sharedGroupPath(name)).then(group => group.declared, (problem: Problem) => {
  if (problem.status === 404 || problem.status === 400) return false
  throw problem
})

const SHARED_GROUP_EDITABLE: Editable = {
  path: SHARED_GROUPS_PATH, key: 'name', one: 'declared group', named: 'Name', form: SHARED_GROUP_FORM, exists: isDeclared,
}

/** Opens the form for a new group, or for `group`. Saving leads to the saved group, whose name or filter may differ from `group`'s. */
export const DeclareButton = ({ group, done }: { group?: SharedGroupDetails, done: () => void }) => {
  // Copied when the form opens, so that polling does not change what is being edited.
  const [form, setForm] = useState<{ item?: Item, initial?: Item }>()
  if (!useMay('admin')) return null
  const open = () => setForm(group?.declared ? { item: { ...group.declaration, name: group.name } } : { initial: group && { name: group.name, filter: group.filter } })
  const showSaved = ({ name, filter }: Item) => {
    location.hash = sharedGroupLink({ name, filter })
    done()
  }
  return <>
    <button type="button" onClick={open}>{group?.declared ? 'Edit' : 'Declare group'}</button>
    {form !== undefined && <Editor list={SHARED_GROUP_EDITABLE} {...form} close={() => setForm(undefined)} done={showSaved}/>}
  </>
}

const queuedMessages = ({ queued }: SharedGroup) => {
  if (queued === null) return 'all queued messages'
  return `${number(queued)} queued ${queued === 1 ? 'message' : 'messages'}`
}

export const PurgeButton = ({ group, done }: { group: SharedGroup, done: (purged: number) => void }) => {
  const purge = async () => {
    const { purged } = await ask<{ purged: number }>(query(`${sharedGroupPath(group.name)}/purge`, { filter: group.filter }), { method: 'POST' })
    done(purged)
  }
  return <Act label="Purge" danger needs="admin" question={`Purge ${sharedSubscription(group)}?`} act={purge}
    consequence={<>Permanently deletes <strong>{queuedMessages(group)}</strong>, including unacknowledged ones. The group and its members stay.</>}/>
}

const DeleteConsequence = ({ group }: { group: SharedGroup }) => {
  const messages = <strong>{queuedMessages(group)}</strong>
  if (group.members === 0) return <>Permanently deletes the group and {messages}. New messages are no longer queued for it.</>
  return <>
    Removes the declaration and its settings. Members stay subscribed, but the queue with {messages} is deleted when the last
    member's session ends. Until then it has the limits of an undeclared group, which can drop messages.
  </>
}

export const DeleteButton = ({ group, done }: { group: SharedGroup, done: () => void }) => {
  const remove = async () => {
    await ask(sharedGroupPath(group.name), { method: 'DELETE' })
    if (group.members === 0) location.hash = SHARED_GROUPS_LINK
  }
  return <Act label="Delete" danger needs="admin" question={`Delete ${sharedSubscription(group)}?`} act={remove} done={done}
    consequence={<DeleteConsequence group={group}/>}/>
}
