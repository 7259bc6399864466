// The registries: how their entries are listed, and what may be done with one.
import { ask, query, segment, useLive, type Page } from './api'
import type { Item } from './entry'
import type { Editable } from './form'
import { BLOCK_RULE, CAMPAIGN, CLIENT, OF_GROUPS, POLICY, PRODUCT, SINK, USER } from './forms'
import { Badge, number, Table, Time, Trouble, type Column } from './parts'

export interface Action { label: string, consequence: string, method: string, path: string, when?: (item: Item) => boolean, danger?: boolean }

export interface List extends Partial<Editable> {
  title: string, path: string, key: string, about: string, columns: Column<Item>[], actions: Action[],
  /** An entry that exists is not changed, only made. */
  isFinal?: boolean,
  /** There may be many. */
  many?: boolean,
  more?: (item: Item) => preact.ComponentChildren,
}

const plain = (head: string, field: string): Column<Item> => ({ head, cell: item => {
  const value = item[field]
  return value === null || value === undefined || value === '' ? '–' : Array.isArray(value) ? value.join(', ') : typeof value === 'object' ? <code>{JSON.stringify(value)}</code> : String(value)
} })
const badge = (head: string, field: string): Column<Item> => ({ head, cell: item => <Badge word={String(item[field])}/> })
const time = (head: string, field: string): Column<Item> => ({ head, cell: item => <Time at={item[field]}/> })
const count = (head: string, field: string): Column<Item> => ({ head, numeric: true, cell: item => number(item[field] ?? 0) })
const remove = (consequence: string): Action => ({ label: 'Remove', method: 'DELETE', path: '', consequence, danger: true })
const post = (label: string, path: string, consequence: string, when?: (item: Item) => boolean, danger?: boolean): Action =>
  ({ label, method: 'POST', path: `/${path}`, consequence, when, danger })

const sum = (devices: Record<string, number>) => Object.values(devices).reduce((all, some) => all + some, 0)

const DeadLetters = ({ sink }: { sink: string }) => {
  const live = useLive(signal => ask<Page<Item>>(query(`sinks/${segment(sink)}/dead-letters`, { limit: 100 }), { signal }), sink, 5_000)
  return <>
    <Trouble problem={live.problem}/>
    <Table name={`Dead letters of ${sink}`} items={live.value?.items} keyOf={letter => letter.seq} empty="No dead letters." columns={[
      count('Seq', 'seq'), plain('Event', 'event'), count('Attempts', 'attempts'), plain('Last response', 'outcome'), time('Given up', 'given_up_at'),
    ]}/>
  </>
}

export const REGISTRIES: { path: string, title: string, lists: List[] }[] = [
  { path: 'certificates', title: 'Certificates', lists: [
    {
      title: 'Device certificates', path: 'device-certificates', key: 'sn', many: true, about: 'Devices that authenticate with a client certificate.',
      columns: [plain('Serial number', 'sn'), plain('Common name', 'common_name'), badge('Status', 'status'), plain('Client id', 'client_id'), plain('Authority', 'ca_sn'), time('Expires', 'expires_at')],
      actions: [
        post('Activate', 'activate', 'Its device is let in.', item => item.status !== 'active' && item.status !== 'revoked'),
        post('Deactivate', 'deactivate', 'The device is disconnected and refused until the certificate is activated again.', item => item.status === 'active', true),
        post('Revoke', 'revoke', 'The device is disconnected and refused permanently.', item => item.status !== 'revoked', true),
      ],
    },
    {
      title: 'Authorities', path: 'ca-certificates', key: 'sn', about: 'Issuers of device certificates. Add one with `rollcall ctl authorities add`.',
      columns: [plain('Serial number', 'sn'), plain('Common name', 'common_name'), badge('Status', 'status'), plain('New devices are let in', 'automatic_activation'), time('Expires', 'expires_at')],
      actions: [
        post('Activate', 'activate', 'Its certificates are accepted again.', item => item.status !== 'active'),
        post('Deactivate', 'deactivate', 'Its certificates are refused, and their devices are disconnected.', item => item.status === 'active', true),
      ],
    },
  ] },
  { path: 'access', title: 'Access', lists: [
    {
      title: 'Policies', path: 'policies', key: 'name', one: 'policy', named: 'Name', form: POLICY, many: true,
      about: 'Rules for connecting, publishing and subscribing. The lowest priority number is checked first.',
      columns: [plain('Name', 'name'), count('Priority', 'priority'), badge('Effect', 'effect'), plain('Actions', 'actions'), plain('Topics', 'resources'), plain('User', 'username'), plain('Client id', 'client_id'), plain('Address', 'ip')],
      actions: [remove('Other policies decide from now on what its clients may do.')],
    },
    {
      title: 'Block rules', path: 'block-rules', key: 'name', one: 'block rule', named: 'Name', form: BLOCK_RULE, many: true,
      about: 'Clients that are refused, regardless of policies.',
      columns: [plain('Name', 'name'), plain('Client id', 'client_id'), plain('User', 'username'), plain('Address', 'ip'), time('Ends', 'expires_at')],
      actions: [remove('The blocked clients may connect again.')],
    },
    {
      title: 'Users', path: 'users', key: 'username', one: 'user', named: 'User name', form: USER, told: ['hash'], many: true,
      about: 'Users sign in with a name and a password.',
      columns: [plain('User', 'username'), { head: 'SCRAM-SHA-256', cell: item => item.scram ? 'yes' : '–' }, { head: 'Superuser', cell: item => item.superuser ? 'yes' : '–' }, plain('Hash', 'hash')],
      actions: [remove('Nobody can sign in with this name and its password any more.')],
    },
    {
      title: 'Clients', path: 'clients', key: 'name', one: 'client', named: 'Name', form: CLIENT, many: true,
      about: 'Clients of the registry. Groups, topic spaces and permissions say what they may do.',
      columns: [plain('Name', 'name'), badge('State', 'state'), plain('Attributes', 'attributes'), time('Changed', 'updated_at')],
      actions: [remove('Its connections are closed, and its sessions end.')],
    },
    {
      title: 'Groups of clients', path: 'client-groups', key: 'name', one: 'group', named: 'Name', form: OF_GROUPS.CLIENT_GROUP,
      about: 'Clients of the registry that have something in common.',
      columns: [plain('Name', 'name'), plain('Condition', 'query')],
      actions: [remove('Its clients lose what they may do as members of this group, and those that use it are disconnected.')],
    },
    {
      title: 'Topic spaces', path: 'topic-spaces', key: 'name', one: 'topic space', named: 'Name', form: OF_GROUPS.TOPIC_SPACE,
      about: 'Topics that groups get permissions for.',
      columns: [plain('Name', 'name'), plain('Topics', 'templates')],
      actions: [remove('Permissions for it count no more, and clients that use them are disconnected.')],
    },
    {
      title: 'Permissions', path: 'permission-bindings', key: 'name', one: 'permission', named: 'Name', form: OF_GROUPS.PERMISSION,
      about: 'Which group may publish or subscribe in which topic space.',
      columns: [plain('Name', 'name'), plain('Group', 'client_group'), plain('May be', 'permission'), plain('Topic space', 'topic_space')],
      actions: [remove('The group may not do this any more, and its clients that do are disconnected.')],
    },
  ] },
  { path: 'sinks', title: 'Sinks', lists: [
    {
      title: 'Sinks', path: 'sinks', key: 'name', one: 'sink', named: 'Name', form: SINK, told: ['paused', 'node', 'position', 'lag', 'lag_seconds', 'waiting', 'dead_letters', 'last_error'],
      about: 'Where lifecycle events and chosen messages go, and bridges and sources that bring messages in.',
      columns: [plain('Name', 'name'), plain('Kind', 'type'), { head: 'To', cell: item => item.url ?? item.topic ?? item.type }],
      actions: [
        post('Retry dead letters', 'dead-letters/retry', 'They are sent once more.', item => item.dead_letters > 0),
        { label: 'Discard dead letters', method: 'DELETE', path: '/dead-letters', consequence: 'They are deleted permanently.', when: item => item.dead_letters > 0, danger: true },
        remove('Undelivered events and messages are dropped.'),
      ],
      more: item => item.dead_letters > 0 && <DeadLetters sink={item.name}/>,
    },
  ] },
  { path: 'products', title: 'Products', lists: [
    {
      title: 'Products', path: 'products', key: 'product_key', one: 'product', named: 'Key', form: PRODUCT, many: true,
      about: 'Kinds of devices that sign in as on Alibaba Cloud’s IoT platform. Their devices are entered by `rollcall ctl devices`.',
      columns: [plain('Key', 'product_key'), plain('Devices get a secret', 'registration'), { head: 'Secret', cell: item => item.has_secret ? 'yes' : 'none' }],
      actions: [remove('This is only possible when it has no devices any more.')],
    },
  ] },
  { path: 'updates', title: 'Updates', lists: [
    {
      title: 'Campaigns', path: 'campaigns', key: 'name', one: 'campaign', named: 'Name', form: CAMPAIGN, isFinal: true,
      about: 'Which devices are to have which firmware. It is uploaded by `rollcall ctl ota upload`.',
      columns: [
        plain('Name', 'name'), badge('State', 'state'), plain('Product', 'product_key'), plain('Version', 'version'),
        { head: 'Devices', cell: ({ name, devices }) => <>
          <progress aria-label={`${name}: devices that are done`} max={Math.max(1, sum(devices))} value={devices.succeeded + devices.failed}/>{' '}
          {Object.entries(devices).filter(([, some]) => (some as number) > 0).map(([state, some]) => `${number(some as number)} ${state}`).join(', ') || 'none'}
        </> },
      ],
      actions: [
        post('Pause', 'pause', 'No more devices are notified until you resume.', item => item.state === 'running'),
        post('Resume', 'resume', 'The remaining devices are notified.', item => item.state === 'paused'),
        post('Cancel', 'cancel', 'No more devices are notified. Running updates continue.', item => item.state === 'running' || item.state === 'paused', true),
      ],
    },
  ] },
]
