// The tenants: what each uses of its quotas, and the actions that set quotas and remove a tenant.
import { Building2, Plus } from 'lucide-preact'
import { useState } from 'preact/hooks'
import { ApiError, get, request, withQuery } from '../../api/client'
import { PAGE_SIZE } from '../../api/paging'
import { useApi } from '../../api/polling'
import type { DeleteResponse, Tenant } from '../../api/types'
import type { EditableResource } from '../../forms/draft'
import { Editor, type EditTarget, entryPath } from '../../forms/editor'
import type { FormField } from '../../forms/model'
import { FIRST_TENANT_WARNING } from '../../forms/tenant'
import { useHasRole } from '../../shell/context'
import { DEFAULT_QUOTAS_NAME } from '../../shell/tenant'
import { Card } from '../../ui/card'
import { ConfirmButton } from '../../ui/dialog'
import { Badge, EmptyState, ReadOnlyNotice } from '../../ui/feedback'
import { formatBytes, formatNumber, formatOptional } from '../../ui/format'
import { PageHeader } from '../../ui/navigation'
import { type Column, Pagination, Table, usePagination } from '../../ui/table'

type QuotaUse = Tenant['quotas'][number]

interface Quota {
  name: keyof NonNullable<Tenant['definition']>
  /** The heading of its column. */
  header: string
  /** The label of its field. */
  label: string
  isSize?: boolean
}

const QUOTAS: Quota[] = [
  { name: 'max_connections', header: 'Online', label: 'Connections' },
  { name: 'max_sessions', header: 'Sessions', label: 'Sessions' },
  { name: 'publish_rate', header: 'Messages/s', label: 'Messages per second' },
  { name: 'publish_byte_rate', header: 'Bytes/s', label: 'Bytes per second', isSize: true },
  { name: 'max_retained_messages', header: 'Retained', label: 'Retained messages' },
  { name: 'max_retained_bytes', header: 'Retained size', label: 'Retained size', isSize: true },
  { name: 'max_queued_bytes', header: 'Queued', label: 'Queued size', isSize: true },
  { name: 'max_subscription_bytes', header: 'Subscriptions', label: 'Subscription memory', isSize: true },
]

const quotaField = ({ name, label, isSize }: Quota): FormField =>
  isSize ? { name, label, kind: 'text', help: 'In bytes, or such as `64MiB`.' } : { name, label, kind: 'number' }

const TENANTS: EditableResource = {
  path: 'tenants',
  noun: 'tenant',
  sections: [{ title: 'Quotas (leave empty for the default)', fields: QUOTAS.map(quotaField) }],
  // The API answers for every valid name.
  exists: async (name) => Boolean((await get('tenants/{name}', { name })).definition),
}

const isDefaults = (tenant: Tenant) => tenant.name === DEFAULT_QUOTAS_NAME

const isReached = ({ used, limit }: QuotaUse) => typeof used === 'number' && typeof limit === 'number' && used >= limit

const NameCell = ({ tenant }: { tenant: Tenant }) => {
  if (isDefaults(tenant)) return <strong>Defaults (*)</strong>
  return (
    <div class="inline">
      <a class="identifier" href={withQuery('#/clients', { tenant: tenant.name })}>
        {tenant.name}
      </a>
      {tenant.quotas.some(isReached) && <Badge tone="bad">Quota reached</Badge>}
    </div>
  )
}

const QuotaCell = ({ tenant, quota }: { tenant: Tenant; quota: Quota }) => {
  const use = tenant.quotas.find(({ name }) => name === quota.name)
  const format = quota.isSize ? formatBytes : formatNumber
  if (use === undefined || isDefaults(tenant)) return <span class="nowrap">{formatOptional(use?.limit, format)}</span>
  const used = formatOptional(use.used, format)
  return (
    <div class="nowrap">
      {isReached(use) ? <Badge tone="bad">{used} (reached)</Badge> : used}{' '}
      <small>{typeof use.limit === 'number' ? `of ${format(use.limit)}` : 'no limit'}</small>
    </div>
  )
}

const COLUMNS: Column<Tenant>[] = [
  { header: 'Name', cell: (tenant) => <NameCell tenant={tenant} /> },
  ...QUOTAS.map((quota) => ({
    header: quota.header,
    alignRight: true,
    cell: (tenant: Tenant) => <QuotaCell tenant={tenant} quota={quota} />,
  })),
]

/** Each request deletes for a limited time. */
const purgeTenant = async (name: string) => {
  const path = withQuery(entryPath(TENANTS, name), { purge: true })
  let result: DeleteResponse<'tenants/{name}'>
  do {
    result = await request<typeof result>(path, { method: 'DELETE' }).catch((cause) => {
      // The dialog would wait for an undecided change, and then take that one step for the whole purge.
      throw cause instanceof ApiError ? new ApiError(cause.status, cause.message) : cause
    })
  } while (result.more)
}

const TenantActions = ({ tenant, onEdit, onDone }: { tenant: Tenant; onEdit: () => void; onDone: () => void }) => (
  <div class="row-actions">
    <button type="button" aria-label={`Edit ${tenant.name}`} onClick={onEdit}>
      Edit
    </button>
    {tenant.definition && (
      <ConfirmButton
        label="Remove"
        requires="admin"
        question={`Remove the quotas of ${tenant.name}?`}
        action={() => request(entryPath(TENANTS, tenant.name), { method: 'DELETE' })}
        onDone={onDone}
      >
        {isDefaults(tenant)
          ? 'Each tenant keeps its own quotas, and gets the built-in defaults for the others.'
          : 'The default quotas then apply. Its users, clients and messages stay.'}
      </ConfirmButton>
    )}
    {!isDefaults(tenant) && (
      <ConfirmButton
        label="Purge"
        requires="admin"
        isDestructive
        question={`Purge tenant ${tenant.name}?`}
        action={() => purgeTenant(tenant.name)}
        onDone={onDone}
      >
        Disconnects its clients, and permanently deletes its quotas, users, policies, block rules, declared groups,
        sessions, retained and delayed messages, and presence history. If its logins come from a listener, a database or
        an HTTP server, close those first. If the purge is interrupted, repeat it.
      </ConfirmButton>
    )}
  </div>
)

export const TenantsView = () => {
  const isAdmin = useHasRole('admin')
  const [editTarget, setEditTarget] = useState<EditTarget>()
  const pagination = usePagination()
  const { data, error, refresh } = useApi('tenants', { limit: PAGE_SIZE, cursor: pagination.cursor })
  const edit = ({ name, definition }: Tenant) => setEditTarget({ entry: { name, ...definition }, isNew: false })
  const actionColumn: Column<Tenant> = {
    header: 'Actions',
    alignRight: true,
    cell: (tenant) => <TenantActions tenant={tenant} onEdit={() => edit(tenant)} onDone={refresh} />,
  }
  const empty = (
    <EmptyState icon={Building2} title={pagination.cursor ? 'No more tenants' : 'No tenants yet'}>
      Give a <a href="#/access/users">user</a> a tenant, and its clients get their own topics and client IDs. A tenant
      is listed once it has quotas, a session or a stored message. {FIRST_TENANT_WARNING}
    </EmptyState>
  )
  return (
    <>
      <PageHeader
        title="Tenants"
        description="What each customer uses of its quotas in the whole cluster. The name * sets the defaults."
      >
        {isAdmin && (
          <button type="button" class="primary" onClick={() => setEditTarget({ entry: {}, isNew: true })}>
            <Plus />
            New tenant
          </button>
        )}
      </PageHeader>
      <ReadOnlyNotice requires="admin" />
      <Card class="tenants">
        <Table
          label="Tenants"
          rows={data?.items}
          rowKey={(tenant) => tenant.name}
          error={error}
          columns={isAdmin ? [...COLUMNS, actionColumn] : COLUMNS}
          empty={empty}
        />
        <Pagination pagination={pagination} next={data?.next} />
      </Card>
      {editTarget && (
        <Editor resource={TENANTS} {...editTarget} onClose={() => setEditTarget(undefined)} onSaved={refresh} />
      )}
    </>
  )
}
