// The cluster's health: the one-line summary that `rollcall ctl health` prints too, and the warnings behind it.
import { BookOpen, CircleAlert, CircleCheck, MonitorSmartphone, TriangleAlert } from 'lucide-preact'
import type { Cluster, Warning } from '../api/types'
import { Card } from '../ui/card'
import { Alert, type Tone } from '../ui/feedback'
import { capitalize, formatCount } from '../ui/format'
import { Time } from '../ui/text'
import { clientLink } from './route'

const HEALTH_TONES: Record<Cluster['health']['state'], Tone> = {
  serving: 'good',
  impaired: 'warning',
  not_serving: 'bad',
}
const CRITICAL_WARNINGS: Warning['about'][] = [
  'no_majority',
  'shard_without_majority',
  'no_leader',
  'disk_failed',
  'disk_low',
  'data_damaged',
]
const SINK_WARNINGS: Warning['about'][] = ['sink_failing', 'sink_filling', 'sink_lagging', 'dead_letters']
const ACCESS_WARNINGS: Warning['about'][] = ['open_listener', 'client_id_unbound', 'name_spelling']
/** These start with a node's name, whose case must be kept. */
const NODE_WARNINGS: Warning['about'][] = ['node_rejected', 'node_silent', 'node_stopped']

export const HealthIndicator = ({ health }: { health: Cluster['health'] }) => (
  <a class={`health-indicator badge ${HEALTH_TONES[health.state]}`} href="#/" title={health.text}>
    <span role="status">{health.text}</span>
  </a>
)

const WarningItem = ({ warning }: { warning: Warning }) => {
  const isCritical = CRITICAL_WARNINGS.includes(warning.about)
  const text = NODE_WARNINGS.includes(warning.about) ? warning.text : capitalize(warning.text)
  return (
    <li class={isCritical ? 'bad' : 'warning'}>
      {isCritical ? <CircleAlert /> : <TriangleAlert />}
      <div>
        <p>{text}.</p>
        <p class="warning-links">
          {typeof warning.clientid === 'string' && (
            <a href={clientLink(warning.clientid)}>
              <MonitorSmartphone />
              {warning.clientid || '(empty)'}
            </a>
          )}
          {SINK_WARNINGS.includes(warning.about) && <a href="#/sinks">Sinks</a>}
          {ACCESS_WARNINGS.includes(warning.about) && <a href="#/access">Access control</a>}
          {warning.runbook && (
            <a href={warning.runbook} target="_blank" rel="noopener">
              <BookOpen />
              Runbook
            </a>
          )}
          {warning.since && (
            <span class="muted">
              Since <Time at={warning.since} />
            </span>
          )}
        </p>
      </div>
    </li>
  )
}

const describeTolerance = ({ tolerated_failures: count }: Cluster['health']) => {
  if (typeof count !== 'number') return undefined
  return count === 0
    ? 'The cluster survives no node failure.'
    : `The cluster survives ${formatCount(count, 'node failure')}.`
}

export const WarningsCard = ({ cluster: { warnings, health, missing_nodes } }: { cluster: Cluster }) => {
  const incomplete =
    missing_nodes.length > 0 ? `The health is incomplete: no report from ${missing_nodes.join(', ')}.` : ''
  if (warnings.length === 0) {
    if (health.state !== 'serving') return <Alert tone="bad">{health.text}.</Alert>
    if (incomplete) return <Alert tone="warning">{incomplete}</Alert>
    return (
      <p class="card all-clear good">
        <CircleCheck />
        <span>
          <strong>No cluster warnings.</strong> <span class="muted">{describeTolerance(health)}</span>
        </span>
      </p>
    )
  }
  return (
    <Card
      class="warnings"
      subtitle={incomplete || describeTolerance(health)}
      title={
        <>
          Needs attention <span class="count-badge warning">{warnings.length}</span>
        </>
      }
    >
      <ul aria-label="Warnings">
        {warnings.map((warning, index) => (
          <WarningItem key={`${warning.about} ${warning.clientid ?? index}`} warning={warning} />
        ))}
      </ul>
    </Card>
  )
}
