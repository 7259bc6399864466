// The buttons that create and edit a sink.
import { Funnel, Plus } from 'lucide-preact'
import { useState } from 'preact/hooks'
import type { Sink } from '../../api/types'
import type { EditableResource } from '../../forms/draft'
import { Editor, type EditTarget } from '../../forms/editor'
import { type FormField, type FormValues, findField } from '../../forms/model'
import { useHasRole } from '../../shell/context'
import { Dialog } from '../../ui/dialog'
import { SINK_KINDS } from './kinds'
import { DEFAULT_SAMPLE, SinkTrial } from './trial'

const PROGRESS_FIELDS = [
  'paused',
  'node',
  'position',
  'lag',
  'lag_seconds',
  'waiting',
  'dead_letters',
  'last_error',
  'matches',
]
/** Responses have these fields even for kinds that do not use them. */
const ALWAYS_RETURNED_FIELDS = ['mode', 'validation']
const TYPE_FIELD: FormField = { name: 'type', label: 'Type', kind: 'hidden' }

type Choice = Sink['type'] | 'rule'

/** What the picker offers. A rule is saved as a topic sink. */
const CHOICES = {
  rule: {
    ...SINK_KINDS.topic,
    title: 'Rule',
    noun: 'rule',
    description: 'Select and reshape messages, and republish them.',
    icon: Funnel,
  },
  ...SINK_KINDS,
}

const sinkResource = (choice: Choice): EditableResource => {
  const { noun, sections } = CHOICES[choice]
  const [first, ...others] = sections
  return {
    path: 'sinks',
    noun,
    sections: [{ ...first, fields: [TYPE_FIELD, ...first.fields] }, ...others],
    readOnlyFields: [...PROGRESS_FIELDS, ...ALWAYS_RETURNED_FIELDS.filter((name) => !findField(sections, name))],
    canTestConnection: true,
  }
}

interface SinkEditorProps extends EditTarget {
  choice: Choice
  onClose: () => void
  onSaved: () => void
}

const SinkEditor = ({ choice, ...props }: SinkEditorProps) => {
  // The sample is kept here, so that it survives a switch to JSON and back.
  const [sample, setSample] = useState(DEFAULT_SAMPLE)
  const updateSample = (change: FormValues) => setSample((current) => ({ ...current, ...change }))
  const renderPreview = (name: string, body: FormValues) => (
    <SinkTrial name={name} definition={body} sample={sample} onChange={updateSample} />
  )
  return <Editor {...props} resource={{ ...sinkResource(choice), renderPreview }} />
}

const KindPicker = ({ onSelect, onClose }: { onSelect: (choice: Choice) => void; onClose: () => void }) => (
  <Dialog title="New rule, sink or bridge" isWide onClose={onClose}>
    <div class="form-body kind-picker">
      {Object.entries(CHOICES).map(([choice, { title, description, icon: Icon }]) => (
        <button key={choice} type="button" onClick={() => onSelect(choice as Choice)}>
          <span class="icon-tile accent">
            <Icon />
          </span>
          <span>
            <strong>{title}</strong> <small>{description}</small>
          </span>
        </button>
      ))}
    </div>
    <div class="form-footer">
      <button type="button" onClick={onClose}>
        Cancel
      </button>
    </div>
  </Dialog>
)

export const NewSinkButton = ({ onSaved }: { onSaved: () => void }) => {
  const [step, setStep] = useState<'closed' | 'picker' | Choice>('closed')
  const close = () => setStep('closed')
  if (!useHasRole('admin')) return null
  return (
    <>
      <button type="button" class="primary" onClick={() => setStep('picker')}>
        <Plus />
        New rule or sink
      </button>
      {step === 'picker' && <KindPicker onSelect={setStep} onClose={close} />}
      {step !== 'picker' && step !== 'closed' && (
        <SinkEditor
          choice={step}
          entry={{ type: step === 'rule' ? 'topic' : step }}
          isNew
          onClose={close}
          onSaved={onSaved}
        />
      )}
    </>
  )
}

export const EditSinkButton = ({ sink, onSaved }: { sink: Sink; onSaved: () => void }) => {
  const [isOpen, setOpen] = useState(false)
  if (!useHasRole('admin')) return null
  return (
    <>
      <button type="button" aria-label={`Edit ${sink.name}`} onClick={() => setOpen(true)}>
        Edit
      </button>
      {isOpen && (
        <SinkEditor choice={sink.type} entry={sink} isNew={false} onClose={() => setOpen(false)} onSaved={onSaved} />
      )}
    </>
  )
}
