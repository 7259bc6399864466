// One sink: its progress, settings and dead letters, and the actions on it.
import { Cable, Inbox } from 'lucide-preact'
import { useState } from 'preact/hooks'
import { request, routePath } from '../../api/client'
import { useApi } from '../../api/polling'
import type { Sink } from '../../api/types'
import { allFields, asList, differsFromDefault, type FormField, type FormValues } from '../../forms/model'
import { Card, type Property, PropertyList, Stat } from '../../ui/card'
import { ConfirmButton } from '../../ui/dialog'
import { Alert, EmptyState, ErrorAlert, StatusBadge } from '../../ui/feedback'
import { formatDuration, formatNumber, NO_VALUE } from '../../ui/format'
import { PageHeader } from '../../ui/navigation'
import { Table } from '../../ui/table'
import { CodeList, NodeLink, Time } from '../../ui/text'
import { EditSinkButton } from './editor'
import { SINK_KINDS } from './kinds'
import { deliveredCount, PauseButton, postToSink, queuedCount, SINK_POLL_INTERVAL_MS, sinkStatus } from './status'

const MAX_DEAD_LETTERS = 100
const SINKS_LINK = '#/sinks'

interface SinkActionProps {
  sink: Sink
  /** Gets a sentence that confirms the action, if its effect is not visible otherwise. */
  onDone: (notice?: string) => void
}

const ReplayButton = ({ sink, onDone }: SinkActionProps) => {
  const [targets, setTargets] = useState<Record<string, number>>({})
  const { after, inbox, offsets } = sink.position
  const finish = () => {
    setTargets({})
    onDone('The replay has started.')
  }
  return (
    <ConfirmButton
      label="Replay"
      requires="operator"
      question={`Replay ${sink.name}?`}
      onDone={finish}
      action={() => postToSink(sink, 'replay', offsets ? { offsets: targets } : targets)}
    >
      <div class="stack">
        {Object.entries(offsets ?? { after: inbox?.after ?? after }).map(([name, current]) => (
          <label key={name}>
            {offsets ? `Next offset of ${name}` : 'Resend everything after position'} (currently {current})
            <input
              type="number"
              min={0}
              max={current}
              defaultValue={targets[name]}
              onInput={(event) => setTargets({ ...targets, [name]: event.currentTarget.valueAsNumber })}
            />
          </label>
        ))}
      </div>
    </ConfirmButton>
  )
}

const SinkActions = ({ sink, onDone }: SinkActionProps) => (
  <>
    <EditSinkButton sink={sink} onSaved={() => onDone()} />
    {sink.type !== 'pull' && (
      <ConfirmButton
        label="Send test message"
        requires="operator"
        question={`Send a test message to ${sink.name}?`}
        action={() => postToSink(sink, 'test')}
        onDone={() => onDone('The test succeeded.')}
      >
        Sends one message with the topic <code>rollcall/test</code>.
      </ConfirmButton>
    )}
    <PauseButton sink={sink} onDone={onDone} />
    <ReplayButton sink={sink} onDone={onDone} />
    <ConfirmButton
      label="Delete"
      requires="admin"
      isDestructive
      question={`Delete ${sink.name}?`}
      onDone={() => location.assign(SINKS_LINK)}
      action={() => request(routePath('sinks/{name}', { name: sink.name }), { method: 'DELETE' })}
    >
      Undelivered events and messages are dropped.
    </ConfirmButton>
  </>
)

const formatSetting = ({ kind, options }: FormField, value: unknown) => {
  const label = (item: unknown) => options?.find(([option]) => option === item)?.[1] ?? String(item)
  if (kind === 'secret' || kind === 'textarea') return 'Set'
  if (kind === 'code') return <pre>{String(value)}</pre>
  if (kind === 'checkbox') return value ? 'Yes' : 'No'
  if (kind === 'checkboxes') return asList(value).map(label).join(', ')
  if (kind === 'list') return <CodeList values={asList(value).map(String)} />
  if (kind === 'map' || kind === 'secret-map')
    return <CodeList values={Object.entries(value ?? {}).map((pair) => pair.join('='))} />
  return label(value)
}

const settingProperties = (sink: Sink): Property[] => {
  const { title, sections } = SINK_KINDS[sink.type]
  const values: FormValues = sink
  const fields = allFields(sections).filter((field) => field.name === 'mode' || differsFromDefault(field, values))
  return [
    ['Type', title],
    ['Node', <NodeLink key="node" name={sink.node} />],
    ...fields.map((field): Property => [field.label, formatSetting(field, values[field.name])]),
  ]
}

const DeadLetters = ({ sink, onDone }: SinkActionProps) => {
  const { name } = sink
  const { data, error } = useApi(
    'sinks/{name}/dead-letters',
    { name, limit: MAX_DEAD_LETTERS },
    { version: sink.dead_letters },
  )
  const path = routePath('sinks/{name}/dead-letters', { name })
  const actions = sink.dead_letters > 0 && (
    <>
      <ConfirmButton
        label="Retry all"
        requires="admin"
        question={`Retry the dead letters of ${name}?`}
        onDone={onDone}
        action={() => request(`${path}/retry`, { method: 'POST' })}
      >
        They are sent again.
      </ConfirmButton>
      <ConfirmButton
        label="Discard all"
        requires="admin"
        isDestructive
        question={`Discard the dead letters of ${name}?`}
        onDone={onDone}
        action={() => request(path, { method: 'DELETE' })}
      >
        They are deleted permanently.
      </ConfirmButton>
    </>
  )
  return (
    <Card
      title="Dead letters"
      subtitle={sink.dead_letters > MAX_DEAD_LETTERS && `first ${MAX_DEAD_LETTERS}`}
      actions={actions}
    >
      <Table
        label="Dead letters"
        rows={data?.items}
        rowKey={(letter) => letter.seq}
        error={error}
        empty={
          <EmptyState icon={Inbox} title="No dead letters">
            Events and messages that the destination rejects appear here.
          </EmptyState>
        }
        columns={[
          { header: 'Seq', cell: (letter) => letter.seq },
          {
            header: 'Content',
            cell: (letter) => (
              <details>
                <summary>Show</summary>
                <pre>{JSON.stringify(letter.event, null, 2)}</pre>
              </details>
            ),
          },
          { header: 'Last error', cell: (letter) => letter.outcome },
          { header: 'Attempts', alignRight: true, desktopOnly: true, cell: (letter) => formatNumber(letter.attempts) },
          { header: 'Abandoned', desktopOnly: true, cell: (letter) => <Time at={letter.given_up_at} /> },
        ]}
      />
    </Card>
  )
}

const SinkFigures = ({ sink }: { sink: Sink }) => (
  <div class="card stat-strip">
    {sink.matches && (
      <>
        <Stat label="Matched" value={formatNumber(sink.matches.matched)} />
        <Stat
          label="Condition errors"
          value={formatNumber(sink.matches.errors)}
          tone={sink.matches.errors > 0 ? 'warning' : undefined}
        />
      </>
    )}
    <Stat label="Delivered" value={formatNumber(deliveredCount(sink))} />
    <Stat label="Queued" value={formatNumber(queuedCount(sink))} />
    <Stat label="Lag" value={sink.lag_seconds === 0 ? NO_VALUE : formatDuration(sink.lag_seconds * 1000)} />
    <Stat
      label="Dead letters"
      value={formatNumber(sink.dead_letters)}
      tone={sink.dead_letters > 0 ? 'warning' : undefined}
    />
    <Stat
      label="Missed"
      value={formatNumber(sink.position.missed ?? 0)}
      detail={sink.position.missed ? 'Lost: QoS 0 while it did not run, or a full queue' : undefined}
      tone={sink.position.missed ? 'bad' : undefined}
    />
    {sink.position.looped ? (
      <Stat label="Loops skipped" value={formatNumber(sink.position.looped)} tone="warning" />
    ) : null}
  </div>
)

export const SinkView = ({ name }: { name: string }) => {
  const { data, error, refresh } = useApi('sinks/{name}', { name }, { intervalMs: SINK_POLL_INTERVAL_MS })
  const [notice, setNotice] = useState<string>()
  const isMissing = error?.status === 404
  const sink = isMissing ? undefined : data
  const onDone = (text?: string) => {
    setNotice(text)
    refresh()
  }
  return (
    <>
      <PageHeader
        title={name}
        parent={{ title: 'Rules and sinks', href: SINKS_LINK }}
        badges={sink && <StatusBadge status={sinkStatus(sink)} />}
      >
        {sink && <SinkActions sink={sink} onDone={onDone} />}
      </PageHeader>
      {isMissing ? (
        <Card>
          <EmptyState icon={Cable} title="Sink not found">
            It may have been deleted. <a href={SINKS_LINK}>Show all sinks</a>.
          </EmptyState>
        </Card>
      ) : (
        <ErrorAlert error={error} />
      )}
      {notice && (
        <Alert tone="good" role="status">
          {notice}
        </Alert>
      )}
      {sink?.last_error && (
        <Alert tone={sink.position.failing_since ? 'bad' : 'warning'}>
          <strong>
            {sink.position.failing_since ? (
              <>
                Failing since <Time at={sink.position.failing_since} />
              </>
            ) : (
              'Last error'
            )}
            :
          </strong>{' '}
          {sink.last_error}
        </Alert>
      )}
      {sink?.matches?.last_error && (
        <Alert tone="warning">
          <strong>
            Last condition error (<Time at={sink.matches.last_error_at} />
            ):
          </strong>{' '}
          {sink.matches.last_error}
        </Alert>
      )}
      {sink && (
        <>
          <SinkFigures sink={sink} />
          <Card title="Settings">
            <PropertyList properties={settingProperties(sink)} />
          </Card>
          <DeadLetters sink={sink} onDone={onDone} />
        </>
      )}
    </>
  )
}
