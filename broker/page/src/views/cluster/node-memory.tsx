// What a node uses its memory for.
import { useApi } from '../../api/polling'
import { Card, Stat } from '../../ui/card'
import { formatBytes } from '../../ui/format'

const MEMORY_POLL_INTERVAL_MS = 5_000

export const NodeMemory = ({ name }: { name: string }) => {
  const { data } = useApi('stats', {}, { intervalMs: MEMORY_POLL_INTERVAL_MS })
  const memory = data?.memory.find((item) => item.node === name)
  if (!memory) return null
  const subtitle = `${formatBytes(memory.used)} of ${formatBytes(memory.limit)}, without the program's code`
  return (
    <Card title="Memory by use" subtitle={subtitle}>
      <div class="stat-strip">
        <Stat label="Stored messages" value={formatBytes(memory.stored_messages)} />
        <Stat label="Sessions" value={formatBytes(memory.sessions)} />
        <Stat label="Client buffers" value={formatBytes(memory.client_buffers)} />
        <Stat label="Route cache" value={formatBytes(memory.route_cache)} />
        <Stat label="Other" value={formatBytes(memory.other)} />
      </div>
    </Card>
  )
}
