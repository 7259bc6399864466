// An entry of a registry while somebody edits it: what a form knows of it, and what is still missing.

export type Item = Record<string, any>

export interface Field {
  /** As in the HTTP interface. */
  name: string, label: string,
  /** `lines`: a list of texts. `pairs`: names with texts. `typed`: names with texts, whole numbers or lists. `hidden pairs`: names with secrets. `password`: typed twice. */
  kind: 'text' | 'long text' | 'lines' | 'pairs' | 'typed pairs' | 'hidden pairs' | 'password' | 'secret' | 'number' | 'flag' | 'time' | 'choice' | 'choices',
  help?: string, options?: [value: unknown, label: string][], unit?: string, least?: number, most?: number,
  /** What counts where it is left out. */
  fallback?: unknown,
  needed?: boolean | ((entry: Item) => boolean), when?: (entry: Item) => boolean,
  /** It stays what it is in an entry that exists. */
  fixed?: boolean,
  /** The flag that says that there is a secret, which stays if it is left out. */
  has?: string,
}

export interface Group {
  legend: string, fields: Field[], when?: (entry: Item) => boolean,
  /** What somebody has to say who restricts nothing here. */
  all?: string,
  /** There is exactly one of its fields. */
  one?: boolean,
  /** Few need it. */
  rare?: boolean,
}

/** Stands for a secret that there is. */
export const HIDDEN = '…'

export const isEmpty = (value: unknown): boolean => value === undefined || value === null || value === ''
  || (Array.isArray(value) ? value.every(isEmpty) : typeof value === 'object' && Object.keys(value).length === 0)

const holds = (condition: undefined | boolean | ((entry: Item) => boolean), entry: Item, otherwise: boolean) =>
  typeof condition === 'function' ? condition(entry) : condition ?? otherwise

/** Whether the entry says more than would count anyway. */
export const isSet = ({ name, fallback }: Field, entry: Item) => !isEmpty(entry[name]) && entry[name] !== fallback

/** Whether it has a place in the form: also where it makes no sense, if the entry has it all the same. */
export const isShown = ({ when, fields }: { when?: Group['when'], fields: Field[] }, entry: Item, before: Item) =>
  holds(when, entry, true) || fields.some(field => isSet(field, before))

export const isNeeded = ({ needed }: Field, entry: Item) => holds(needed, entry, false)

/** What has to be filled in before it can be saved. `everything`: groups in which nothing is restricted on purpose. */
export const missing = (groups: Group[], entry: Item, before: Item, everything: string[]) => groups.filter(group => isShown(group, entry, before)).flatMap(group => {
  const isGiven = ({ name }: Field) => !isEmpty(entry[name])
  if (group.one) return group.fields.filter(isGiven).length === 1 ? [] : [group.legend]
  if (group.all !== undefined && !everything.includes(group.legend) && !group.fields.some(isGiven)) return [group.legend]
  return group.fields.filter(field => isShown({ ...field, fields: [field] }, entry, before) && isNeeded(field, entry) && !isGiven(field)).map(({ label }) => label)
})

/** Without what is empty, and without what makes no sense any more. Fields that the form does not know stay. */
export const tidy = (groups: Group[], entry: Item, before: Item): Item => {
  const known = groups.flatMap(group => group.fields.map(field => ({ field, shown: isShown(group, entry, before) && isShown({ ...field, fields: [field] }, entry, before) })))
  return Object.fromEntries(Object.entries(entry).flatMap(([name, value]) => {
    const of = known.find(({ field }) => field.name === name)
    if (of === undefined) return [[name, value]]
    if (!of.shown || isEmpty(value)) return []
    return [[name, of.field.kind === 'lines' ? value.filter((line: string) => line !== '') : value]]
  }))
}

/** With `…` for secrets, as they are never shown. */
export const masked = (groups: Group[], entry: Item): Item => Object.fromEntries(Object.entries(entry).map(([name, value]) => {
  const kind = groups.flatMap(({ fields }) => fields).find(field => field.name === name)?.kind
  if (kind === 'hidden pairs') return [name, Object.fromEntries(Object.keys(value).map(key => [key, HIDDEN]))]
  return [name, kind === 'password' || kind === 'secret' ? HIDDEN : value]
}))

/** With the secrets of `known` where `…` stands for them. */
export const unmasked = (entry: Item, known: Item): Item => Object.fromEntries(Object.entries(entry).map(([name, value]) => {
  if (value === HIDDEN) return [name, known[name] ?? value]
  const isObject = typeof value === 'object' && value !== null && !Array.isArray(value)
  return [name, isObject && typeof known[name] === 'object' ? unmasked(value, known[name]) : value]
}))
