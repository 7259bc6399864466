// Labelled inputs for toolbars and small forms.
import { Check, Copy, Search } from 'lucide-preact'
import { useState } from 'preact/hooks'

const COPY_NOTICE_MS = 2_000

/** The attributes of an input for identifiers, which the browser must not complete or correct. */
export const VERBATIM_INPUT = { autocomplete: 'off', autocapitalize: 'off', spellcheck: false } as const

interface InputProps<Value> {
  label: string
  value: Value
  onChange: (value: Value) => void
}

type TextInputProps = InputProps<string> & { placeholder?: string; isWide?: boolean; required?: boolean }

export const TextInput = ({ label, value, onChange, placeholder, isWide, required }: TextInputProps) => (
  <label class={isWide ? 'wide' : undefined}>
    {label}
    <input
      {...VERBATIM_INPUT}
      value={value}
      placeholder={placeholder}
      required={required}
      onInput={(event) => onChange(event.currentTarget.value)}
    />
  </label>
)

/** Its label is only read by screen readers. */
export const SearchInput = ({ label, value, onChange, placeholder = label }: TextInputProps) => (
  <span class="search-input">
    <Search />
    <input
      {...VERBATIM_INPUT}
      type="search"
      aria-label={label}
      value={value}
      placeholder={placeholder}
      onInput={(event) => onChange(event.currentTarget.value)}
    />
  </span>
)

export type SelectOption = readonly [value: string, label: string]

export const toOptions = (values: readonly string[]) =>
  [...new Set(values)].map((value): SelectOption => [value, value])

type SelectProps = InputProps<string> & { options: readonly SelectOption[]; disabled?: boolean }

export const Select = ({ label, value, onChange, options, disabled }: SelectProps) => (
  <label>
    {label}
    <select value={value} disabled={disabled} onChange={(event) => onChange(event.currentTarget.value)}>
      {options.map(([option, text]) => (
        <option key={option} value={option}>
          {text}
        </option>
      ))}
    </select>
  </label>
)

/** A select whose empty value means "All". It also offers `value`, which may come from a link. */
export const FilterSelect = ({ options, ...props }: SelectProps) => {
  const isListed = props.value === '' || options.some(([option]) => option === props.value)
  return <Select {...props} options={[['', 'All'], ...options, ...toOptions(isListed ? [] : [props.value])]} />
}

export const ONLINE_OPTIONS: SelectOption[] = [
  ['true', 'Online'],
  ['false', 'Offline'],
]

export const QosSelect = ({ value, onChange }: Omit<InputProps<number>, 'label'>) => (
  <Select
    label="QoS"
    value={String(value)}
    options={toOptions(['0', '1', '2'])}
    onChange={(qos) => onChange(Number(qos))}
  />
)

export const Checkbox = ({ label, value, onChange }: InputProps<boolean>) => (
  <label class="checkbox">
    <input type="checkbox" checked={value} onChange={(event) => onChange(event.currentTarget.checked)} />
    {label}
  </label>
)

export const SegmentedButtons = <Value extends string>({
  label,
  value,
  onChange,
  options,
}: InputProps<Value> & { options: (readonly [Value, string])[] }) => (
  <fieldset class="segmented" aria-label={label}>
    {options.map(([option, text]) => (
      <button key={option} type="button" aria-pressed={option === value} onClick={() => onChange(option)}>
        {text}
      </button>
    ))}
  </fieldset>
)

const copyToClipboard = async (text: string) => {
  if (navigator.clipboard !== undefined) return navigator.clipboard.writeText(text)
  // Browsers offer the clipboard API only over HTTPS and on localhost.
  const area = document.createElement('textarea')
  area.value = text
  document.body.append(area)
  area.select()
  document.execCommand('copy')
  area.remove()
}

export const CopyButton = ({ label, text }: { label: string; text: string }) => {
  const [notice, setNotice] = useState('')
  const copy = async () => {
    setNotice(
      await copyToClipboard(text).then(
        () => 'Copied',
        () => 'The browser blocked copying',
      ),
    )
    setTimeout(() => setNotice(''), COPY_NOTICE_MS)
  }
  return (
    <>
      <button type="button" onClick={copy}>
        {notice === 'Copied' ? <Check /> : <Copy />}
        {label}
      </button>
      <span class="visually-hidden" role="status">
        {notice}
      </span>
    </>
  )
}
