// Renders a section of a form, and its fields with their labels, help texts and hints.
import { useEffect, useId, useRef, useState } from 'preact/hooks'
import { Checkbox } from '../ui/controls'
import { Alert } from '../ui/feedback'
import { Prose } from '../ui/text'
import { FIELD_INPUTS } from './inputs'
import { differsFromDefault, type FieldKind, type FormField, type FormSection, type FormValues, isEmpty } from './model'

/** Kinds with several inputs, which get a legend instead of a label. */
const GROUPED_KINDS: FieldKind[] = ['list', 'map', 'typed-map', 'secret-map', 'checkboxes']

interface ValueProps {
  values: FormValues
  /** Gets the changed values. `undefined` removes one. */
  onChange: (change: FormValues) => void
}

const Hint = ({ text, onReplace }: { text: string; onReplace: () => void }) => {
  const container = useRef<HTMLDivElement>(null)
  // The field may be the last visible one of the dialog.
  useEffect(() => {
    container.current?.scrollIntoView({ block: 'nearest' })
  }, [])
  return (
    <div ref={container}>
      <Alert tone="warning" role="status">
        <Prose text={text} />{' '}
        <button type="button" class="link" onClick={onReplace}>
          Replace
        </button>
      </Alert>
    </div>
  )
}

export const Field = ({ field, values, onChange }: ValueProps & { field: FormField }) => {
  const id = useId()
  if (field.kind === 'hidden') return null
  const Input = FIELD_INPUTS[field.kind]
  const setValue = (value: unknown) => onChange({ [field.name]: value })
  const helpId = field.help && `${id}-help`
  const hint = field.hint?.(values[field.name])
  const labelClass = field.required ? 'required' : undefined
  const content = (
    <>
      <Input
        field={field}
        value={values[field.name]}
        onChange={setValue}
        attributes={{ id, 'aria-describedby': helpId }}
      />
      {hint && <Hint text={hint.text} onReplace={() => setValue(hint.corrected)} />}
      {field.help && (
        <small id={helpId}>
          <Prose text={field.help} />
        </small>
      )}
    </>
  )
  if (GROUPED_KINDS.includes(field.kind))
    return (
      <fieldset class="field" aria-describedby={helpId}>
        <legend class={labelClass}>{field.label}</legend>
        {content}
      </fieldset>
    )
  return (
    <div class="field">
      {field.kind !== 'checkbox' && (
        <label for={id} class={labelClass}>
          {field.label}
        </label>
      )}
      {content}
    </div>
  )
}

const clearedValues = (section: FormSection) => Object.fromEntries(section.fields.map(({ name }) => [name, undefined]))

const ExclusiveFields = ({ section, values, onChange }: ValueProps & { section: FormSection }) => {
  const [selected, setSelected] = useState(
    () => section.fields.find(({ name }) => !isEmpty(values[name])) ?? section.fields[0],
  )
  const select = (field: FormField) => {
    setSelected(field)
    onChange(clearedValues(section))
  }
  return (
    <>
      <div class="choices">
        {section.fields.map((field) => (
          <label key={field.name} class="checkbox">
            <input type="radio" name={section.title} checked={field === selected} onChange={() => select(field)} />
            {field.label}
          </label>
        ))}
      </div>
      <Field key={selected.name} field={selected} values={values} onChange={onChange} />
    </>
  )
}

interface SectionProps extends ValueProps {
  section: FormSection
  saved: FormValues
  matchesAll: boolean
  onMatchAll: (matchesAll: boolean) => void
}

export const Section = ({ section, values, saved, onChange, matchesAll, onMatchAll }: SectionProps) => {
  const fields = section.fields.map((field) => (
    <Field key={field.name} field={field} values={values} onChange={onChange} />
  ))
  if (section.isCollapsed) {
    return (
      <details class="form-section" open={section.fields.some((field) => differsFromDefault(field, saved))}>
        <summary>{section.title}</summary>
        <div class="stack">{fields}</div>
      </details>
    )
  }
  const toggleMatchAll = (isChecked: boolean) => {
    onMatchAll(isChecked)
    if (isChecked) onChange(clearedValues(section))
  }
  return (
    <fieldset class="form-section">
      <legend>{section.title}</legend>
      <div class="stack">
        {section.matchAllLabel && (
          <Checkbox label={section.matchAllLabel} value={matchesAll} onChange={toggleMatchAll} />
        )}
        {section.isExclusive ? (
          <ExclusiveFields section={section} values={values} onChange={onChange} />
        ) : (
          !matchesAll && fields
        )}
      </div>
    </fieldset>
  )
}
