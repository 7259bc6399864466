// Pieces that all views are made of.
import type { ComponentChildren } from 'preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import { decision, Problem } from './api'
import { useMay, type Role } from './role'

const whole = new Intl.NumberFormat('en')
export const clock = new Intl.DateTimeFormat('en-GB', { hour: '2-digit', minute: '2-digit', second: '2-digit' })
const day = new Intl.DateTimeFormat('en-GB', { year: 'numeric', month: 'short', day: 'numeric' })

export const number = (value: number) => whole.format(Math.round(value))

export const bytes = (value: number) => {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB']
  const step = value < 1024 ? 0 : Math.min(units.length - 1, Math.floor(Math.log2(value) / 10))
  return `${(value / 1024 ** step).toFixed(step === 0 ? 0 : 1)} ${units[step]}`
}

/** Today's without the day. */
export const Time = ({ at }: { at?: number | null }) => {
  if (at === undefined || at === null || at === 0) return <>–</>
  const date = new Date(at)
  const today = date.toDateString() === new Date().toDateString()
  return <time dateTime={date.toISOString()} title={date.toString()}>{today ? '' : `${day.format(date)}, `}{clock.format(date)}</time>
}

/** A word that has a colour; the colour says nothing that the word does not. */
export const Badge = ({ word }: { word: string }) => {
  const good = ['serving', 'up', 'online', 'active', 'Enabled', 'running', 'works', 'finished', 'succeeded', 'client.connected', 'client.online', 'allow', 'done']
  const bad = ['nobody can connect', 'down', 'revoked', 'Disabled', 'failed', 'client.disconnected', 'client.offline', 'refused', 'flapping', 'id conflict', 'certificate.rejected', 'deny', 'cancelled', 'failing', 'late', 'silent', 'error']
  return <span class={`badge ${good.includes(word) ? 'good' : bad.includes(word) ? 'bad' : ''}`}>{word}</span>
}

export const Trouble = ({ problem }: { problem?: Problem }) =>
  problem === undefined ? null : <p class="trouble" role="alert">{problem.message}</p>

export type Fact = [label: string, value: ComponentChildren]

export const Facts = ({ facts }: { facts: Fact[] }) =>
  <dl class="facts">{facts.map(([label, value]) => <div key={label}><dt>{label}</dt><dd>{value}</dd></div>)}</dl>

export interface Column<T> {
  head: string, cell: (item: T) => ComponentChildren, numeric?: boolean,
  /** What the list can be sorted by at this column. */
  sort?: string,
  /** Left out on a phone. */
  desk?: boolean,
}

export interface Order { sort: string, descending: boolean }

const Head = <T,>({ column, order, sortBy }: { column: Column<T>, order?: Order, sortBy?: (order: Order) => void }) => {
  const { head, sort } = column
  const isSorted = sort !== undefined && order?.sort === sort
  return <th scope="col" class={classOf(column)} aria-sort={isSorted ? order!.descending ? 'descending' : 'ascending' : undefined}>
    {sort === undefined ? head : <button type="button" onClick={() => sortBy?.({ sort, descending: isSorted && !order!.descending })}>{head}</button>}
  </th>
}

const classOf = <T,>({ numeric, desk }: Column<T>) => `${numeric ? 'numeric' : ''} ${desk ? 'desk' : ''}`.trim()

/** It scrolls by itself where it is too wide. */
export const Table = <T,>({ name, columns, items, keyOf, empty, order, sortBy }: {
  name: string, columns: Column<T>[], items?: T[], keyOf: (item: T) => string | number, empty: ComponentChildren,
  order?: Order, sortBy?: (order: Order) => void,
}) => <div class="scroll" tabIndex={0} role="region" aria-label={name}>
  <table>
    <thead><tr>{columns.map(column => <Head key={column.head} {...{ column, order, sortBy }}/>)}</tr></thead>
    <tbody>
      {items?.map(item => <tr key={keyOf(item)}>
        {columns.map(column => <td key={column.head} class={classOf(column)}>{column.cell(item)}</td>)}
      </tr>)}
    </tbody>
  </table>
  {items === undefined ? <p class="quiet">…</p> : items.length === 0 ? <p class="quiet">{empty}</p> : null}
</div>

/** To the pages beside this one; `cursors` are where those up to it began. There may be only one. */
export const Pages = ({ cursors, next, go }: { cursors: string[], next?: string | null, go: (cursors: string[]) => void }) =>
  cursors.length === 0 && !next ? null : <nav class="buttons" aria-label="Pages">
    <button type="button" disabled={cursors.length === 0} onClick={() => go(cursors.slice(0, -1))}>Previous</button>
    <button type="button" disabled={!next} onClick={() => go([...cursors, next!])}>Next</button>
  </nav>

/** What `code` is between backticks. */
export const Prose = ({ text }: { text: string }) =>
  <>{text.split('`').map((part, place) => place % 2 === 1 ? <code>{part}</code> : part)}</>

/** A dialog that is open as long as it is there. Escape closes it, and the focus goes back to where it was. */
export const Dialog = ({ title, close, children }: { title: string, close: () => void, children: ComponentChildren }) => {
  const element = useRef<HTMLDialogElement>(null)
  useEffect(() => {
    const before = document.activeElement
    element.current!.showModal()
    return () => { if (before instanceof HTMLElement) before.focus() }
  }, [])
  return <dialog ref={element} aria-labelledby="dialog-title" onCancel={event => { event.preventDefault(); close() }}>
    <h2 id="dialog-title">{title}</h2>
    {children}
  </dialog>
}

/** Carries out a change, and knows what has become of it. */
export const useChange = (done: () => void) => {
  const [busy, setBusy] = useState(false)
  const [problem, setProblem] = useState<Problem>()
  const stop = useRef(new AbortController())
  useEffect(() => {
    stop.current = new AbortController()
    return () => stop.current.abort()
  }, [])
  const carryOut = async (change: () => Promise<unknown>) => {
    const { signal } = stop.current
    setBusy(true)
    setProblem(undefined)
    try {
      await change().catch(cause => decision(cause, setProblem, signal))
      if (!signal.aborted) done()
    } catch (cause) {
      if (!signal.aborted) setProblem(cause instanceof Problem ? cause : new Problem(0, String(cause)))
    }
    setBusy(false)
  }
  return { busy, problem, carryOut }
}

/** A button that does what it says once it is confirmed. It is not there for whoever may not do that; `needs` is the role, if it is another one than for the rest of the view. */
export const Act = ({ label, question, consequence, act, done, danger, needs }: {
  label: string, question: string, consequence: ComponentChildren, act: () => Promise<unknown>, done?: () => void, danger?: boolean, needs?: Role,
}) => {
  const [open, setOpen] = useState(false)
  if (!useMay(needs)) return null
  return <>
    <button type="button" class={danger ? 'danger' : ''} onClick={() => setOpen(true)}>{label}</button>
    {open && <Question {...{ label, question, consequence, act, danger }} close={() => setOpen(false)} done={() => { setOpen(false); done?.() }}/>}
  </>
}

const Question = ({ label, question, consequence, act, danger, close, done }: {
  label: string, question: string, consequence: ComponentChildren, act: () => Promise<unknown>, danger?: boolean, close: () => void, done: () => void,
}) => {
  const { busy, problem, carryOut } = useChange(done)
  return <Dialog title={question} close={close}>
    <p>{consequence}</p>
    <Trouble problem={problem}/>
    <p class="buttons">
      <button type="button" onClick={close}>{busy ? 'Close' : 'Cancel'}</button>
      <button type="button" class={danger ? 'danger' : 'main'} disabled={busy} onClick={() => carryOut(act)}>{label}</button>
    </p>
  </Dialog>
}
