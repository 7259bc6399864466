// Registered clients, and the groups, topic spaces and permissions that authorize them.
// biome-ignore-all lint/suspicious/noTemplateCurlyInString: these are the broker's template variables
import { Boxes, Hash, IdCard, KeyRound } from 'lucide-preact'
import type { Resource } from '../../forms/resource-table'
import { StatusBadge } from '../../ui/feedback'
import { CodeList, Time } from '../../ui/text'

const NAME_COLUMN = { header: 'Name', cell: ({ name }: { name: string }) => <strong>{name}</strong> }

export const REGISTERED_CLIENTS: Resource<'clients'> = {
  path: 'clients',
  title: 'Registered clients',
  noun: 'registered client',
  plural: 'registered clients',
  icon: IdCard,
  isSearchable: true,
  description: 'Their attributes put them into client groups, which have permissions.',
  emptyHint:
    'Register clients to authorize them by their attributes. Clients that policies allow need no registration.',
  deleteConsequence: 'Its connections are closed, and its sessions end.',
  sections: [
    {
      title: 'Client',
      fields: [
        {
          name: 'state',
          label: 'Status',
          kind: 'select',
          defaultValue: 'Enabled',
          options: [
            ['Enabled', 'Enabled'],
            ['Disabled', 'Disabled'],
          ],
          help: 'A disabled client is disconnected and refused.',
        },
        {
          name: 'attributes',
          label: 'Attributes',
          kind: 'typed-map',
          help: 'Strings, integers, or lists such as `["a", "b"]`. Quote digits to make them a string.',
        },
      ],
    },
  ],
  columns: [
    NAME_COLUMN,
    {
      header: 'Status',
      cell: (client) => <StatusBadge status={client.state === 'Disabled' ? 'disabled' : 'enabled'} />,
    },
    {
      header: 'Attributes',
      desktopOnly: true,
      cell: (client) => (
        <CodeList
          values={Object.entries(client.attributes ?? {}).map(([name, value]) => `${name}=${JSON.stringify(value)}`)}
        />
      ),
    },
    { header: 'Updated', desktopOnly: true, cell: (client) => <Time at={client.updated_at} /> },
  ],
}

export const CLIENT_GROUPS: Resource<'client-groups'> = {
  path: 'client-groups',
  title: 'Client groups',
  noun: 'client group',
  plural: 'client groups',
  icon: Boxes,
  description: 'Registered clients whose attributes match a query.',
  emptyHint: 'Add a group with a query such as `attributes.type = "pump"`, then give it a permission.',
  deleteConsequence: 'Its members lose the group’s permissions, and those that use them are disconnected.',
  sections: [
    {
      title: 'Members',
      fields: [
        {
          name: 'query',
          label: 'Query',
          kind: 'text',
          required: true,
          help: 'For example `attributes.type = "pump" and attributes.floor IN [1, 2]`.',
        },
      ],
    },
  ],
  columns: [NAME_COLUMN, { header: 'Query', cell: (group) => <code>{group.query}</code> }],
}

export const TOPIC_SPACES: Resource<'topic-spaces'> = {
  path: 'topic-spaces',
  title: 'Topic spaces',
  noun: 'topic space',
  plural: 'topic spaces',
  icon: Hash,
  description: 'Sets of topics that permissions refer to.',
  emptyHint: 'Add a topic space, then give a client group a permission for it.',
  deleteConsequence: 'Permissions for it no longer apply, and clients that use them are disconnected.',
  sections: [
    {
      title: 'Topics',
      fields: [
        {
          name: 'templates',
          label: 'Topic filters',
          kind: 'list',
          required: true,
          help: 'Up to ten. May contain `${client.authenticationName}` and `${client.attributes.NAME}`.',
        },
      ],
    },
  ],
  columns: [NAME_COLUMN, { header: 'Topics', cell: (space) => <CodeList values={space.templates} /> }],
}

export const PERMISSIONS: Resource<'permission-bindings'> = {
  path: 'permission-bindings',
  title: 'Permissions',
  noun: 'permission',
  plural: 'permissions',
  icon: KeyRound,
  description: 'Each allows a client group to publish or subscribe in a topic space.',
  emptyHint: 'Create a client group and a topic space, then connect them with a permission.',
  deleteConsequence: 'Clients that depend on this permission are disconnected.',
  sections: [
    {
      title: 'Grant',
      fields: [
        {
          name: 'client_group',
          label: 'Client group',
          kind: 'text',
          required: true,
          help: '`$all` means all registered clients.',
        },
        {
          name: 'permission',
          label: 'Permission',
          kind: 'select',
          required: true,
          options: [
            ['Publisher', 'Publisher'],
            ['Subscriber', 'Subscriber'],
          ],
        },
        { name: 'topic_space', label: 'Topic space', kind: 'text', required: true },
      ],
    },
  ],
  columns: [
    NAME_COLUMN,
    { header: 'Client group', cell: (binding) => binding.client_group },
    { header: 'Permission', cell: (binding) => binding.permission },
    { header: 'Topic space', cell: (binding) => binding.topic_space },
  ],
}
