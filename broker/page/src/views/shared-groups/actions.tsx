// Changes to a shared group: the form that declares or edits it, and the confirmations for purging and deleting.
import { useState } from 'preact/hooks'
import { ApiError, get, hasStatus, request, withQuery } from '../../api/client'
import type { PostResponse, SharedGroup, SharedGroupDetails } from '../../api/types'
import type { EditableResource } from '../../forms/draft'
import { Editor, type EditTarget } from '../../forms/editor'
import type { FormSection, FormValues } from '../../forms/model'
import { tenantSection } from '../../forms/tenant'
import { useHasRole } from '../../shell/context'
import { tenantPrefix, useTenant } from '../../shell/tenant'
import { ConfirmButton } from '../../ui/dialog'
import { formatCount } from '../../ui/format'
import {
  fullGroupName,
  SHARED_GROUPS_LINK,
  SHARED_GROUPS_PATH,
  sharedGroupLink,
  sharedGroupPath,
  sharedSubscription,
  splitTenant,
} from './links'

const SHARED_GROUP_FORM: FormSection[] = [
  {
    title: 'Subscription',
    fields: [
      {
        name: 'filter',
        label: 'Topic filter',
        kind: 'text',
        required: true,
        help: 'Such as `plant/+/telemetry`. Members subscribe to `$share/NAME/FILTER`.',
      },
      {
        name: 'strategy',
        label: 'Strategy',
        kind: 'select',
        placeholder: 'Default (shared.strategy)',
        options: [
          ['round_robin', 'round_robin: members take turns'],
          ['client', 'client: in order per publisher'],
          ['topic', 'topic: in order per topic'],
        ],
      },
    ],
  },
  tenantSection('The members are clients of this tenant. Write the filter as they see it.'),
  {
    title: 'Limits',
    isCollapsed: true,
    fields: [
      { name: 'max_messages', label: 'Message limit', kind: 'number', min: 1, help: 'Default: `shared.max_messages`.' },
      {
        name: 'max_bytes',
        label: 'Size limit',
        kind: 'text',
        help: 'In bytes, or such as `512MiB`. Default: `shared.max_bytes`.',
      },
      {
        name: 'overflow',
        label: 'Overflow',
        kind: 'select',
        placeholder: 'Default (shared.overflow)',
        options: [
          ['drop_oldest', 'Drop the oldest messages'],
          ['drop_newest', 'Drop new messages'],
          ['reject', 'Refuse the publisher'],
        ],
      },
      {
        name: 'max_dead_letters',
        label: 'Dead letter limit',
        kind: 'number',
        min: 1,
        help: 'Default: `shared.max_dead_letters`.',
      },
    ],
  },
  {
    title: 'Redelivery',
    isCollapsed: true,
    fields: [
      {
        name: 'ack_timeout',
        label: 'Acknowledgement timeout',
        kind: 'text',
        help: 'Such as `30s`. An unacknowledged message then goes to another member. Default: `shared.ack_timeout`.',
      },
      {
        name: 'max_deliveries',
        label: 'Delivery limit',
        kind: 'number',
        min: 1,
        help: 'After this many failed deliveries, a message becomes a dead letter. Default: `shared.max_deliveries`.',
      },
      {
        name: 'retry_backoff',
        label: 'Retry backoff',
        kind: 'text',
        help: 'Such as `1s`. It doubles with each failed delivery. Default: `shared.retry_backoff`.',
      },
      {
        name: 'on_error_ack',
        label: 'PUBACK with an error code',
        kind: 'select',
        placeholder: 'Default (remove the message)',
        options: [
          ['remove', 'Remove the message'],
          ['retry', 'Retry the message'],
          ['dead_letter', 'Make it a dead letter'],
        ],
      },
    ],
  },
]

/** Without a filter, the API selects the declared group of a name. It responds with 400 if there are only several undeclared ones. */
const isDeclared = (name: string) =>
  get('shared-groups/{name}', { name }).then(
    (group) => group.declared,
    (cause) => {
      if (hasStatus(cause, 400, 404)) return false
      throw cause
    },
  )

const tenantOf = (values: FormValues) => String(values.tenant ?? '')

const DECLARED_GROUPS: EditableResource = {
  path: SHARED_GROUPS_PATH,
  noun: 'declared group',
  sections: SHARED_GROUP_FORM,
  exists: (name, body) => isDeclared(fullGroupName(tenantOf(body), name)),
}

/** The tenant is part of a group's name, so saving with another one would not change this group, or would break it. */
const withFixedTenant = (tenant: string): EditableResource => ({
  ...DECLARED_GROUPS,
  save: async (name, body) => {
    if (tenantOf(body) !== tenant) throw new ApiError(422, 'tenant: it cannot be changed. Declare a new group instead.')
    return request(sharedGroupPath(name), { method: 'PUT', body })
  },
})

/** Opens the form for a new group, or for `group`. Saving leads to the saved group, whose name or filter may differ from `group`'s. */
export const DeclareButton = ({ group, onDone }: { group?: SharedGroupDetails; onDone: () => void }) => {
  // Copied when the form opens, so that polling does not change what is being edited.
  const [target, setTarget] = useState<EditTarget>()
  const chosenTenant = useTenant()
  if (!useHasRole('admin')) return null
  const open = () => {
    const entry = group ? { ...splitTenant(group), name: group.name, ...group.declaration } : { tenant: chosenTenant }
    setTarget({ entry, isNew: !group?.declared })
  }
  const resource = group && target ? withFixedTenant(tenantOf(target.entry)) : DECLARED_GROUPS
  const showSaved = (name: string, body: FormValues) => {
    const tenant = tenantOf(body)
    location.hash = sharedGroupLink({ name: fullGroupName(tenant, name), filter: tenantPrefix(tenant) + body.filter })
    onDone()
  }
  return (
    <>
      <button type="button" class={group ? undefined : 'primary'} onClick={open}>
        {group?.declared ? 'Edit' : 'Declare group'}
      </button>
      {target && <Editor resource={resource} {...target} onClose={() => setTarget(undefined)} onSaved={showSaved} />}
    </>
  )
}

const queuedMessages = ({ queued }: SharedGroup) =>
  typeof queued === 'number' ? formatCount(queued, 'queued message') : 'all queued messages'

export const PurgeButton = ({ group, onDone }: { group: SharedGroup; onDone: (purged: number) => void }) => {
  const purge = async () => {
    const path = withQuery(`${sharedGroupPath(group.name)}/purge`, { filter: group.filter })
    const { purged } = await request<PostResponse<'shared-groups/{name}/purge'>>(path, { method: 'POST' })
    onDone(purged)
  }
  return (
    <ConfirmButton
      label="Purge"
      requires="admin"
      isDestructive
      question={`Purge ${sharedSubscription(group)}?`}
      action={purge}
    >
      Permanently deletes <strong>{queuedMessages(group)}</strong>, including unacknowledged ones. The group, its
      members and its dead letters stay.
    </ConfirmButton>
  )
}

const DeleteConsequence = ({ group }: { group: SharedGroup }) => {
  const messages = <strong>{queuedMessages(group)}</strong>
  if (group.members === 0)
    return (
      <>Permanently deletes the group, {messages} and its dead letters. New messages are no longer queued for it.</>
    )
  return (
    <>
      Removes the declaration. Members stay subscribed, but the queue with {messages} is deleted when the last member's
      session ends. Until then it keeps its settings.
    </>
  )
}

export const DeleteButton = ({ group, onDone }: { group: SharedGroup; onDone: () => void }) => {
  const remove = async () => {
    await request(sharedGroupPath(group.name), { method: 'DELETE' })
    if (group.members === 0) location.hash = SHARED_GROUPS_LINK
  }
  return (
    <ConfirmButton
      label="Delete"
      requires="admin"
      isDestructive
      question={`Delete ${sharedSubscription(group)}?`}
      action={remove}
      onDone={onDone}
    >
      <DeleteConsequence group={group} />
    </ConfirmButton>
  )
}
