// Device certificates, and the authorities that issue them.
import { BadgeCheck, Landmark } from 'lucide-preact'
import { type Resource, ResourceTable } from '../../forms/resource-table'
import { StatusBadge } from '../../ui/feedback'
import { NO_VALUE } from '../../ui/format'
import { PageHeader, Tabs } from '../../ui/navigation'
import { ClientLink, Time } from '../../ui/text'

const DEVICE_CERTIFICATES: Resource<'device-certificates'> = {
  path: 'device-certificates',
  title: 'Device certificates',
  noun: 'certificate',
  plural: 'device certificates',
  icon: BadgeCheck,
  nameField: 'sn',
  isSearchable: true,
  description: 'The client certificates that devices authenticate with.',
  emptyHint: 'Add an authority with `rollcall ctl authorities add`. Its devices appear here when they first connect.',
  columns: [
    { header: 'Common name', cell: (certificate) => <strong>{certificate.common_name}</strong> },
    { header: 'Status', cell: (certificate) => <StatusBadge status={certificate.status} /> },
    { header: 'Serial number', desktopOnly: true, cell: (certificate) => <code>{certificate.sn}</code> },
    {
      header: 'Client ID',
      desktopOnly: true,
      cell: (certificate) => (certificate.client_id ? <ClientLink clientId={certificate.client_id} /> : NO_VALUE),
    },
    { header: 'Authority', desktopOnly: true, cell: (certificate) => <code>{certificate.ca_sn}</code> },
    { header: 'Expires', desktopOnly: true, cell: (certificate) => <Time at={certificate.expires_at} /> },
  ],
  actions: [
    {
      label: 'Activate',
      consequence: 'The device may connect.',
      when: ({ status }) => status !== 'active' && status !== 'revoked',
    },
    {
      label: 'Deactivate',
      consequence: 'The device is disconnected and refused until the certificate is activated again.',
      when: ({ status }) => status === 'active',
      isDestructive: true,
    },
    {
      label: 'Revoke',
      consequence: 'The device is disconnected and refused permanently.',
      when: ({ status }) => status !== 'revoked',
      isDestructive: true,
    },
  ],
}

const AUTHORITIES: Resource<'ca-certificates'> = {
  path: 'ca-certificates',
  title: 'Authorities',
  noun: 'authority',
  plural: 'authorities',
  icon: Landmark,
  nameField: 'sn',
  description: 'The issuers of device certificates.',
  emptyHint: 'Add one with `rollcall ctl authorities add`.',
  columns: [
    { header: 'Common name', cell: (authority) => <strong>{authority.common_name}</strong> },
    { header: 'Status', cell: (authority) => <StatusBadge status={authority.status} /> },
    { header: 'Serial number', desktopOnly: true, cell: (authority) => <code>{authority.sn}</code> },
    {
      header: 'Automatic activation',
      desktopOnly: true,
      cell: (authority) => (authority.automatic_activation ? 'Yes' : 'No'),
    },
    { header: 'Expires', desktopOnly: true, cell: (authority) => <Time at={authority.expires_at} /> },
  ],
  actions: [
    {
      label: 'Activate',
      consequence: 'Its certificates are accepted again.',
      when: ({ status }) => status !== 'active',
    },
    {
      label: 'Deactivate',
      consequence: 'Its certificates are refused, and their devices are disconnected.',
      when: ({ status }) => status === 'active',
      isDestructive: true,
    },
  ],
}

export const CertificatesView = ({ tab }: { tab?: string }) => {
  const showsAuthorities = tab === 'authorities'
  const tabs = [
    { title: DEVICE_CERTIFICATES.title, href: '#/certificates', isCurrent: !showsAuthorities },
    { title: AUTHORITIES.title, href: '#/certificates/authorities', isCurrent: showsAuthorities },
  ]
  return (
    <>
      <PageHeader title="Certificates" description="Mutual TLS for devices." />
      <Tabs label="Certificates" options={tabs} />
      {showsAuthorities ? (
        <ResourceTable key="authorities" resource={AUTHORITIES} />
      ) : (
        <ResourceTable key="devices" resource={DEVICE_CERTIFICATES} />
      )}
    </>
  )
}
