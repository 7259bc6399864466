// Describes forms, and converts between their values and the bodies of requests.

export type FormValues = Record<string, unknown>
type Condition = (values: FormValues) => boolean

export type FieldKind =
  | 'text'
  | 'textarea'
  /** An expression or a payload, which may have several lines. */
  | 'code'
  | 'number'
  | 'checkbox'
  | 'datetime'
  | 'select'
  | 'checkboxes'
  /** A list of strings. */
  | 'list'
  /** A map of strings. */
  | 'map'
  /** A map of strings, integers and lists. */
  | 'typed-map'
  /** A map whose values the API does not return. */
  | 'secret-map'
  /** A new password, which is typed twice. */
  | 'password'
  /** A string that the API does not return. */
  | 'secret'
  /** A value that is sent, but has no control. */
  | 'hidden'

/** A likely mistake in a valid value, and the value that was probably meant. */
export interface FieldHint {
  text: string
  corrected: unknown
}

export interface FormField {
  /** The field's name in the API. */
  name: string
  label: string
  kind: FieldKind
  help?: string
  placeholder?: string
  options?: [value: unknown, label: string][]
  unit?: string
  min?: number
  max?: number
  /** What the API assumes if the field is omitted. */
  defaultValue?: unknown
  required?: boolean
  when?: Condition
  hint?: (value: unknown) => FieldHint | undefined
  /** For a secret that is kept if it is omitted: the response field that tells whether one is stored. */
  storedFlag?: string
}

export interface FormSection {
  title: string
  fields: FormField[]
  when?: Condition
  /** The label of a checkbox that must be ticked to leave all fields empty, so that nothing matches everything by accident. */
  matchAllLabel?: string
  /** Whether exactly one of the fields must be set. */
  isExclusive?: boolean
  isCollapsed?: boolean
  /** Whether the resource's preview follows this section. */
  hasPreview?: boolean
}

/** The API's placeholder for a stored secret. */
export const REDACTED = '…'

export const isObject = (value: unknown): value is FormValues =>
  typeof value === 'object' && value !== null && !Array.isArray(value)

export const asList = (value: unknown): unknown[] => (Array.isArray(value) ? value : [])

export const isEmpty = (value: unknown): boolean => {
  if (Array.isArray(value)) return value.every(isEmpty)
  if (isObject(value)) return Object.keys(value).length === 0
  return value === undefined || value === null || value === ''
}

export const allFields = (sections: FormSection[]) => sections.flatMap((section) => section.fields)

export const findField = (sections: FormSection[], name: string) =>
  allFields(sections).find((field) => field.name === name)

export const differsFromDefault = ({ name, defaultValue }: FormField, values: FormValues) =>
  !isEmpty(values[name]) && values[name] !== defaultValue

/** Returns the sections and fields that apply to `values`. A field that is set in `saved` stays, even if it does not apply. */
export const visibleSections = (sections: FormSection[], values: FormValues, saved: FormValues) =>
  sections.flatMap((section) => {
    const applies = (field: FormField) => (section.when?.(values) ?? true) && (field.when?.(values) ?? true)
    const fields = section.fields.filter((field) => applies(field) || differsFromDefault(field, saved))
    return fields.length === 0 ? [] : [{ ...section, fields }]
  })

/** Returns the labels of what must still be filled in. `matchAll` has the titles of the sections whose checkbox is ticked. */
export const missingFields = (visible: FormSection[], values: FormValues, matchAll: string[]) =>
  visible.flatMap(({ title, fields, isExclusive, matchAllLabel }) => {
    const filled = fields.filter(({ name }) => !isEmpty(values[name]))
    if (isExclusive) return filled.length === 1 ? [] : [title]
    if (matchAllLabel !== undefined && !matchAll.includes(title) && filled.length === 0) return [title]
    return fields.filter((field) => field.required && !filled.includes(field)).map(({ label }) => label)
  })

/** Removes empty values and those of invisible fields. Values that the form has no field for are kept. */
export const toRequestBody = (sections: FormSection[], values: FormValues, saved: FormValues) => {
  const visible = visibleSections(sections, values, saved)
  const body: FormValues = {}
  for (const [name, value] of Object.entries(values)) {
    const field = findField(sections, name)
    if (field !== undefined && (isEmpty(value) || findField(visible, name) === undefined)) continue
    body[name] = field?.kind === 'list' ? asList(value).filter((line) => line !== '') : value
  }
  return body
}

export const redactSecrets = (sections: FormSection[], values: FormValues) => {
  const redacted = { ...values }
  for (const { name, kind } of allFields(sections)) {
    const value = values[name]
    if (kind === 'secret-map' && isObject(value))
      redacted[name] = Object.fromEntries(Object.keys(value).map((key) => [key, REDACTED]))
    if ((kind === 'password' || kind === 'secret') && value !== undefined) redacted[name] = REDACTED
  }
  return redacted
}

/** Replaces each placeholder in `values` with the value at the same place in `original`. */
export const restoreSecrets = (values: FormValues, original: FormValues): FormValues => {
  const restore = (value: unknown, known: unknown) => {
    if (value === REDACTED) return known ?? value
    return isObject(value) && isObject(known) ? restoreSecrets(value, known) : value
  }
  return Object.fromEntries(Object.entries(values).map(([name, value]) => [name, restore(value, original[name])]))
}
