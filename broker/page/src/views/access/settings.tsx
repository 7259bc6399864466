// The settings that decide access before and after the rules: anonymous clients, the default, and external sources of rules.
import { Lock, LockOpen, ShieldAlert, ShieldCheck } from 'lucide-preact'
import { useApi } from '../../api/polling'
import type { GetResponse } from '../../api/types'
import { Card, Stat } from '../../ui/card'
import { Alert, ErrorAlert, Loading } from '../../ui/feedback'
import { type Column, Table } from '../../ui/table'
import { Prose } from '../../ui/text'
import { SettingLink } from '../cluster/node-configuration'

const POLL_INTERVAL_MS = 10_000

type Listener = GetResponse<'access/settings'>['listeners'][number]

/** The two headline settings. Listeners can override both, so they are summarized from the listeners. */
const SUMMARIES = [
  {
    label: 'Anonymous clients',
    setting: 'access.anonymous',
    isOpen: (listener: Listener) => listener.anonymous && listener.client_auth !== 'required',
    open: { icon: LockOpen, value: 'Allowed', detail: 'Clients can connect without credentials.' },
    closed: { icon: Lock, value: 'Refused', detail: 'Clients must authenticate.' },
  },
  {
    label: 'When no rule matches',
    setting: 'access.default',
    isOpen: (listener: Listener) => listener.default === 'allow',
    open: { icon: ShieldAlert, value: 'Allow', detail: 'Clients may do whatever is not denied.' },
    closed: { icon: ShieldCheck, value: 'Deny', detail: 'Clients may only do what is allowed.' },
  },
]
const [ANONYMOUS, DEFAULT_DECISION] = SUMMARIES

type Summary = (typeof SUMMARIES)[number]

const SettingSummary = ({ summary, listeners }: { summary: Summary; listeners: Listener[] }) => {
  const openNames = listeners.filter(summary.isOpen).map(({ name }) => name)
  const isOpen = openNames.length > 0
  const { icon, value, detail } = isOpen ? summary.open : summary.closed
  const isMixed = isOpen && openNames.length < listeners.length
  return (
    <Stat
      label={summary.label}
      icon={icon}
      tone={isOpen ? 'warning' : 'good'}
      value={value}
      unit={isMixed ? `on ${openNames.join(', ')}` : undefined}
      detail={
        <>
          {detail} <SettingLink setting={summary.setting} />
        </>
      }
    />
  )
}

const valueOn = (summary: Summary) => (listener: Listener) =>
  (summary.isOpen(listener) ? summary.open : summary.closed).value

const authenticationMethods = ({ authentication, client_auth }: Listener) =>
  [...authentication, ...(client_auth === 'none' ? [] : ['certificate'])].join(', ') || 'None'

const LISTENER_COLUMNS: Column<Listener>[] = [
  {
    header: 'Listener',
    cell: (listener) => (
      <>
        <strong>{listener.name}</strong>
        <small class="nowrap">{listener.bind}</small>
      </>
    ),
  },
  { header: 'Anonymous', cell: valueOn(ANONYMOUS) },
  { header: 'Authentication', desktopOnly: true, cell: authenticationMethods },
  { header: 'Default', cell: valueOn(DEFAULT_DECISION) },
]

/** Names the sources of users and rules that the tabs do not list. */
const ExternalSources = ({ listeners }: { listeners: Listener[] }) => {
  const sources = listeners.flatMap((listener) => [
    listener.users_file && `the users in \`${listener.users_file}\``,
    listener.acl_file && `the policies in \`${listener.acl_file}\``,
    listener.http_authorization && 'the authorization server at `access.http.acl_url`',
  ])
  const names = [...new Set(sources.filter(Boolean))].join(', ')
  return names === '' ? null : (
    <Alert tone="info">
      <Prose text={`Also in force, but not listed below: ${names}.`} />
    </Alert>
  )
}

export const AccessSettings = () => {
  const { data, error } = useApi('access/settings', {}, { intervalMs: POLL_INTERVAL_MS })
  if (data === undefined)
    return error ? (
      <ErrorAlert error={error} />
    ) : (
      <Card class="access-settings">
        <Loading />
      </Card>
    )
  const { listeners } = data
  return (
    <>
      <div class="access-settings">
        {SUMMARIES.map((summary) => (
          <SettingSummary key={summary.setting} summary={summary} listeners={listeners} />
        ))}
        <Card>
          <Table
            label="Listeners"
            rows={listeners}
            rowKey={(listener) => listener.name}
            columns={LISTENER_COLUMNS}
            empty={<p class="card-body muted">This node has no listeners.</p>}
          />
        </Card>
      </div>
      <ExternalSources listeners={listeners} />
    </>
  )
}
