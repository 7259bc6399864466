// The table of presence records, for the fleet view and for the client search.
import { Why } from './events'
import { Badge, number, Table, Time, Trouble } from './parts'
import { clientLink, fleetLink, groupLink, usePresenceList, type PresenceRecord } from './presence-api'
import { formatDuration } from './time-range'

const SEARCH_ROWS = 50

/** Returns the last refusal, unless the client has connected or disconnected since. */
export const currentRefusal = ({ online, since, last_refusal }: PresenceRecord) =>
  !online && last_refusal !== null && last_refusal.at >= (since ?? 0) ? last_refusal : undefined

const stateLabel = (record: PresenceRecord) => {
  if (record.online) return 'online'
  return record.since === null ? 'never connected' : 'offline'
}

export const GroupLinks = ({ names }: { names: string[] }) =>
  names.length === 0 ? '–' : names.map((name, index) => <span key={name}>{index > 0 && ', '}<a href={groupLink(name)}>{name}</a></span>)

const StateCell = ({ record }: { record: PresenceRecord }) => {
  const refusal = currentRefusal(record)
  return <>
    {(record.since !== null || refusal === undefined) && <div>
      <Badge word={stateLabel(record)}/>
      <span class="more">
        {record.conflict !== null && <> <Badge word="id conflict"/></>}
        {record.flapping && <> <Badge word="flapping"/></>}
        {!record.online && <> <Why reason={record.reason}/></>}
      </span>
    </div>}
    {refusal !== undefined && <div><Badge word="refused"/><span class="more"> <Why reason={refusal.reason}/></span></div>}
  </>
}

const stateSince = (record: PresenceRecord) => record.since ?? record.last_refusal?.at

/** Returns the username, address and node of the client's latest connection or attempt. */
const latestAttempt = (record: PresenceRecord) => currentRefusal(record) ?? record

/** `at` is the time that the records describe. */
export const PresenceTable = ({ name, records, at }: { name: string, records?: PresenceRecord[], at?: number }) =>
  <Table name={name} items={records} keyOf={record => record.clientid} empty="No matching clients." columns={[
    { head: 'Client id', cell: record => <a href={clientLink(record.clientid)}>{record.clientid || '(empty)'}</a> },
    { head: 'State', cell: record => <StateCell record={record}/> },
    { head: 'Since', cell: record => <Time at={stateSince(record)}/> },
    { head: 'Duration', desk: true, cell: ({ since }) => since === null || at === undefined ? '–' : formatDuration(at - since) },
    { head: 'Groups', desk: true, cell: record => <GroupLinks names={record.groups}/> },
    { head: 'User', desk: true, cell: record => latestAttempt(record).username ?? '–' },
    { head: 'Address', desk: true, cell: record => latestAttempt(record).peername ?? '–' },
    { head: 'Node', desk: true, cell: record => latestAttempt(record).node ?? '–' },
  ]}/>

/** Lists the offline and refused clients that match a search, except those in `listedIds`. */
export const OfflineMatches = ({ search, listedIds }: { search: string, listedIds?: string[] }) => {
  const filters = { search, online: false }
  const { value: list, problem } = usePresenceList({ ...filters, limit: SEARCH_ROWS })
  if (list === undefined || listedIds === undefined) return <Trouble problem={problem}/>
  const records = list.items.filter(record => !listedIds.includes(record.clientid))
  if (records.length === 0 && list.next === null) return null
  return <section>
    <h2>Offline and refused clients</h2>
    {records.length > 0 && <PresenceTable name="Offline and refused clients" records={records} at={list.at}/>}
    {list.next !== null && <p><a href={fleetLink(filters)}>Show all {number(list.count)} offline matches</a></p>}
  </section>
}
