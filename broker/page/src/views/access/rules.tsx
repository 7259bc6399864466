// Policies, block rules and users: their tables and forms.
// biome-ignore-all lint/suspicious/noTemplateCurlyInString: these are the broker's template variables
import { Ban, ShieldCheck, Users } from 'lucide-preact'
import { createContext } from 'preact'
import { useContext } from 'preact/hooks'
import type { ListItem } from '../../api/types'
import { asList, type FieldHint, type FormField, type FormSection, type FormValues } from '../../forms/model'
import type { Resource } from '../../forms/resource-table'
import { tenantSection } from '../../forms/tenant'
import { Badge, StatusBadge } from '../../ui/feedback'
import { formatNumber, NO_VALUE } from '../../ui/format'
import { CodeList, Time } from '../../ui/text'

export const ACTION_LABELS = { connect: 'Connect', pub: 'Publish', sub: 'Subscribe', receive: 'Receive' }

const WILDCARD_HELP = '`*` and `?` are wildcards.'
const USERNAME_FIELD: FormField = { name: 'username', label: 'Username', kind: 'text', help: WILDCARD_HELP }
const CLIENT_ID_FIELD: FormField = {
  name: 'client_id',
  label: 'Client ID',
  kind: 'text',
  help: `Chosen by the client, so it proves nothing by default. ${WILDCARD_HELP}`,
}
const ADDRESS_FIELD: FormField = {
  name: 'ip',
  label: 'IP address',
  kind: 'text',
  help: 'An address, a network such as `10.0.0.0/8`, or a pattern such as `10.0.*`.',
}

const RULE_TENANT_SECTION = tenantSection(
  'Limits the rule to the clients of this tenant, or with `*` of any tenant. Write IDs and topics as they see them. Without a tenant, it applies to every client.',
)

/** Detects Mosquitto's `%c` and `%u`, which a policy would match as ordinary characters. */
export const mosquittoPlaceholderHint = (value: unknown): FieldHint | undefined => {
  const filters = asList(value).map(String)
  if (!filters.some((filter) => /%[cu]/.test(filter))) return undefined
  return {
    text: '`%c` and `%u` are matched literally here. Use `${ClientId}` and `${Username}` instead.',
    corrected: filters.map((filter) => filter.replaceAll('%c', '${ClientId}').replaceAll('%u', '${Username}')),
  }
}

const hasTopicAction = (values: FormValues) => asList(values.actions).some((action) => action !== 'connect')

/** Options that exist for rules imported from other brokers are only shown in policies that use them. */
const importedField = (field: FormField): FormField => ({
  ...field,
  when: (values) => values[field.name] !== undefined,
})

const POLICY_FORM: FormSection[] = [
  {
    title: 'Rule',
    fields: [
      {
        name: 'effect',
        label: 'Effect',
        kind: 'select',
        required: true,
        options: [
          ['allow', 'Allow'],
          ['deny', 'Deny'],
        ],
      },
      { name: 'actions', label: 'Actions', kind: 'checkboxes', required: true, options: Object.entries(ACTION_LABELS) },
      {
        name: 'priority',
        label: 'Priority',
        kind: 'number',
        defaultValue: 0,
        help: 'Lower numbers are checked first, and the first match decides.',
      },
    ],
  },
  RULE_TENANT_SECTION,
  {
    title: 'Clients',
    matchAllLabel: 'All clients',
    fields: [
      USERNAME_FIELD,
      CLIENT_ID_FIELD,
      ADDRESS_FIELD,
      importedField({ name: 'listeners', label: 'Listeners', kind: 'list', help: 'Only clients of these listeners.' }),
      importedField({
        name: 'anonymous',
        label: 'Authentication',
        kind: 'select',
        options: [
          [true, 'Anonymous clients only'],
          [false, 'Authenticated clients only'],
        ],
      }),
      importedField({
        name: 'literal',
        label: 'No wildcards',
        kind: 'checkbox',
        help: '`*` and `?` are ordinary characters.',
      }),
    ],
  },
  {
    title: 'Topics',
    matchAllLabel: 'All topics',
    when: hasTopicAction,
    fields: [
      {
        name: 'resources',
        label: 'Topic filters',
        kind: 'list',
        placeholder: 'plant/${Username}/#',
        hint: mosquittoPlaceholderHint,
        help: 'May contain `+`, `#` and `${Username}`. Also `${ClientId}`, which the client chooses.',
      },
      importedField({
        name: 'match',
        label: 'Matching',
        kind: 'select',
        placeholder: 'Default',
        options: [
          ['exact', 'Exact'],
          ['within', 'Only filters within these'],
        ],
      }),
    ],
  },
  {
    title: 'QoS and retain',
    isCollapsed: true,
    when: hasTopicAction,
    fields: [
      {
        name: 'qos',
        label: 'QoS',
        kind: 'checkboxes',
        options: [
          [0, '0'],
          [1, '1'],
          [2, '2'],
        ],
        help: 'Select none to match all.',
      },
      {
        name: 'retain',
        label: 'Retain flag',
        kind: 'select',
        when: (values) => asList(values.actions).includes('pub'),
        options: [
          [true, 'Set'],
          [false, 'Not set'],
        ],
      },
    ],
  },
]

type ClientSelector = Pick<ListItem<'policies'>, 'client_id' | 'username' | 'ip' | 'tenant'> &
  Partial<Pick<ListItem<'policies'>, 'anonymous' | 'listeners'>>

const MatchedClients = ({ rule }: { rule: ClientSelector }) => {
  const conditions = [
    ['Tenant', rule.tenant],
    ['Client ID', rule.client_id],
    ['Username', rule.username],
    ['IP address', rule.ip],
    ['Listener', rule.listeners?.join(', ')],
    ['Anonymous', rule.anonymous?.toString()],
  ].filter(([, value]) => value)
  if (conditions.length === 0) return <span class="muted">All</span>
  return (
    <>
      {conditions.map(([label, value]) => (
        <div key={label}>
          <span class="muted">{label}</span> <code>{value}</code>
        </div>
      ))}
    </>
  )
}

/** The names of the listeners on which a client can choose any client ID. */
export const UnboundListeners = createContext<string[]>([])

/** Whether a client could gain rights by choosing its ID, as in the broker's `Policy::relies_on_client_id`. */
const reliesOnClientId = (policy: ListItem<'policies'>) => {
  const isAllow = policy.effect === 'allow'
  const isOwn = (filter: string) => isAllow && filter.split('/').includes('${Username}')
  if (policy.resources?.some((filter) => filter.includes('${ClientId}') && !isOwn(filter))) return true
  if (!policy.client_id || policy.client_id === '*') return false
  if (!isAllow) return !/[+#]/.test(policy.client_id)
  return !policy.username || (!policy.literal && /[*?]/.test(policy.username))
}

const ClientIdWarning = ({ policy }: { policy: ListItem<'policies'> }) => {
  const listener = useContext(UnboundListeners).find((name) => policy.listeners?.includes(name) ?? true)
  if (listener === undefined || !reliesOnClientId(policy)) return null
  return (
    <small class="error-text">
      Clients of the listener {listener} can choose any client ID. Rely on the username instead.
    </small>
  )
}

const PolicyTopics = ({ policy }: { policy: ListItem<'policies'> }) => (
  <>
    <CodeList values={policy.resources} fallback={hasTopicAction(policy) ? 'All' : NO_VALUE} />
    {mosquittoPlaceholderHint(policy.resources) && (
      <small class="error-text">%c and %u are matched literally. Edit the policy to replace them.</small>
    )}
    <ClientIdWarning policy={policy} />
  </>
)

export const POLICIES: Resource<'policies'> = {
  path: 'policies',
  title: 'Policies',
  noun: 'policy',
  plural: 'policies',
  icon: ShieldCheck,
  sections: POLICY_FORM,
  isSearchable: true,
  // The API lists them by name, which decides among equal priorities.
  compare: (first, second) => (first.priority ?? 0) - (second.priority ?? 0),
  description: 'Policies are tried in this order, and the first one that matches decides.',
  emptyHint: 'To keep users to their own topics, allow `plant/${Username}/#`, and deny all topics after that.',
  deleteConsequence: 'The remaining policies and the default then apply to its clients.',
  columns: [
    { header: 'Name', cell: (policy) => <strong>{policy.name}</strong> },
    { header: 'Priority', desktopOnly: true, cell: (policy) => formatNumber(policy.priority ?? 0) },
    { header: 'Effect', cell: (policy) => <StatusBadge status={policy.effect} /> },
    {
      header: 'Applies to',
      desktopOnly: true,
      cell: (policy) => policy.actions.map((action) => ACTION_LABELS[action]).join(', '),
    },
    { header: 'Clients', desktopOnly: true, cell: (policy) => <MatchedClients rule={policy} /> },
    { header: 'Topics', cell: (policy) => <PolicyTopics policy={policy} /> },
  ],
}

export const BLOCK_RULES: Resource<'block-rules'> = {
  path: 'block-rules',
  title: 'Block rules',
  noun: 'block rule',
  plural: 'block rules',
  icon: Ban,
  isSearchable: true,
  description: 'Blocked clients are refused, regardless of policies.',
  emptyHint: 'Add a rule to block a client ID, a username or a network.',
  deleteConsequence: 'The blocked clients may connect again.',
  sections: [
    { title: 'Block by', isExclusive: true, fields: [CLIENT_ID_FIELD, USERNAME_FIELD, ADDRESS_FIELD] },
    RULE_TENANT_SECTION,
    {
      title: 'Duration',
      fields: [
        {
          name: 'expires_at',
          label: 'Expires',
          kind: 'datetime',
          help: 'Leave empty to block until the rule is deleted.',
        },
      ],
    },
  ],
  columns: [
    { header: 'Name', cell: (rule) => <strong>{rule.name}</strong> },
    { header: 'Clients', cell: (rule) => <MatchedClients rule={rule} /> },
    {
      header: 'Expires',
      desktopOnly: true,
      cell: (rule) => (rule.expires_at ? <Time at={rule.expires_at} /> : 'Never'),
    },
  ],
}

export const USERS: Resource<'users'> = {
  path: 'users',
  title: 'Users',
  noun: 'user',
  plural: 'users',
  icon: Users,
  nameField: 'username',
  nameLabel: 'Username',
  readOnlyFields: ['hash'],
  isSearchable: true,
  description: 'Clients authenticate with a username and a password.',
  emptyHint: 'Add a user, then connect your clients with its username and password.',
  deleteConsequence: 'Clients can no longer connect with this username. Policies that name it stay.',
  sections: [
    {
      title: 'Credentials',
      isExclusive: true,
      fields: [
        { name: 'password', label: 'Password', kind: 'password', help: 'Only a hash is stored.' },
        {
          name: 'password_hash',
          label: 'Password hash',
          kind: 'text',
          help: 'Argon2id (`$argon2id$…`), bcrypt, or Mosquitto’s `$7$…`.',
        },
      ],
    },
    tenantSection('Its clients see only the topics of this tenant. A user keeps its tenant until you enter `/`, for none.'),
    {
      title: 'Options',
      fields: [
        {
          name: 'superuser',
          label: 'Superuser',
          kind: 'checkbox',
          help: 'May publish, subscribe and receive regardless of policies.',
        },
        {
          name: 'scram',
          label: 'Allow SCRAM-SHA-256',
          kind: 'checkbox',
          when: (values) => values.password_hash === undefined,
          help: 'For MQTT 5 enhanced authentication.',
        },
      ],
    },
  ],
  columns: [
    {
      header: 'Username',
      cell: (user) => (
        <>
          <strong>{user.username}</strong> {user.tenant && <small>Tenant {user.tenant}</small>}
        </>
      ),
    },
    { header: 'Type', cell: (user) => (user.superuser ? <Badge tone="warning">Superuser</Badge> : 'User') },
    { header: 'Password hash', desktopOnly: true, cell: (user) => user.hash },
    { header: 'SCRAM-SHA-256', desktopOnly: true, cell: (user) => (user.scram ? 'Yes' : 'No') },
  ],
}
