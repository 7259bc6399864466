// Lists the named entries of a resource, with search, an editor and actions on each entry.
import { type LucideIcon, Plus } from 'lucide-preact'
import type { ComponentType } from 'preact'
import { useState } from 'preact/hooks'
import { request } from '../api/client'
import { useFullPage } from '../api/paging'
import type { GetParameters, GetRoute, ListItem } from '../api/types'
import { useHasRole } from '../shell/context'
import { useTenant } from '../shell/tenant'
import { Card } from '../ui/card'
import { SearchInput } from '../ui/controls'
import { ConfirmButton } from '../ui/dialog'
import { EmptyState, NoMatches, ReadOnlyNotice } from '../ui/feedback'
import { type Column, Pagination, Table, usePagination } from '../ui/table'
import { Prose } from '../ui/text'
import { type EditableResource, entryName } from './draft'
import { Editor, type EditTarget, entryPath } from './editor'
import { DeletionImpact } from './impact'
import type { FormSection, FormValues } from './model'

const POLL_INTERVAL_MS = 2_000

/** A button that sends `POST PATH/NAME/VERB`, where the verb is the label in lower case. */
interface EntryAction<Entry> {
  label: string
  consequence: string
  when: (entry: Entry) => boolean
  isDestructive?: boolean
}

/** An entry that has just been created. */
export interface CreatedEntry {
  name: string
  body: FormValues
}

/** A form for new entries that does more than the one for editing, and ends with a dialog. */
export interface CreationForm extends Pick<EditableResource, 'sections' | 'save'> {
  initialValues: FormValues
  Result: ComponentType<CreatedEntry & { onClose: () => void }>
}

export interface Resource<Route extends GetRoute> extends Omit<EditableResource, 'sections'> {
  path: Route
  title: string
  /** The title for use within a sentence. */
  plural: string
  icon: LucideIcon
  description: string
  /** What to do while there are no entries. */
  emptyHint: string
  columns: Column<ListItem<Route>>[]
  /** The form. Without one, entries cannot be created here. */
  sections?: FormSection[]
  creation?: CreationForm
  isImmutable?: boolean
  isSearchable?: boolean
  /** The order of the entries, if that is not by name. */
  compare?: (first: ListItem<Route>, second: ListItem<Route>) => number
  actions?: EntryAction<ListItem<Route>>[]
  /** Without this, entries cannot be deleted here. */
  deleteConsequence?: string
}

interface EntryActionsProps<Route extends GetRoute> {
  resource: Resource<Route>
  entry: ListItem<Route>
  onEdit: () => void
  onDone: () => void
}

const EntryActions = <Route extends GetRoute>({ resource, entry, onEdit, onDone }: EntryActionsProps<Route>) => {
  const name = entryName(resource, entry as FormValues)
  const path = entryPath(resource, name)
  return (
    <div class="row-actions">
      {resource.sections && !resource.isImmutable && (
        <button type="button" aria-label={`Edit ${name}`} onClick={onEdit}>
          Edit
        </button>
      )}
      {resource.actions
        ?.filter(({ when }) => when(entry))
        .map(({ label, consequence, isDestructive }) => (
          <ConfirmButton
            key={label}
            label={label}
            requires="admin"
            isDestructive={isDestructive}
            question={`${label} ${resource.noun} ${name}?`}
            onDone={onDone}
            action={() => request(`${path}/${label.toLowerCase()}`, { method: 'POST' })}
          >
            {consequence}
          </ConfirmButton>
        ))}
      {resource.deleteConsequence && (
        <ConfirmButton
          label="Delete"
          requires="admin"
          isDestructive
          question={`Delete ${resource.noun} ${name}?`}
          onDone={onDone}
          action={() => request(path, { method: 'DELETE' })}
        >
          {resource.deleteConsequence} <DeletionImpact path={resource.path} name={name} />
        </ConfirmButton>
      )}
    </div>
  )
}

export const ResourceTable = <Route extends GetRoute>({ resource }: { resource: Resource<Route> }) => {
  const { path, title, plural, sections, creation } = resource
  const isAdmin = useHasRole('admin')
  const [search, setSearch] = useState('')
  const [editTarget, setEditTarget] = useState<EditTarget>()
  const [created, setCreated] = useState<CreatedEntry>()
  const tenant = useTenant()
  const filters = { search, tenant }
  const initialValues = { ...creation?.initialValues, ...(tenant !== '' && { tenant }) }
  const pagination = usePagination(filters)
  const { data, error, refresh } = useFullPage(path, filters as GetParameters<Route>, pagination.cursor, {
    intervalMs: POLL_INTERVAL_MS,
    compare: resource.compare,
  })
  const actionColumn: Column<ListItem<Route>> = {
    header: 'Actions',
    alignRight: true,
    cell: (entry) => (
      <EntryActions
        resource={resource}
        entry={entry}
        onEdit={() => setEditTarget({ entry: entry as FormValues, isNew: false })}
        onDone={refresh}
      />
    ),
  }
  const controls = (
    <>
      {resource.isSearchable && (
        <SearchInput label={`Search ${plural}`} placeholder="Search" value={search} onChange={setSearch} />
      )}
      {isAdmin && sections && (
        <button type="button" class="primary" onClick={() => setEditTarget({ entry: initialValues, isNew: true })}>
          <Plus />
          New {resource.noun}
        </button>
      )}
    </>
  )
  const empty = (
    <EmptyState icon={resource.icon} title={`No ${plural} yet`}>
      <Prose text={resource.emptyHint} />
    </EmptyState>
  )
  return (
    <>
      <ReadOnlyNotice requires="admin" />
      <Card class="resource" title={title} subtitle={<Prose text={resource.description} />} actions={controls}>
        <Table
          label={title}
          rows={data?.items}
          rowKey={(entry) => entryName(resource, entry as FormValues)}
          error={error}
          columns={isAdmin ? [...resource.columns, actionColumn] : resource.columns}
          empty={search === '' && tenant === '' ? empty : <NoMatches noun={plural} />}
        />
        <Pagination pagination={pagination} next={data?.next} />
      </Card>
      {editTarget && sections && (
        <Editor
          resource={{ ...resource, sections, ...(editTarget.isNew && creation) }}
          {...editTarget}
          onClose={() => setEditTarget(undefined)}
          onSaved={(name, body) => {
            refresh()
            if (editTarget.isNew) setCreated({ name, body })
          }}
        />
      )}
      {creation && created && <creation.Result {...created} onClose={() => setCreated(undefined)} />}
    </>
  )
}
