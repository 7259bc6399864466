// The tree of topics. Only the rows in sight are drawn, however many there are.
import { useEffect, useRef, useState } from 'preact/hooks'
import { number, Time } from './parts'
import { short } from './payload'
import type { Row, Topic } from './topics'

/** Pixels; as in style.css. */
const HEIGHT = 30
/** Rows above and below those in sight. */
const SPARE = 5

const Line = ({ id, row, selected, turn, select }: { id: string, row: Row, selected: boolean, turn: () => void, select: () => void }) => {
  const { topic, level, open, place, among } = row
  const newest = topic.messages.at(-1)
  return <div class="row" role="treeitem" id={id} aria-level={level} aria-posinset={place} aria-setsize={among} aria-selected={selected}
    aria-expanded={topic.children.size > 0 ? open : undefined} style={{ paddingLeft: `${Math.min(level - 1, 12) * 1.1 + 0.4}rem` }} onClick={select} title={topic.path}>
    <span class="twisty" aria-hidden="true" onClick={event => { event.stopPropagation(); turn() }}>{topic.children.size === 0 ? '' : open ? '▾' : '▸'}</span>
    <strong>{topic.name === '' ? '(empty)' : topic.name}</strong>
    <code>{newest === undefined ? '' : short(newest)}</code>
    <span class="numeric">{topic.total > 0 && number(topic.total)}</span>
    <span class="numeric">{topic.last !== undefined && <Time at={topic.last}/>}</span>
  </div>
}

export const Tree = ({ rows, selected, select, turn }: { rows: Row[], selected?: string, select: (path: string) => void, turn: (topic: Topic, open: boolean) => void }) => {
  const box = useRef<HTMLDivElement>(null)
  const [sight, setSight] = useState({ top: 0, height: 600 })
  const look = () => {
    // It may have gone when the browser tells.
    if (box.current !== null) setSight({ top: box.current.scrollTop, height: box.current.clientHeight })
  }
  useEffect(() => {
    const size = new ResizeObserver(look)
    size.observe(box.current!)
    return () => size.disconnect()
  }, [])
  const at = rows.findIndex(row => row.topic.path === selected)
  const go = (place: number) => {
    const row = rows[Math.max(0, Math.min(place, rows.length - 1))]
    if (row === undefined) return
    select(row.topic.path)
    const top = rows.indexOf(row) * HEIGHT
    const { scrollTop, clientHeight } = box.current!
    if (top < scrollTop) box.current!.scrollTop = top
    else if (top + HEIGHT > scrollTop + clientHeight) box.current!.scrollTop = top + HEIGHT - clientHeight
  }
  const right = () => {
    if (at < 0 || rows[at].topic.children.size === 0) return
    if (rows[at].open) go(at + 1)
    else turn(rows[at].topic, true)
  }
  const left = () => {
    if (at < 0) return
    if (rows[at].open) turn(rows[at].topic, false)
    else go(rows.findIndex(row => row.topic === rows[at].topic.parent))
  }
  const page = Math.floor(sight.height / HEIGHT)
  const keys: Record<string, () => void> = {
    ArrowDown: () => go(at + 1), ArrowUp: () => go(at - 1), Home: () => go(0), End: () => go(rows.length - 1), PageDown: () => go(at + page), PageUp: () => go(at - page),
    ArrowRight: right, ArrowLeft: left, Enter: () => { if (at >= 0) turn(rows[at].topic, !rows[at].open) },
  }
  const press = (event: KeyboardEvent) => {
    const act = keys[event.key]
    if (act === undefined || event.ctrlKey || event.altKey || event.metaKey) return
    event.preventDefault()
    act()
  }
  const first = Math.max(0, Math.floor(sight.top / HEIGHT) - SPARE)
  const shown = rows.slice(first, first + page + 2 * SPARE)
  return <div class="tree" role="tree" aria-label="Topics" tabIndex={0} ref={box} onScroll={look} onKeyDown={press}
    aria-activedescendant={at >= first && at < first + shown.length ? `topic-${at}` : undefined}>
    <div role="presentation" style={{ height: `${first * HEIGHT}px` }}/>
    {shown.map((row, place) => <Line key={row.topic.path} id={`topic-${first + place}`} row={row} selected={row.topic.path === selected}
      turn={() => turn(row.topic, !row.open)} select={() => { select(row.topic.path); if (row.topic.messages.length === 0) turn(row.topic, !row.open) }}/>)}
    <div role="presentation" style={{ height: `${Math.max(0, rows.length - first - shown.length) * HEIGHT}px` }}/>
  </div>
}
