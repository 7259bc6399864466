// The part of a form that assigns an entry to a tenant.
import type { FormSection } from './model'

export const FIRST_TENANT_WARNING = 'The first tenant switches tenants on for the cluster, which cannot be undone.'

/** The field has a section of its own, because "All clients" and exclusive choices clear the other fields of theirs. */
export const tenantSection = (help: string): FormSection => ({
  title: 'Scope',
  fields: [{ name: 'tenant', label: 'Tenant', kind: 'text', help: `${help} ${FIRST_TENANT_WARNING}` }],
})
