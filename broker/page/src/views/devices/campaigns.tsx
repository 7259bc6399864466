// Campaigns that roll out firmware to the devices of a product.
import { CloudDownload } from 'lucide-preact'
import type { ListItem } from '../../api/types'
import { type Resource, ResourceTable } from '../../forms/resource-table'
import { StatusBadge } from '../../ui/feedback'
import { formatNumber } from '../../ui/format'
import { PageHeader } from '../../ui/navigation'

const CampaignProgress = ({ campaign: { name, devices } }: { campaign: ListItem<'campaigns'> }) => {
  const counts = Object.entries(devices).filter(([, count]) => count > 0)
  const total = counts.reduce((sum, [, count]) => sum + count, 0)
  return (
    <>
      <progress
        aria-label={`${name}: finished devices`}
        max={Math.max(1, total)}
        value={devices.succeeded + devices.failed}
      />
      <small>{counts.map(([state, count]) => `${formatNumber(count)} ${state}`).join(', ') || 'No devices'}</small>
    </>
  )
}

const CAMPAIGNS: Resource<'campaigns'> = {
  path: 'campaigns',
  title: 'Campaigns',
  noun: 'campaign',
  plural: 'campaigns',
  icon: CloudDownload,
  isImmutable: true,
  description: 'Each offers one firmware version to the devices of a product.',
  emptyHint: 'Upload firmware with `rollcall ctl ota upload`, then start a campaign.',
  sections: [
    {
      title: 'Rollout',
      fields: [
        { name: 'product_key', label: 'Product key', kind: 'text', required: true },
        {
          name: 'version',
          label: 'Firmware version',
          kind: 'text',
          required: true,
          help: 'Upload it first with `rollcall ctl ota upload`.',
        },
        {
          name: 'percent',
          label: 'Share of devices',
          kind: 'number',
          required: true,
          min: 1,
          max: 100,
          unit: '%',
          help: 'You can raise it later.',
        },
        {
          name: 'rate',
          label: 'Rate',
          kind: 'number',
          defaultValue: 50,
          min: 1,
          max: 10_000,
          unit: 'devices per second',
        },
        {
          name: 'from',
          label: 'Current versions',
          kind: 'list',
          help: 'Only update devices with these versions. Leave empty to update all.',
        },
      ],
    },
  ],
  columns: [
    { header: 'Name', cell: (campaign) => <strong>{campaign.name}</strong> },
    { header: 'Status', cell: (campaign) => <StatusBadge status={campaign.state} /> },
    { header: 'Product', desktopOnly: true, cell: (campaign) => campaign.product_key },
    { header: 'Version', desktopOnly: true, cell: (campaign) => campaign.version },
    { header: 'Progress', cell: (campaign) => <CampaignProgress campaign={campaign} /> },
  ],
  actions: [
    {
      label: 'Pause',
      consequence: 'No more devices are notified until you resume.',
      when: ({ state }) => state === 'running',
    },
    { label: 'Resume', consequence: 'The remaining devices are notified.', when: ({ state }) => state === 'paused' },
    {
      label: 'Cancel',
      consequence: 'No more devices are notified. Running updates continue.',
      when: ({ state }) => state === 'running' || state === 'paused',
      isDestructive: true,
    },
  ],
}

export const CampaignsView = () => (
  <>
    <PageHeader title="Firmware updates" description="Over-the-air updates for the devices of products." />
    <ResourceTable resource={CAMPAIGNS} />
  </>
)
