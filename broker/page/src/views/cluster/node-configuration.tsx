// The configuration that a node runs with.
import { useState } from 'preact/hooks'
import { withQuery } from '../../api/client'
import { useApi } from '../../api/polling'
import type { ListItem } from '../../api/types'
import { useCluster } from '../../shell/context'
import { nodeLink } from '../../shell/route'
import { Card } from '../../ui/card'
import { Checkbox, SearchInput } from '../../ui/controls'
import { NoMatches } from '../../ui/feedback'
import { type Column, Table } from '../../ui/table'
import { Prose, Wrappable } from '../../ui/text'
import { formatValue } from './node-log'

const POLL_INTERVAL_MS = 10_000

type Setting = ListItem<'nodes/{name}/configuration'>

const COLUMNS: Column<Setting>[] = [
  {
    header: 'Key',
    cell: (setting) => (
      <code class="setting-key">
        <Wrappable text={setting.key} />
      </code>
    ),
  },
  {
    header: 'Value',
    cell: (setting) =>
      setting.value === null ? (
        <span class="muted">Not set</span>
      ) : (
        <code class="setting-value">{formatValue(setting.value)}</code>
      ),
  },
  {
    header: 'Source',
    desktopOnly: true,
    cell: (setting) =>
      setting.is_default ? (
        'Default'
      ) : (
        <>
          {setting.origin}
          <small class="setting-default">Default: {setting.default || 'not set'}</small>
        </>
      ),
  },
  {
    header: 'Description',
    desktopOnly: true,
    cell: (setting) => (
      <span class="muted">
        <Prose text={setting.about} />
      </span>
    ),
  },
]

export const NodeConfiguration = ({ name, initialSearch }: { name: string; initialSearch: string }) => {
  const [search, setSearch] = useState(initialSearch)
  const [hidesDefaults, setHidesDefaults] = useState(initialSearch === '')
  const { data, error } = useApi('nodes/{name}/configuration', { name }, { intervalMs: POLL_INTERVAL_MS })
  const matches = (setting: Setting) =>
    `${setting.key} ${formatValue(setting.value)} ${setting.about}`.toLowerCase().includes(search.toLowerCase())
  const settings = data?.items.filter(
    (setting) => !setting.replaced_by && matches(setting) && !(hidesDefaults && setting.is_default),
  )
  return (
    <Card>
      <div class="toolbar">
        <SearchInput label="Search settings" value={search} onChange={setSearch} />
        <Checkbox label="Hide defaults" value={hidesDefaults} onChange={setHidesDefaults} />
      </div>
      <Table
        label="Configuration"
        rows={settings}
        rowKey={(setting) => setting.key}
        error={error}
        empty={<NoMatches noun="settings" />}
        columns={COLUMNS}
      />
    </Card>
  )
}

/** Links a configuration key to its value and description on a node, by default the one that serves the page. */
export const SettingLink = ({ setting, node }: { setting: string; node?: string | null }) => {
  const servingNode = useCluster()?.node ?? ''
  return (
    <a href={withQuery(nodeLink(node ?? servingNode), { tab: 'configuration', search: setting })}>
      <code>{setting}</code>
    </a>
  )
}
