// Tables, their sorting and their pagination.
import { ArrowDown, ArrowUp, ChevronLeft, ChevronRight, ChevronsUpDown } from 'lucide-preact'
import type { ComponentChildren } from 'preact'
import { useState } from 'preact/hooks'
import { ErrorAlert, Loading } from './feedback'

export interface Column<Row> {
  header: string
  cell: (row: Row) => ComponentChildren
  alignRight?: boolean
  desktopOnly?: boolean
  /** The API's name for sorting by this column. */
  sortKey?: string
}

export interface SortOrder {
  sort: string
  descending: boolean
}

interface Sorting {
  order: SortOrder
  onChange: (order: SortOrder) => void
}

const columnClass = <Row,>({ alignRight, desktopOnly }: Column<Row>) =>
  [alignRight && 'align-right', desktopOnly && 'desktop-only'].filter(Boolean).join(' ')

const HeaderCell = <Row,>({ column, sorting }: { column: Column<Row>; sorting?: Sorting }) => {
  const { header, sortKey } = column
  if (sortKey === undefined || sorting === undefined)
    return (
      <th scope="col" class={columnClass(column)}>
        {header}
      </th>
    )
  const isSorted = sorting.order.sort === sortKey
  const direction = sorting.order.descending ? 'descending' : 'ascending'
  const SortedIcon = sorting.order.descending ? ArrowDown : ArrowUp
  return (
    <th scope="col" class={columnClass(column)} aria-sort={isSorted ? direction : undefined}>
      <button
        type="button"
        onClick={() => sorting.onChange({ sort: sortKey, descending: isSorted && !sorting.order.descending })}
      >
        {header}
        {isSorted ? <SortedIcon /> : <ChevronsUpDown />}
      </button>
    </th>
  )
}

interface TableProps<Row> {
  label: string
  columns: Column<Row>[]
  /** `undefined` while they are loading. */
  rows?: Row[]
  rowKey: (row: Row) => string | number
  empty: ComponentChildren
  error?: Error
  sorting?: Sorting
}

export const Table = <Row,>({ label, columns, rows, rowKey, empty, error, sorting }: TableProps<Row>) => (
  <>
    <ErrorAlert error={error} />
    {/* biome-ignore lint/a11y/noNoninteractiveTabindex: a wide table scrolls, which must work by keyboard */}
    <section class="table" tabIndex={0} aria-label={label}>
      <table hidden={rows?.length === 0}>
        <thead>
          <tr>
            {columns.map((column) => (
              <HeaderCell key={column.header} column={column} sorting={sorting} />
            ))}
          </tr>
        </thead>
        <tbody>
          {rows?.map((row) => (
            <tr key={rowKey(row)}>
              {columns.map((column) => (
                <td key={column.header} class={columnClass(column)}>
                  {column.cell(row)}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
      {rows === undefined && error === undefined && <Loading />}
      {rows?.length === 0 && empty}
    </section>
  </>
)

/** Tracks the cursors of the pages that were visited. It returns to the first page whenever `query` changes. */
export const usePagination = (query: unknown = null) => {
  const key = JSON.stringify(query)
  const [state, setState] = useState({ key, cursors: [] as string[] })
  if (state.key !== key) setState({ key, cursors: [] })
  const cursors = state.key === key ? state.cursors : []
  return { cursor: cursors.at(-1), cursors, setCursors: (next: string[]) => setState({ key, cursors: next }) }
}

export const Pagination = ({
  pagination,
  next,
}: {
  pagination: ReturnType<typeof usePagination>
  next?: string | null
}) => {
  const { cursors, setCursors } = pagination
  if (cursors.length === 0 && !next) return null
  return (
    <div class="card-footer">
      <span class="muted">Page {cursors.length + 1}</span>
      <button type="button" disabled={cursors.length === 0} onClick={() => setCursors(cursors.slice(0, -1))}>
        <ChevronLeft />
        Previous
      </button>
      <button type="button" disabled={!next} onClick={() => next && setCursors([...cursors, next])}>
        Next
        <ChevronRight />
      </button>
    </div>
  )
}
