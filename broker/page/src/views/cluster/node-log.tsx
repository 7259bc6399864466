// The recent log lines of a node.
import { useState } from 'preact/hooks'
import { useApi } from '../../api/polling'
import { Card } from '../../ui/card'
import { Checkbox, FilterSelect, SearchInput, type SelectOption } from '../../ui/controls'
import { NoMatches, StatusBadge } from '../../ui/feedback'
import { Table } from '../../ui/table'
import { Time } from '../../ui/text'

const MAX_LINES = 500
const POLL_INTERVAL_MS = 2_000
const LEVEL_OPTIONS: SelectOption[] = [
  ['warn', 'Warnings and errors'],
  ['error', 'Errors'],
]

/** Formats the value of a log field or a setting. */
export const formatValue = (value: unknown): string => {
  if (typeof value === 'string') return value
  return Array.isArray(value) ? value.map(formatValue).join(', ') : JSON.stringify(value)
}

const formatFields = (fields: object) =>
  Object.entries(fields)
    .map(([name, value]) => `${name}=${formatValue(value)}`)
    .join(' ')

export const NodeLog = ({ name }: { name: string }) => {
  const [level, setLevel] = useState('')
  const [search, setSearch] = useState('')
  const [isFollowing, setFollowing] = useState(true)
  const intervalMs = isFollowing ? POLL_INTERVAL_MS : Number.POSITIVE_INFINITY
  const { data, error } = useApi('nodes/{name}/log', { name, level, search, limit: MAX_LINES }, { intervalMs })
  const lines = data?.items.map((line, index) => ({ ...line, index })).reverse()
  return (
    <Card class="log">
      <div class="toolbar">
        <SearchInput label="Search the log" value={search} onChange={setSearch} />
        <FilterSelect label="Level" options={LEVEL_OPTIONS} value={level} onChange={setLevel} />
        <Checkbox label="Follow" value={isFollowing} onChange={setFollowing} />
      </div>
      <Table
        label="Log"
        rows={lines}
        rowKey={(line) => `${line.at} ${line.index}`}
        error={error}
        empty={<NoMatches noun="log lines" />}
        columns={[
          { header: 'Time', cell: (line) => <Time at={line.at} /> },
          { header: 'Level', cell: (line) => <StatusBadge status={line.level} /> },
          {
            header: 'Message',
            cell: (line) => (
              <span class="log-message">
                {line.message} <span class="muted">{formatFields(line.fields)}</span>
              </span>
            ),
          },
        ]}
      />
      <p class="card-footer muted">Newest first. The node keeps its last 5,000 lines in memory.</p>
    </Card>
  )
}
