// The shards of the cluster, with their sizes, rates and nodes.
import { Layers } from 'lucide-preact'
import { useApi } from '../../api/polling'
import { Card } from '../../ui/card'
import { EmptyState } from '../../ui/feedback'
import { formatBytes, formatNumber, formatOptional, formatPercent, formatRate } from '../../ui/format'
import { Table } from '../../ui/table'
import { Wrappable } from '../../ui/text'

export const ShardCard = () => {
  const { data, error } = useApi('shards', {})
  return (
    <Card title="Shards" subtitle={data?.progress ? `In progress: ${data.progress}.` : undefined}>
      <Table
        label="Shards"
        rows={data?.items}
        rowKey={(shard) => shard.name}
        error={error}
        empty={<EmptyState icon={Layers} title="The cluster is starting" />}
        columns={[
          { header: 'Shard', cell: (shard) => <strong class="nowrap">{shard.name}</strong> },
          { header: 'Nodes', cell: (shard) => <Wrappable text={shard.nodes.join(', ')} /> },
          { header: 'Share', alignRight: true, desktopOnly: true, cell: (shard) => formatPercent(shard.share * 100) },
          {
            header: 'Messages',
            alignRight: true,
            desktopOnly: true,
            cell: (shard) => formatOptional(shard.messages, formatNumber),
          },
          { header: 'Size', alignRight: true, cell: (shard) => formatOptional(shard.bytes, formatBytes) },
          {
            header: 'Stored /s',
            alignRight: true,
            cell: (shard) => formatOptional(shard.messages_per_second, formatRate),
          },
        ]}
      />
    </Card>
  )
}
