// Checks whether a client may do something, and shows the rule that decides it.
import { useState } from 'preact/hooks'
import { get, request } from '../../api/client'
import { useMutation } from '../../api/mutation'
import type { GetResponse } from '../../api/types'
import { Editor, entryPath } from '../../forms/editor'
import type { FormValues } from '../../forms/model'
import { useHasRole } from '../../shell/context'
import { Card } from '../../ui/card'
import { Checkbox, QosSelect, Select, TextInput } from '../../ui/controls'
import { Alert, ErrorAlert } from '../../ui/feedback'
import { PERMISSIONS, REGISTERED_CLIENTS } from './registered-clients'
import { ACTION_LABELS, BLOCK_RULES, POLICIES, USERS } from './rules'

const RULE_RESOURCES = [POLICIES, BLOCK_RULES, USERS, REGISTERED_CLIENTS, PERMISSIONS]

type Decision = GetResponse<'access/check'>

const describeUser = ({ username, authenticated }: Decision): string => {
  if (!username) return 'without a username'
  return authenticated ? `as user ${username}` : `with the unproved username ${username}`
}

/** Names what decided. If that is an entry that the user may edit, it opens the editor. */
const DecidingRule = ({ decision: { rule, decided_by }, onSaved }: { decision: Decision; onSaved: () => void }) => {
  const [entry, setEntry] = useState<FormValues>()
  const { error, run } = useMutation()
  const resource = RULE_RESOURCES.find(({ path }) => path === rule?.section)
  if (!useHasRole('admin') || !rule || !resource?.sections) return <>{decided_by}</>
  const open = () => run(async () => setEntry(await request<FormValues>(entryPath(resource, rule.name))))
  return (
    <>
      <button type="button" class="link" onClick={open}>
        {decided_by}
      </button>
      <ErrorAlert error={error} />
      {entry && (
        <Editor
          resource={{ ...resource, sections: resource.sections }}
          entry={entry}
          isNew={false}
          onClose={() => setEntry(undefined)}
          onSaved={onSaved}
        />
      )}
    </>
  )
}

export const AccessCheck = () => {
  const [input, setInput] = useState({
    clientid: '',
    action: 'pub',
    topic: '',
    qos: 0,
    retain: false,
    username: '',
    ip: '',
  })
  const [decision, setDecision] = useState<Decision>()
  const { isBusy, error, run } = useMutation()
  const hasTopic = input.action !== 'connect'
  const update = (change: Partial<typeof input>) => {
    setInput({ ...input, ...change })
    setDecision(undefined)
  }
  const check = () =>
    run(async () => {
      const { topic, qos, retain, ...client } = input
      setDecision(undefined)
      setDecision(
        await get('access/check', {
          ...client,
          ...(hasTopic && { topic, qos }),
          ...(input.action === 'pub' && { retain }),
        }),
      )
    })
  const submit = (event: SubmitEvent) => {
    event.preventDefault()
    void check()
  }
  return (
    <Card
      class="resource"
      title="Check access"
      subtitle="Shows whether a client may do something, and which rule decides it."
    >
      <form class="card-body stack" onSubmit={submit}>
        <div class="field-row">
          <TextInput label="Client ID" value={input.clientid} onChange={(clientid) => update({ clientid })} />
          <TextInput
            label="Username"
            placeholder="Its last one"
            value={input.username}
            onChange={(username) => update({ username })}
          />
          <TextInput
            label="IP address"
            placeholder="Its last one"
            value={input.ip}
            onChange={(ip) => update({ ip })}
          />
        </div>
        <div class="field-row">
          <Select
            label="Action"
            options={Object.entries(ACTION_LABELS)}
            value={input.action}
            onChange={(action) => update({ action })}
          />
          {hasTopic && (
            <TextInput
              label={input.action === 'pub' ? 'Topic' : 'Topic filter'}
              isWide
              value={input.topic}
              onChange={(topic) => update({ topic })}
            />
          )}
          {hasTopic && <QosSelect value={input.qos} onChange={(qos) => update({ qos })} />}
          {input.action === 'pub' && (
            <Checkbox label="Retain" value={input.retain} onChange={(retain) => update({ retain })} />
          )}
          <button
            type="submit"
            class="primary"
            disabled={isBusy || input.clientid === '' || (hasTopic && input.topic === '')}
          >
            Check
          </button>
        </div>
      </form>
      <ErrorAlert error={error} />
      {decision && (
        <Alert tone={decision.allowed ? 'good' : 'bad'} role="status">
          <strong>{decision.allowed ? 'Allowed' : 'Denied'}</strong> by{' '}
          <DecidingRule decision={decision} onSaved={check} />.
          <small>
            Checked {describeUser(decision)},{' '}
            {decision.ip ? `from ${decision.ip}` : 'without an address'}.
            {decision.listener_guessed && ` The listener ${decision.listener} is a guess.`}
            {decision.identity_from === 'none' && ' No connection with this client ID is on record.'}
            {decision.database && ` Database: ${decision.database}.`}
          </small>
        </Alert>
      )}
    </Card>
  )
}
