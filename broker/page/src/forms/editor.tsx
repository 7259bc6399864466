// The dialog that creates or edits an entry.
import { PlugZap } from 'lucide-preact'
import { type ComponentChildren, Fragment } from 'preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import { ApiError, ignoreNotFound, request } from '../api/client'
import { useMutation } from '../api/mutation'
import type { PostResponse } from '../api/types'
import { VERBATIM_INPUT } from '../ui/controls'
import { Dialog } from '../ui/dialog'
import { Alert, ErrorAlert, type Tone } from '../ui/feedback'
import { capitalize, formatCount } from '../ui/format'
import { type Draft, type EditableResource, useDraft } from './draft'
import { type Impact, ImpactSummary, needsConfirmation, previewImpact } from './impact'
import { allFields, type FormValues, findField, REDACTED } from './model'
import { Section } from './section'

export const entryPath = ({ path }: { path: string }, name: string) => `${path}/${encodeURIComponent(name)}`

/** Replaces the field name at the start of an API error with the field's label. */
const withFieldLabel = ({ sections }: EditableResource, error?: ApiError) => {
  const field = allFields(sections).find(({ name }) => error?.message.startsWith(`${name}: `))
  return error && field ? new Error(field.label + error.message.slice(field.name.length)) : error
}

/** Saving is an upsert, so a new entry would silently replace one with the same name. */
const rejectExistingName = async (resource: EditableResource, name: string, body: FormValues) => {
  const exists = resource.exists
    ? await resource.exists(name, body)
    : await request(entryPath(resource, name)).catch(ignoreNotFound)
  if (exists) throw new ApiError(409, `The name ${name} is already in use. Edit that entry, or choose another name.`)
}

const withoutStoredSecrets = ({ sections }: EditableResource, body: FormValues = {}) =>
  Object.fromEntries(
    Object.entries(body).filter(([name, value]) => value !== REDACTED || !findField(sections, name)?.storedFlag),
  )

/** Tests the draft's destination. A result is only returned while the draft is the one that was tested. */
const useConnectionTest = (resource: EditableResource, { name, body }: Draft) => {
  const { isBusy, error, run } = useMutation()
  const [tested, setTested] = useState<{ json: string; result?: PostResponse<'sinks/{name}/check'> }>()
  const json = JSON.stringify(body)
  const start = () =>
    run(async () => {
      setTested({ json })
      setTested({ json, result: await request(`${entryPath(resource, name)}/check`, { method: 'POST', body }) })
    })
  const isCurrent = tested?.json === json
  return { isBusy, start, result: isCurrent ? tested?.result : undefined, error: isCurrent ? error : undefined }
}

const TestResult = ({ result: { ok, verified, detail } }: { result: PostResponse<'sinks/{name}/check'> }) => {
  const [tone, verdict]: [Tone, string] = verified
    ? ['good', 'Test passed.']
    : ok
      ? ['warning', 'Not verified.']
      : ['bad', 'Test failed.']
  return (
    <Alert tone={tone} role="status">
      <strong>{verdict}</strong> {capitalize(detail)}
    </Alert>
  )
}

const DraftFields = ({ resource, draft }: { resource: EditableResource; draft: Draft }) => {
  if (draft.json !== undefined) {
    return (
      <label>
        JSON
        <textarea
          rows={14}
          spellcheck={false}
          value={draft.json}
          onInput={(event) => draft.setJson(event.currentTarget.value)}
        />
      </label>
    )
  }
  const unlisted = Object.keys(draft.values).filter((name) => !findField(resource.sections, name))
  return (
    <>
      {draft.visible.map((section) => (
        <Fragment key={section.title}>
          <Section
            section={section}
            values={draft.values}
            saved={draft.saved}
            onChange={draft.update}
            matchesAll={draft.matchAll.includes(section.title)}
            onMatchAll={(matchesAll) => draft.setMatchesAll(section.title, matchesAll)}
          />
          {section.hasPreview && resource.renderPreview?.(draft.name, draft.body ?? {})}
        </Fragment>
      ))}
      {unlisted.length > 0 && <p class="muted">Only editable as JSON: {unlisted.join(', ')}.</p>}
    </>
  )
}

interface EditorFormProps {
  resource: EditableResource
  draft: Draft
  isNew: boolean
  isSaving: boolean
  error?: ApiError
  onSave: () => void
  onCancel: () => void
}

const EditorForm = ({ resource, draft, isNew, isSaving, error, onSave, onCancel }: EditorFormProps) => {
  const test = useConnectionTest(resource, draft)
  const isComplete = draft.missing.length === 0
  const submit = (event: SubmitEvent) => {
    event.preventDefault()
    onSave()
  }
  return (
    <form onSubmit={submit}>
      <div class="form-body">
        {isNew && (
          <label>
            <span class="required">{resource.nameLabel ?? 'Name'}</span>
            <input
              {...VERBATIM_INPUT}
              value={draft.name}
              onInput={(event) => draft.setName(event.currentTarget.value)}
            />
          </label>
        )}
        <DraftFields resource={resource} draft={draft} />
      </div>
      <div class="form-footer">
        <ErrorAlert error={withFieldLabel(resource, error ?? test.error)} />
        {test.result && <TestResult result={test.result} />}
        {!isComplete && <p class="muted">Required: {draft.missing.join(', ')}</p>}
        <button type="button" class="link push-right" disabled={draft.body === undefined} onClick={draft.toggleJson}>
          {draft.json === undefined ? 'Edit as JSON' : 'Edit as form'}
        </button>
        {resource.canTestConnection && (
          <button type="button" disabled={!isComplete || test.isBusy} onClick={test.start}>
            <PlugZap />
            {test.isBusy ? 'Testing…' : 'Test connection'}
          </button>
        )}
        <span class="actions">
          <button type="button" onClick={onCancel}>
            {isSaving ? 'Close' : 'Cancel'}
          </button>
          <button type="submit" class="primary" disabled={isSaving || !isComplete || (!isNew && draft.isUnchanged)}>
            Save
          </button>
        </span>
      </div>
    </form>
  )
}

interface ConfirmStepProps {
  label: string
  isBusy?: boolean
  error?: ApiError
  onConfirm: () => void
  onBack: () => void
  children: ComponentChildren
}

/** Replaces the form until the user has confirmed or gone back. */
const ConfirmStep = ({ label, isBusy, error, onConfirm, onBack, children }: ConfirmStepProps) => {
  const backButton = useRef<HTMLButtonElement>(null)
  useEffect(() => backButton.current?.focus(), [])
  return (
    <>
      <div class="form-body">
        <Alert tone="warning" role="alert">
          {children}
        </Alert>
        <ErrorAlert error={error} />
      </div>
      <div class="form-footer">
        <button type="button" ref={backButton} disabled={isBusy} onClick={onBack}>
          Back
        </button>
        <button type="button" class="primary danger" disabled={isBusy} onClick={onConfirm}>
          {label}
        </button>
      </div>
    </>
  )
}

export interface EditTarget {
  /** The entry to edit, or the initial values of a new one. */
  entry: FormValues
  isNew: boolean
}

interface EditorProps extends EditTarget {
  resource: EditableResource
  onClose: () => void
  onSaved: (name: string, body: FormValues) => void
}

export const Editor = ({ resource, entry, isNew, onClose, onSaved }: EditorProps) => {
  const draft = useDraft(resource, entry, isNew)
  const { name, body } = draft
  const [impact, setImpact] = useState<Impact>()
  const [isDiscarding, setDiscarding] = useState(false)
  const wasSent = useRef(false)
  const { isBusy, error, run } = useMutation(() => {
    if (!wasSent.current) return
    onClose()
    onSaved(name, body ?? {})
  })
  const put = () => {
    wasSent.current = true
    if (resource.save) return resource.save(name, body ?? {})
    return request(entryPath(resource, name), { method: 'PUT', body: withoutStoredSecrets(resource, body) })
  }
  const checkAndPut = async () => {
    wasSent.current = false
    if (isNew) await rejectExistingName(resource, name, body ?? {})
    const preview = await previewImpact(resource.path, name, body)
    if (needsConfirmation(preview)) setImpact(preview)
    else await put()
  }
  const handleEscape = () => {
    if (isDiscarding) setDiscarding(false)
    else if (impact) setImpact(undefined)
    else if (draft.isUnchanged) onClose()
    else setDiscarding(true)
  }
  const renderStep = () => {
    if (isDiscarding)
      return (
        <ConfirmStep label="Discard" onConfirm={onClose} onBack={() => setDiscarding(false)}>
          You have unsaved changes.
        </ConfirmStep>
      )
    if (!impact)
      return (
        <EditorForm
          resource={resource}
          draft={draft}
          isNew={isNew}
          isSaving={isBusy}
          error={error}
          onSave={() => run(checkAndPut)}
          onCancel={onClose}
        />
      )
    const label =
      impact === 'unknown' || impact.count === 0
        ? 'Save anyway'
        : `Save and disconnect ${formatCount(impact.count, 'client')}`
    return (
      <ConfirmStep
        label={label}
        isBusy={isBusy}
        error={error}
        onConfirm={() => run(put)}
        onBack={() => setImpact(undefined)}
      >
        <ImpactSummary impact={impact} />
      </ConfirmStep>
    )
  }
  return (
    <Dialog title={isNew ? `New ${resource.noun}` : `Edit ${resource.noun} ${name}`} isWide onClose={handleEscape}>
      {renderStep()}
    </Dialog>
  )
}
