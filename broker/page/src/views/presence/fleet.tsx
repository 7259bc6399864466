// The fleet view: every known client, now or at an earlier time. Its filters are kept in the URL.
import { Download, ListFilter, Wifi } from 'lucide-preact'
import { useState } from 'preact/hooks'
import { withQuery } from '../../api/client'
import { useApi } from '../../api/polling'
import { useUrlFilters } from '../../shell/route'
import { Card } from '../../ui/card'
import {
  Checkbox,
  FilterSelect,
  ONLINE_OPTIONS,
  SearchInput,
  Select,
  type SelectOption,
  toOptions,
} from '../../ui/controls'
import { EmptyState, NoMatches } from '../../ui/feedback'
import { formatCount, formatNumber } from '../../ui/format'
import { PageHeader, Tabs } from '../../ui/navigation'
import { Pagination, usePagination } from '../../ui/table'
import { Time } from '../../ui/text'
import { useReasons } from '../monitor/reasons'
import { PresenceTable, usePresenceList } from './table'
import { HISTORY_GONE_STATUS, HistoryError, parseTime, TimeInput } from './time-range'

const MAX_GROUPS = 256
const GROUPS_POLL_INTERVAL_MS = 30_000

/** Named like the parameters of `GET /presence`. */
const FILTER_NAMES = [
  'search',
  'online',
  'offline_for',
  'reason',
  'group',
  'flapping',
  'conflict',
  'refused',
  'at',
  'sort',
  'descending',
] as const
type FleetFilters = Record<(typeof FILTER_NAMES)[number], string>

const OFFLINE_FOR_OPTIONS: SelectOption[] = [
  ['5m', '5 minutes'],
  ['1h', '1 hour'],
  ['1d', '1 day'],
  ['7d', '7 days'],
]

const SORT_OPTIONS: SelectOption[] = [
  ['', 'Client ID'],
  ['since', 'Since'],
  ['username', 'Username'],
  ['address', 'Address'],
]

export const PresenceHeader = ({ current }: { current: 'fleet' | 'groups' }) => (
  <>
    <PageHeader
      title="Presence"
      description="Which clients are online, now or at any earlier time, and why the others left."
    />
    <Tabs
      label="Presence"
      options={[
        { title: 'Fleet', href: '#/presence', isCurrent: current === 'fleet' },
        { title: 'Groups', href: '#/presence-groups', isCurrent: current === 'groups' },
      ]}
    />
  </>
)

const FleetFilterInputs = ({
  filters,
  update,
}: {
  filters: FleetFilters
  update: (change: Partial<FleetFilters>) => void
}) => {
  const reasons = useReasons()
  const groups = useApi('presence-groups', { limit: MAX_GROUPS }, { intervalMs: GROUPS_POLL_INTERVAL_MS }).data
  const select = (name: keyof FleetFilters, label: string, options: SelectOption[]) => (
    <FilterSelect
      label={label}
      options={options}
      value={filters[name]}
      onChange={(value) => update({ [name]: value })}
    />
  )
  const checkbox = (name: keyof FleetFilters, label: string) => (
    <Checkbox
      label={label}
      value={filters[name] === 'true'}
      onChange={(isChecked) => update({ [name]: isChecked ? 'true' : '' })}
    />
  )
  return (
    <div class="toolbar">
      {select('online', 'Status', ONLINE_OPTIONS)}
      {select('group', 'Group', toOptions(groups?.items.map(({ name }) => name) ?? []))}
      {select('offline_for', 'Offline for at least', OFFLINE_FOR_OPTIONS)}
      {select('reason', 'Last disconnect', toOptions([...new Set(reasons.map(({ reason }) => reason))]))}
      {checkbox('flapping', 'Flapping')}
      {checkbox('conflict', 'Shared ID')}
      {checkbox('refused', 'Refused')}
      <Select label="Sort by" options={SORT_OPTIONS} value={filters.sort} onChange={(sort) => update({ sort })} />
      {checkbox('descending', 'Descending')}
      <div class="actions">
        <a class="button" href={withQuery('/api/v1/presence', { ...filters, format: 'csv' })} download>
          <Download />
          Export CSV
        </a>
      </div>
    </div>
  )
}

/** Shows how many of the matching clients are offline for each reason, the most frequent first. */
const ReasonCounts = ({ counts, onSelect }: { counts: Record<string, number>; onSelect: (reason: string) => void }) => {
  const sorted = Object.entries(counts).sort(([, first], [, second]) => second - first)
  if (sorted.length === 0) return null
  return (
    <div class="toolbar">
      <span class="muted">Offline by reason:</span>
      {sorted.map(([reason, count]) => (
        <button key={reason} type="button" onClick={() => onSelect(reason)}>
          {reason} ({formatNumber(count)})
        </button>
      ))}
    </div>
  )
}

export const FleetView = ({ parameters }: { parameters: URLSearchParams }) => {
  const [filters, update] = useUrlFilters('#/presence', FILTER_NAMES, parameters)
  const pagination = usePagination(filters)
  const { data, error } = usePresenceList({ ...filters, cursor: pagination.cursor })
  const list = error?.status === HISTORY_GONE_STATUS ? undefined : data
  const isPast = filters.at !== ''
  const isFiltered = Object.values(filters).some((value) => value !== '')
  // On a phone, all filters except the search are behind a button.
  const [areFiltersOpen, setFiltersOpen] = useState(false)
  const hiddenFilterCount = FILTER_NAMES.filter((name) => name !== 'search' && filters[name] !== '').length
  const empty = (
    <EmptyState icon={Wifi} title="No clients yet">
      Every client that connects or is refused is listed here, also after it has left.
    </EmptyState>
  )
  return (
    <>
      <PresenceHeader current="fleet" />
      <Card class={areFiltersOpen ? undefined : 'filters-closed'}>
        <div class="toolbar">
          <SearchInput
            label="Search"
            placeholder="Search by client ID, username or address"
            value={filters.search}
            onChange={(search) => update({ search })}
          />
          <button type="button" class="phone-only" aria-expanded={areFiltersOpen} onClick={() => setFiltersOpen(!areFiltersOpen)}>
            <ListFilter />
            {hiddenFilterCount > 0 ? `Filters (${hiddenFilterCount})` : 'Filters'}
          </button>
          <TimeInput
            label="At time"
            value={isPast ? (parseTime(filters.at) ?? list?.at) : undefined}
            onChange={(at) => update({ at })}
          />
          {isPast && (
            <button type="button" onClick={() => update({ at: '' })}>
              Now
            </button>
          )}
          <output class="actions">
            {list && (
              <span>
                {formatCount(list.count, 'client')}{' '}
                {isPast ? (
                  <>
                    at <Time at={list.at} />
                  </>
                ) : (
                  'now'
                )}
              </span>
            )}
          </output>
        </div>
        <FleetFilterInputs filters={filters} update={update} />
        <ReasonCounts counts={list?.reasons ?? {}} onSelect={(reason) => update({ reason, online: 'false' })} />
        <HistoryError error={error} />
        {(list || !error) && (
          <PresenceTable
            label="Fleet"
            records={list?.items}
            at={list?.at}
            empty={isFiltered ? <NoMatches noun="clients" /> : empty}
          />
        )}
        <Pagination pagination={pagination} next={list?.next} />
      </Card>
    </>
  )
}
