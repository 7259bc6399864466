// The buttons that create and edit a sink.
import { Plus } from 'lucide-preact'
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

const sinkResource = (type: Sink['type']): EditableResource => {
  const { noun, sections } = SINK_KINDS[type]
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
  type: Sink['type']
  onClose: () => void
  onSaved: () => void
}

const SinkEditor = ({ type, ...props }: SinkEditorProps) => {
  // The sample is kept here, so that it survives a switch to JSON and back.
  const [sample, setSample] = useState(DEFAULT_SAMPLE)
  const updateSample = (change: FormValues) => setSample((current) => ({ ...current, ...change }))
  const renderPreview = (name: string, body: FormValues) => (
    <SinkTrial name={name} definition={body} sample={sample} onChange={updateSample} />
  )
  return <Editor {...props} resource={{ ...sinkResource(type), renderPreview }} />
}

const KindPicker = ({ onSelect, onClose }: { onSelect: (type: Sink['type']) => void; onClose: () => void }) => (
  <Dialog title="New sink or bridge" isWide onClose={onClose}>
    <div class="form-body kind-picker">
      {Object.entries(SINK_KINDS).map(([type, { title, description, icon: Icon }]) => (
        <button key={type} type="button" onClick={() => onSelect(type as Sink['type'])}>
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
  const [step, setStep] = useState<'closed' | 'picker' | Sink['type']>('closed')
  const close = () => setStep('closed')
  if (!useHasRole('admin')) return null
  return (
    <>
      <button type="button" class="primary" onClick={() => setStep('picker')}>
        <Plus />
        New sink
      </button>
      {step === 'picker' && <KindPicker onSelect={setStep} onClose={close} />}
      {step !== 'picker' && step !== 'closed' && (
        <SinkEditor type={step} entry={{ type: step }} isNew onClose={close} onSaved={onSaved} />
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
        <SinkEditor type={sink.type} entry={sink} isNew={false} onClose={() => setOpen(false)} onSaved={onSaved} />
      )}
    </>
  )
}
