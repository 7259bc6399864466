// Badges, alerts, and the states of a list that is loading or empty.
import { CircleAlert, CircleCheck, Info, type LucideIcon, SearchX, TriangleAlert } from 'lucide-preact'
import type { ComponentChildren } from 'preact'
import type { Role } from '../api/types'
import { useHasRole } from '../shell/context'
import { capitalize } from './format'

export type Tone = 'good' | 'warning' | 'bad' | 'info' | 'neutral'

const ALERT_ICONS: Record<Tone, LucideIcon> = {
  good: CircleCheck,
  warning: TriangleAlert,
  bad: CircleAlert,
  info: Info,
  neutral: Info,
}

const STATUSES_BY_TONE: [Tone, string[]][] = [
  ['good', ['online', 'up', 'active', 'enabled', 'running', 'healthy', 'finished', 'succeeded', 'allow', 'allowed']],
  ['warning', ['flapping', 'shared ID', 'lagging', 'dead letters', 'paused', 'draining', 'leaving', 'warn', 'pending']],
  ['bad', ['down', 'unreachable', 'revoked', 'failed', 'failing', 'refused', 'blocked', 'deny', 'denied', 'error']],
  ['good', ['delivered']],
  ['warning', ['unmatched', 'throttled']],
  ['info', ['leader', 'declared']],
]

export const Badge = ({ tone = 'neutral', children }: { tone?: Tone; children: ComponentChildren }) => (
  <span class={`badge ${tone}`}>{children}</span>
)

/** Shows a status word in the colour that it has on every view. */
export const StatusBadge = ({ status }: { status: string }) => {
  const tone = STATUSES_BY_TONE.find(([, statuses]) => statuses.includes(status))?.[0]
  return <Badge tone={tone}>{capitalize(status)}</Badge>
}

export const OnlineBadge = ({ online }: { online: boolean }) => <StatusBadge status={online ? 'online' : 'offline'} />

export const Alert = ({
  tone,
  role,
  children,
}: {
  tone: Tone
  role?: 'alert' | 'status'
  children: ComponentChildren
}) => {
  const Icon = ALERT_ICONS[tone]
  return (
    <div class={`alert ${tone}`} role={role}>
      <Icon />
      <div>{children}</div>
    </div>
  )
}

export const ErrorAlert = ({ error }: { error?: Error }) =>
  error ? (
    <Alert tone="bad" role="alert">
      {error.message}
    </Alert>
  ) : null

/** Warns that a cluster-wide result lacks some nodes. */
export const MissingNodesAlert = ({ nodes }: { nodes?: string[] }) =>
  nodes?.length ? (
    <Alert tone="warning" role="status">
      Incomplete: no data from {nodes.join(', ')}.
    </Alert>
  ) : null

/** Explains why a user without this role sees no buttons. */
export const ReadOnlyNotice = ({ requires }: { requires: Role }) =>
  useHasRole(requires) ? null : <Alert tone="neutral">Read-only. Changes need the role {requires}.</Alert>

export const Loading = () => <p class="loading">Loading…</p>

interface EmptyStateProps {
  icon: LucideIcon
  title: string
  tone?: Tone
  /** What the user can do next. */
  children?: ComponentChildren
}

export const EmptyState = ({ icon: Icon, title, tone = 'neutral', children }: EmptyStateProps) => (
  <div class="empty-state">
    <span class={`icon-tile ${tone}`}>
      <Icon />
    </span>
    <strong>{title}</strong>
    {children && <p>{children}</p>}
  </div>
)

export const NoMatches = ({ noun }: { noun: string }) => (
  <EmptyState icon={SearchX} title={`No matching ${noun}`}>
    Change or clear the filters.
  </EmptyState>
)
