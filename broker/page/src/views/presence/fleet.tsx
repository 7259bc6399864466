// The fleet view: the clients in trouble, or all of them now or at an earlier time. Its filters are kept in the URL.
import { Download, ListFilter, Wifi } from 'lucide-preact'
import { useState } from 'preact/hooks'
import { withQuery } from '../../api/client'
import { useApi } from '../../api/polling'
import { useUrlFilters } from '../../shell/route'
import { useTenant, useTenantLink } from '../../shell/tenant'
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
import { MAX_GROUPS, ProblemClients } from './summary'
import { PresenceTable, usePresenceList } from './table'
import { HISTORY_GONE_STATUS, HistoryError, parseTime, TimeInput } from './time-range'

const MAX_PROBLEM_CLIENTS = 25
const GROUPS_POLL_INTERVAL_MS = 30_000

/** Named like the parameters of `GET /presence`. */
const FILTER_NAMES = [
  'search',
  'online',
  'offline_for',
  'reason',
  'group',
  'dropped_out',
  'asleep',
  'flapping',
  'conflict',
  'refused',
  'at',
  'sort',
  'descending',
] as const
type FleetFilters = Record<(typeof FILTER_NAMES)[number], string>

const FOLDED_FILTER_NAMES = FILTER_NAMES.filter((name) => !['search', 'sort', 'descending'].includes(name))

interface FilterProps {
  filters: FleetFilters
  update: (change: Partial<FleetFilters>) => void
}

const isFiltered = (filters: FleetFilters) => Object.values(filters).some((value) => value !== '')

const ASLEEP_OPTIONS: SelectOption[] = [
  ['true', 'Only these'],
  ['false', 'Left out'],
]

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

export const PresenceHeader = ({ current }: { current: 'problems' | 'fleet' | 'groups' }) => {
  const tenantLink = useTenantLink()
  return (
    <>
      <PageHeader
        title="Presence"
        description="Which clients are online, now or at any earlier time, and why the others left."
      />
      <Tabs
        label="Presence"
        options={[
          { title: 'In trouble', href: tenantLink('#/presence'), isCurrent: current === 'problems' },
          { title: 'Fleet', href: tenantLink('#/presence', { show: 'all' }), isCurrent: current === 'fleet' },
          { title: 'Groups', href: '#/presence-groups', isCurrent: current === 'groups' },
        ]}
      />
    </>
  )
}

const FleetFilterInputs = ({ filters, update }: FilterProps) => {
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
      {select('asleep', 'Sleeping sensors', ASLEEP_OPTIONS)}
      {checkbox('dropped_out', 'Dropped out')}
      {checkbox('flapping', 'Flapping')}
      {checkbox('conflict', 'Shared ID')}
      {checkbox('refused', 'Refused')}
      <Select label="Sort by" options={SORT_OPTIONS} value={filters.sort} onChange={(sort) => update({ sort })} />
      {checkbox('descending', 'Descending')}
      <TimeInput label="At time" value={parseTime(filters.at)} onChange={(at) => update({ at })} />
      {filters.at !== '' && (
        <button type="button" onClick={() => update({ at: '' })}>
          Now
        </button>
      )}
    </div>
  )
}

/** Shows how many of the matching clients are offline for each reason, the most frequent first. */
const ReasonCounts = ({ counts, onSelect }: { counts: Record<string, number>; onSelect: (reason: string) => void }) => {
  const sorted = Object.entries(counts).sort(([, first], [, second]) => second - first)
  if (sorted.length === 0) return null
  return (
    <div class="actions">
      <span class="muted">Offline by reason:</span>
      {sorted.map(([reason, count]) => (
        <button key={reason} type="button" onClick={() => onSelect(reason)}>
          {reason} ({formatNumber(count)})
        </button>
      ))}
    </div>
  )
}

const FleetList = ({ filters, update }: FilterProps) => {
  const tenant = useTenant()
  const pagination = usePagination(filters)
  const { data, error } = usePresenceList({ ...filters, tenant, cursor: pagination.cursor })
  const list = error?.status === HISTORY_GONE_STATUS ? undefined : data
  const empty = (
    <EmptyState icon={Wifi} title="No clients yet">
      Every client that connects or is refused is listed here, also after it has left.
    </EmptyState>
  )
  return (
    <>
      {list && (
        <div class="toolbar fleet-counts">
          <output>
            {formatCount(list.count, 'client')}{' '}
            {filters.at === '' ? (
              'now'
            ) : (
              <>
                at <Time at={list.at} />
              </>
            )}
          </output>
          <ReasonCounts counts={list.reasons} onSelect={(reason) => update({ reason, online: 'false' })} />
        </div>
      )}
      <HistoryError error={error} />
      {(list || !error) && (
        <PresenceTable
          label="Fleet"
          records={list?.items}
          at={list?.at}
          empty={isFiltered(filters) || tenant !== '' ? <NoMatches noun="clients" /> : empty}
        />
      )}
      <Pagination pagination={pagination} next={list?.next} />
    </>
  )
}

/** Shows the clients in trouble, unless the URL has a filter or `show=all`. */
export const FleetView = ({ parameters }: { parameters: URLSearchParams }) => {
  const [{ show, ...filters }, update] = useUrlFilters('#/presence', ['show', ...FILTER_NAMES], parameters)
  const tenant = useTenant()
  const showsFleet = show === 'all' || isFiltered(filters)
  const [areFiltersOpen, setFiltersOpen] = useState(false)
  const foldedFilterCount = FOLDED_FILTER_NAMES.filter((name) => filters[name] !== '').length
  // Clearing the last of these filters must show the whole fleet.
  const updateFleet = (change: Partial<FleetFilters>) => update({ ...change, show: 'all' })
  return (
    <>
      <PresenceHeader current={showsFleet ? 'fleet' : 'problems'} />
      <Card class={areFiltersOpen ? undefined : 'filters-closed'}>
        <div class="toolbar fleet-search">
          <SearchInput
            label="Search"
            placeholder="ID, user or address"
            value={filters.search}
            onChange={(search) => update({ search })}
          />
          <button type="button" aria-expanded={areFiltersOpen} onClick={() => setFiltersOpen(!areFiltersOpen)}>
            <ListFilter />
            {foldedFilterCount > 0 ? `Filters (${foldedFilterCount})` : 'Filters'}
          </button>
          {showsFleet && (
            <div class="actions">
              <a class="button" href={withQuery('/api/v1/presence', { ...filters, tenant, format: 'csv' })} download>
                <Download />
                Export CSV
              </a>
            </div>
          )}
        </div>
        {areFiltersOpen && <FleetFilterInputs filters={filters} update={updateFleet} />}
        {showsFleet ? (
          <FleetList filters={filters} update={updateFleet} />
        ) : (
          <ProblemClients limit={MAX_PROBLEM_CLIENTS} />
        )}
      </Card>
    </>
  )
}
