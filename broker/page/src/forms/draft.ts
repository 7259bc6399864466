// The state of an entry while it is edited, as a form or as JSON.
import type { ComponentChildren } from 'preact'
import { useState } from 'preact/hooks'
import {
  allFields,
  type FormSection,
  type FormValues,
  isEmpty,
  isObject,
  missingFields,
  REDACTED,
  redactSecrets,
  restoreSecrets,
  toRequestBody,
  visibleSections,
} from './model'

/** A collection of the API whose entries are saved with `PUT PATH/NAME`. */
export interface EditableResource {
  path: string
  /** What an entry is called, in lower case. */
  noun: string
  /** The response field with an entry's name. Default: `name`. */
  nameField?: string
  nameLabel?: string
  sections: FormSection[]
  /** Response fields that must not be sent back. */
  readOnlyFields?: string[]
  /** Whether saving under this name would replace an entry. By default, whether a GET finds it. */
  exists?: (name: string, body: FormValues) => Promise<boolean>
  /** Replaces the `PUT`. */
  save?: (name: string, body: FormValues) => Promise<unknown>
  /** Whether `POST PATH/NAME/check` tests an entry without saving it. */
  canTestConnection?: boolean
  /** Shows what the unsaved entry would do. */
  renderPreview?: (name: string, body: FormValues) => ComponentChildren
}

const TIMESTAMP_FIELDS = ['created_at', 'updated_at']

export const entryName = ({ nameField = 'name' }: { nameField?: string }, entry: FormValues) =>
  String(entry[nameField] ?? '')

const editableValues = ({ nameField = 'name', sections, readOnlyFields = [] }: EditableResource, entry: FormValues) => {
  const excluded = [nameField, 'name', ...TIMESTAMP_FIELDS, ...readOnlyFields]
  const values = Object.fromEntries(
    Object.entries(entry).filter(([name, value]) => !excluded.includes(name) && value !== null),
  )
  for (const { name, storedFlag } of allFields(sections)) {
    if (storedFlag === undefined) continue
    if (entry[storedFlag]) values[name] = REDACTED
    delete values[storedFlag]
  }
  return toRequestBody(sections, values, values)
}

export const parseObject = (text: string) => {
  try {
    const value: unknown = JSON.parse(text)
    return isObject(value) ? value : undefined
  } catch {
    return undefined
  }
}

const emptyMatchAllSections = (sections: FormSection[], values: FormValues) =>
  sections
    .filter(({ matchAllLabel, fields }) => matchAllLabel && fields.every(({ name }) => isEmpty(values[name])))
    .map(({ title }) => title)

export const useDraft = (resource: EditableResource, entry: FormValues, isNew: boolean) => {
  const { sections } = resource
  const [saved] = useState(() => editableValues(resource, entry))
  const [name, setName] = useState(entryName(resource, entry))
  const [values, setValues] = useState(saved)
  const [matchAll, setMatchAll] = useState(isNew ? [] : emptyMatchAllSections(sections, saved))
  // Only set while the entry is edited as JSON.
  const [json, setJson] = useState<string>()

  const visible = visibleSections(sections, values, saved)
  const parsed = json === undefined ? undefined : parseObject(json)
  const body = json === undefined ? toRequestBody(sections, values, saved) : parsed && restoreSecrets(parsed, values)
  const missing = json === undefined ? missingFields(visible, values, matchAll) : []
  if (body === undefined) missing.push('a valid JSON object')
  if (name === '') missing.unshift(resource.nameLabel ?? 'Name')

  const toggleJson = () => {
    if (body === undefined) return
    if (json === undefined) return setJson(JSON.stringify(redactSecrets(sections, body), null, 2))
    setValues(body)
    setMatchAll(emptyMatchAllSections(sections, body).filter((title) => !isNew || matchAll.includes(title)))
    setJson(undefined)
  }
  return {
    saved,
    name,
    setName,
    values,
    visible,
    matchAll,
    json,
    setJson,
    toggleJson,
    body,
    missing,
    isUnchanged: JSON.stringify(body) === JSON.stringify(saved),
    update: (change: FormValues) =>
      setValues((current) =>
        Object.fromEntries(Object.entries({ ...current, ...change }).filter(([, value]) => value !== undefined)),
      ),
    setMatchesAll: (title: string, matchesAll: boolean) =>
      setMatchAll(matchesAll ? [...matchAll, title] : matchAll.filter((other) => other !== title)),
  }
}

export type Draft = ReturnType<typeof useDraft>
