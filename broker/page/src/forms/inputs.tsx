// One input component for each kind of form field.
import { ArrowDown, ArrowUp, type LucideIcon, Plus, X } from 'lucide-preact'
import type { FunctionComponent } from 'preact'
import { useLayoutEffect, useRef, useState } from 'preact/hooks'
import { Checkbox, VERBATIM_INPUT } from '../ui/controls'
import { asList, type FieldKind, type FormField, isObject, REDACTED } from './model'

const STORED_SECRET_PLACEHOLDER = 'Unchanged'

interface FieldInputProps {
  field: FormField
  value: unknown
  onChange: (value: unknown) => void
  /** Connects the input with its label and help text. */
  attributes: { id: string; 'aria-describedby'?: string }
}

const asText = (value: unknown) => String(value ?? '')

const TextInput = ({ field, value, onChange, attributes }: FieldInputProps) => (
  <input
    {...attributes}
    {...VERBATIM_INPUT}
    placeholder={field.placeholder}
    value={asText(value)}
    onInput={(event) => onChange(event.currentTarget.value)}
  />
)

const TextAreaInput = ({ field, value, onChange, attributes }: FieldInputProps) => (
  <textarea
    {...attributes}
    {...VERBATIM_INPUT}
    class={field.kind === 'code' ? 'code' : undefined}
    rows={4}
    value={asText(value)}
    onInput={(event) => onChange(event.currentTarget.value)}
  />
)

const NumberInput = ({ field, value, onChange, attributes }: FieldInputProps) => (
  <span class="input-row">
    <input
      {...attributes}
      type="number"
      min={field.min ?? 0}
      max={field.max}
      step={1}
      value={asText(value)}
      placeholder={asText(field.defaultValue)}
      onInput={({ currentTarget }) => onChange(currentTarget.value === '' ? undefined : currentTarget.valueAsNumber)}
    />
    {field.unit}
  </span>
)

const CheckboxInput = ({ field, value, onChange, attributes }: FieldInputProps) => (
  <label class="checkbox">
    <input
      {...attributes}
      type="checkbox"
      checked={Boolean(value ?? field.defaultValue)}
      onChange={(event) => onChange(event.currentTarget.checked)}
    />
    {field.label}
  </label>
)

const DateTimeInput = ({ value, onChange, attributes }: FieldInputProps) => {
  const toLocal = (ms: number) => new Date(ms - new Date(ms).getTimezoneOffset() * 60_000).toISOString().slice(0, 16)
  return (
    <input
      {...attributes}
      type="datetime-local"
      value={typeof value === 'number' ? toLocal(value) : ''}
      onChange={({ currentTarget }) =>
        onChange(currentTarget.value === '' ? undefined : new Date(currentTarget.value).getTime())
      }
    />
  )
}

const SelectInput = ({
  field: { options = [], defaultValue, required, placeholder },
  value,
  onChange,
  attributes,
}: FieldInputProps) => (
  <select
    {...attributes}
    value={asText(value ?? defaultValue)}
    onChange={(event) => onChange(options.find(([option]) => asText(option) === event.currentTarget.value)?.[0])}
  >
    {defaultValue === undefined && <option value="">{placeholder ?? (required ? 'Select…' : 'Any')}</option>}
    {options.map(([option, label]) => (
      <option key={label} value={asText(option)}>
        {label}
      </option>
    ))}
  </select>
)

const CheckboxesInput = ({ field: { options = [] }, value, onChange }: FieldInputProps) => {
  const selected = asList(value)
  const toggle = (changed: unknown, isChecked: boolean) =>
    onChange(
      options
        .map(([option]) => option)
        .filter((option) => (option === changed ? isChecked : selected.includes(option))),
    )
  return (
    <div class={options.length > 4 ? 'choices many' : 'choices'}>
      {options.map(([option, label]) => (
        <Checkbox
          key={label}
          label={label}
          value={selected.includes(option)}
          onChange={(isChecked) => toggle(option, isChecked)}
        />
      ))}
    </div>
  )
}

const RowButton = ({
  label,
  icon: Icon,
  disabled,
  onClick,
}: {
  label: string
  icon: LucideIcon
  disabled?: boolean
  onClick: () => void
}) => (
  <button type="button" class="icon-button" aria-label={label} title={label} disabled={disabled} onClick={onClick}>
    <Icon />
  </button>
)

const AddButton = ({ disabled, onClick }: { disabled: boolean; onClick: () => void }) => (
  <button type="button" class="small" disabled={disabled} onClick={onClick}>
    <Plus />
    Add
  </button>
)

const ListInput = ({ field, value, onChange, attributes }: FieldInputProps) => {
  const lines = asList(value).length === 0 ? [''] : asList(value).map(asText)
  const container = useRef<HTMLDivElement>(null)
  const lineToFocus = useRef<number | undefined>(undefined)
  // A layout effect moves the focus before the next key press is handled.
  useLayoutEffect(() => {
    if (lineToFocus.current !== undefined) container.current?.querySelectorAll('input')[lineToFocus.current]?.focus()
    lineToFocus.current = undefined
  })
  const insertAt = (index: number) => {
    lineToFocus.current = index
    onChange(lines.toSpliced(index, 0, ''))
  }
  const swapWithNext = (index: number) => onChange(lines.toSpliced(index, 2, lines[index + 1], lines[index]))
  const renderLine = (line: string, index: number) => {
    const label = `${field.label} ${index + 1}`
    const insertOnEnter = (event: KeyboardEvent) => {
      if (event.key !== 'Enter') return
      event.preventDefault()
      if (line !== '') insertAt(index + 1)
    }
    return (
      <div class="input-row" key={index}>
        <input
          {...VERBATIM_INPUT}
          aria-label={label}
          aria-describedby={attributes['aria-describedby']}
          placeholder={field.placeholder}
          value={line}
          onInput={(event) => onChange(lines.with(index, event.currentTarget.value))}
          onKeyDown={insertOnEnter}
        />
        {lines.length > 1 && (
          <>
            <RowButton
              label={`Move ${label} up`}
              icon={ArrowUp}
              disabled={index === 0}
              onClick={() => swapWithNext(index - 1)}
            />
            <RowButton
              label={`Move ${label} down`}
              icon={ArrowDown}
              disabled={index === lines.length - 1}
              onClick={() => swapWithNext(index)}
            />
          </>
        )}
        {(lines.length > 1 || line !== '') && (
          <RowButton label={`Remove ${label}`} icon={X} onClick={() => onChange(lines.toSpliced(index, 1))} />
        )}
      </div>
    )
  }
  return (
    <div class="input-rows" ref={container}>
      {lines.map(renderLine)}
      <AddButton disabled={lines.at(-1) === ''} onClick={() => insertAt(lines.length)} />
    </div>
  )
}

/** Matches text that a typed map reads as JSON: an integer, a quoted string or a list. */
const JSON_LITERAL = /^\s*(-?\d+\s*$|["[])/

const formatTypedValue = (value: unknown) =>
  typeof value === 'string' && !JSON_LITERAL.test(value) ? value : JSON.stringify(value)

const parseTypedValue = (text: string): unknown => {
  try {
    return JSON_LITERAL.test(text) ? JSON.parse(text) : text
  } catch {
    return text
  }
}

type MapRow = [name: string, text: string]

const MapInput = ({ field, value, onChange }: FieldInputProps) => {
  const isTyped = field.kind === 'typed-map'
  const valueType = field.kind === 'secret-map' ? ({ type: 'password' } as const) : ({ type: 'text' } as const)
  const [rows, setRows] = useState(() =>
    Object.entries(isObject(value) ? value : {}).map(
      ([name, item]): MapRow => [name, isTyped ? formatTypedValue(item) : asText(item)],
    ),
  )
  const update = (next: MapRow[]) => {
    setRows(next)
    onChange(
      Object.fromEntries(
        next.filter(([name]) => name !== '').map(([name, text]) => [name, isTyped ? parseTypedValue(text) : text]),
      ),
    )
  }
  const renderRow = ([name, text]: MapRow, index: number) => {
    const label = `${field.label} ${index + 1}`
    return (
      <div class="input-row" key={index}>
        <input
          {...VERBATIM_INPUT}
          aria-label={`${label}: name`}
          placeholder="Name"
          value={name}
          onInput={(event) => update(rows.with(index, [event.currentTarget.value, text]))}
        />
        <input
          {...VERBATIM_INPUT}
          {...valueType}
          aria-label={`${label}: value`}
          placeholder={text === REDACTED ? STORED_SECRET_PLACEHOLDER : 'Value'}
          value={text === REDACTED ? '' : text}
          onInput={(event) => update(rows.with(index, [name, event.currentTarget.value]))}
        />
        <RowButton label={`Remove ${label}`} icon={X} onClick={() => update(rows.toSpliced(index, 1))} />
      </div>
    )
  }
  return (
    <div class="input-rows">
      {rows.map(renderRow)}
      <AddButton disabled={rows.at(-1)?.[0] === ''} onClick={() => update([...rows, ['', '']])} />
    </div>
  )
}

const SecretInput = ({ field, value, onChange, attributes }: FieldInputProps) => {
  const [isStored, setStored] = useState(value === REDACTED)
  const remove = () => {
    setStored(false)
    onChange(undefined)
  }
  return (
    <span class="input-row">
      <input
        {...attributes}
        type="password"
        autocomplete="new-password"
        value={value === REDACTED ? '' : asText(value)}
        placeholder={isStored ? STORED_SECRET_PLACEHOLDER : ''}
        onInput={(event) => onChange(event.currentTarget.value || (isStored ? REDACTED : undefined))}
      />
      {isStored && field.storedFlag === undefined && (
        <button type="button" onClick={remove}>
          Remove
        </button>
      )}
    </span>
  )
}

const PasswordInput = ({ value, onChange, attributes }: FieldInputProps) => {
  const [typed, setTyped] = useState({ password: asText(value), confirmation: asText(value) })
  const update = (change: Partial<typeof typed>) => {
    const next = { ...typed, ...change }
    setTyped(next)
    onChange(next.password === next.confirmation ? next.password : undefined)
  }
  return (
    <>
      <input
        {...attributes}
        type="password"
        autocomplete="new-password"
        value={typed.password}
        onInput={(event) => update({ password: event.currentTarget.value })}
      />
      <label>
        Confirm password
        <input
          type="password"
          autocomplete="new-password"
          value={typed.confirmation}
          onInput={(event) => update({ confirmation: event.currentTarget.value })}
        />
      </label>
      <span class="error-text" role="status">
        {typed.confirmation !== '' && typed.password !== typed.confirmation && 'The passwords do not match.'}
      </span>
    </>
  )
}

export const FIELD_INPUTS: Record<Exclude<FieldKind, 'hidden'>, FunctionComponent<FieldInputProps>> = {
  text: TextInput,
  textarea: TextAreaInput,
  code: TextAreaInput,
  number: NumberInput,
  checkbox: CheckboxInput,
  datetime: DateTimeInput,
  select: SelectInput,
  checkboxes: CheckboxesInput,
  list: ListInput,
  map: MapInput,
  'typed-map': MapInput,
  'secret-map': MapInput,
  password: PasswordInput,
  secret: SecretInput,
}
