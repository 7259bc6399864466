// The fleet view: every known client, now or at an earlier time. Its filters are kept in the URL.
import { useEffect, useState } from 'preact/hooks'
import { ask, query, useLive, type Page } from './api'
import { clients } from './consequence'
import { useReasons } from './events'
import { Pages, Time, Trouble } from './parts'
import { fleetLink, HISTORY_GONE_STATUS, usePresenceList, type PresenceGroup, type PresenceList } from './presence-api'
import { PresenceTable } from './presence-table'
import { parseTime, TimeInput } from './time-range'

const ROWS = 50
const MAX_GROUPS = 256

/** Named like the parameters of `GET /presence`. */
const FILTER_NAMES = ['search', 'online', 'offline_for', 'reason', 'group', 'flapping', 'refused', 'at'] as const
type FleetFilters = Record<typeof FILTER_NAMES[number], string>

type SelectOption = [value: string, label: string]

const STATE_OPTIONS: SelectOption[] = [['true', 'online'], ['false', 'offline']]
const OFFLINE_FOR_OPTIONS: SelectOption[] = [['5m', '5 minutes'], ['1h', '1 hour'], ['1d', '1 day'], ['7d', '7 days']]

const optionsOf = (values: string[]) => [...new Set(values)].map((value): SelectOption => [value, value])

export const PresenceTabs = ({ current }: { current: 'fleet' | 'groups' }) => <nav class="choice" aria-label="Presence">
  <a href="#/presence" aria-current={current === 'fleet' ? 'page' : undefined}>Fleet</a>
  <a href="#/presence-groups" aria-current={current === 'groups' ? 'page' : undefined}>Groups</a>
</nav>

const FilterForm = ({ filters, at, update }: { filters: FleetFilters, at?: number, update: (change: Partial<FleetFilters>) => void }) => {
  const reasons = useReasons()
  const groups = useLive(signal => ask<Page<PresenceGroup>>(query('presence-groups', { limit: MAX_GROUPS }), { signal }), 'groups', 30_000).value
  const select = (name: keyof FleetFilters, label: string, options: SelectOption[]) => {
    const value = filters[name]
    // A link may have a value that is not among the options.
    const extra = value === '' || options.some(([option]) => option === value) ? [] : optionsOf([value])
    return <label>{label} <select value={value} onChange={event => update({ [name]: event.currentTarget.value })}>
      <option value="">any</option>
      {[...options, ...extra].map(([option, text]) => <option key={option} value={option}>{text}</option>)}
    </select></label>
  }
  const checkbox = (name: keyof FleetFilters, label: string) => <label class="check">
    <input type="checkbox" checked={filters[name] === 'true'} onChange={event => update({ [name]: event.currentTarget.checked ? 'true' : '' })}/> {label}
  </label>
  return <search class="filters">
    <label>Search <input type="search" value={filters.search} placeholder="id, user or address" autocomplete="off" spellcheck={false}
      onInput={event => update({ search: event.currentTarget.value })}/></label>
    {select('online', 'State', STATE_OPTIONS)}
    {select('offline_for', 'Offline for at least', OFFLINE_FOR_OPTIONS)}
    {select('reason', 'Last disconnect', optionsOf(reasons.map(({ reason }) => reason)))}
    {select('group', 'Group', optionsOf(groups?.items.map(({ name }) => name) ?? []))}
    {checkbox('flapping', 'Flapping')}
    {checkbox('refused', 'Refused')}
    <div class="time-picker">
      <TimeInput label="At time" value={at} onChange={time => update({ at: time })}/>
      <button type="button" disabled={filters.at === ''} onClick={() => update({ at: '' })}>Now</button>
    </div>
  </search>
}

/** Explains that a requested time is before the oldest known one. */
export const HistoryGone = () => {
  const oldest = useLive(signal => ask<PresenceList>(query('presence', { limit: 1 }), { signal }), 'oldest', 60_000).value?.oldest
  return <p class="trouble" role="alert">
    No history is stored for that time. {oldest !== undefined && <>The oldest known time is <Time at={oldest}/>. </>}
    History is limited by <code>presence.retention</code> and <code>presence.max_bytes</code>.
  </p>
}

export const FleetView = ({ given }: { given: URLSearchParams }) => {
  const [filters, setFilters] = useState(() => Object.fromEntries(FILTER_NAMES.map(name => [name, given.get(name) ?? ''])) as FleetFilters)
  const [cursors, setCursors] = useState<string[]>([])
  const { value, problem } = usePresenceList({ ...filters, limit: ROWS, cursor: cursors.at(-1) })
  useEffect(() => history.replaceState(null, '', fleetLink(filters)), [filters])
  const update = (change: Partial<FleetFilters>) => {
    setFilters({ ...filters, ...change })
    setCursors([])
  }
  const isPast = filters.at !== ''
  const isGone = problem?.status === HISTORY_GONE_STATUS
  const list = isGone ? undefined : value
  return <>
    <h1>Presence</h1>
    <PresenceTabs current="fleet"/>
    <FilterForm filters={filters} at={isPast ? parseTime(filters.at) ?? list?.at : undefined} update={update}/>
    {isGone ? <HistoryGone/> : <Trouble problem={problem}/>}
    <output class="count">{list !== undefined && <><strong>{clients(list.count)}</strong> {isPast ? <>at <Time at={list.at}/></> : 'now'}</>}</output>
    {(list !== undefined || problem === undefined) && <PresenceTable name="Fleet" records={list?.items} at={list?.at}/>}
    <Pages cursors={cursors} next={list?.next} go={setCursors}/>
  </>
}
