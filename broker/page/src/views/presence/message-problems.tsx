// The clients that fall behind, are throttled, or whose messages reach nobody.
import { useState } from 'preact/hooks'
import { useApi } from '../../api/polling'
import type { ListItem } from '../../api/types'
import { useTenant } from '../../shell/tenant'
import { StatusBadge } from '../../ui/feedback'
import { formatNumber } from '../../ui/format'
import { type Column, Table } from '../../ui/table'
import { ClientLink } from '../../ui/text'

type MessageProblem = ListItem<'client-problems'>

const COLUMNS: Column<MessageProblem>[] = [
  { header: 'Client ID', cell: ({ clientid }) => <ClientLink clientId={clientid} /> },
  {
    header: 'Problem with messages',
    cell: ({ problem, text }) => (
      <div class="problem">
        <StatusBadge status={problem} />
        <small>{text}</small>
      </div>
    ),
  },
]

export const useMessageProblems = () => useApi('client-problems', { tenant: useTenant() }).data?.items ?? []

/** Returns up to `limit` problems. It takes from each kind in turn, so that all kinds are shown. */
const selectProblems = (problems: MessageProblem[], limit: number) => {
  const counts = new Map<string, number>()
  const ranked = problems.map((item) => {
    const rank = counts.get(item.problem) ?? 0
    counts.set(item.problem, rank + 1)
    return { item, rank }
  })
  const selected = new Set(ranked.toSorted((first, second) => first.rank - second.rank).slice(0, limit))
  return ranked.filter((entry) => selected.has(entry)).map(({ item }) => item)
}

export const MessageProblems = ({ problems, limit }: { problems: MessageProblem[]; limit: number }) => {
  const [showsAll, setShowsAll] = useState(false)
  const rows = showsAll ? problems : selectProblems(problems, limit)
  return (
    <>
      <Table
        label="Problems with messages"
        rows={rows}
        rowKey={({ clientid, problem }) => `${problem} ${clientid}`}
        columns={COLUMNS}
        empty={null}
      />
      {rows.length < problems.length && (
        <div class="toolbar">
          <button type="button" class="small" onClick={() => setShowsAll(true)}>
            Show all {formatNumber(problems.length)}
          </button>
        </div>
      )}
    </>
  )
}
