// The tree of topics. It only renders the rows that are scrolled into view.
import { ChevronDown, ChevronRight } from 'lucide-preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import { formatNumber } from '../../ui/format'
import { Time } from '../../ui/text'
import { previewPayload } from './payload'
import type { TopicNode, TreeRow } from './topic-store'

const ROW_HEIGHT = 30
/** The number of rows that are rendered above and below the visible ones. */
const OVERSCAN_ROWS = 5
const MAX_INDENT_DEPTH = 12

interface TopicTreeProps {
  rows: TreeRow[]
  selectedPath?: string
  onSelect: (path: string) => void
  onExpand: (topic: TopicNode, isExpanded: boolean) => void
}

const rowId = (index: number) => `topic-row-${index}`

const TreeItem = ({
  row,
  index,
  selectedPath,
  onSelect,
  onExpand,
}: Omit<TopicTreeProps, 'rows'> & { row: TreeRow; index: number }) => {
  const { topic, isExpanded } = row
  const latest = topic.messages.at(-1)
  const hasChildren = topic.children.size > 0
  const Chevron = isExpanded ? ChevronDown : ChevronRight
  const click = ({ target }: MouseEvent) => {
    const isOnToggle = target instanceof Element && target.closest('.tree-toggle') !== null
    if (!isOnToggle) onSelect(topic.path)
    if (isOnToggle || latest === undefined) onExpand(topic, !isExpanded)
  }
  return (
    // biome-ignore lint/a11y/useKeyWithClickEvents lint/a11y/useFocusableInteractive: the tree has the focus and handles the keys
    <div
      role="treeitem"
      id={rowId(index)}
      title={topic.path}
      onClick={click}
      aria-level={row.depth}
      aria-posinset={row.position}
      aria-setsize={row.siblingCount}
      aria-selected={topic.path === selectedPath}
      aria-expanded={hasChildren ? isExpanded : undefined}
      style={{ height: `${ROW_HEIGHT}px`, paddingLeft: `${Math.min(row.depth, MAX_INDENT_DEPTH) - 0.5}rem` }}
    >
      <span class="tree-toggle">{hasChildren && <Chevron />}</span>
      <strong>{topic.name || '(empty)'}</strong>
      <code>{latest && previewPayload(latest)}</code>
      {topic.subtreeCount > 0 && <span class="count-badge neutral">{formatNumber(topic.subtreeCount)}</span>}
      {topic.lastReceivedAt && (
        <span class="muted desktop-only">
          <Time at={topic.lastReceivedAt} />
        </span>
      )}
    </div>
  )
}

export const TopicTree = ({ rows, ...props }: TopicTreeProps) => {
  const { selectedPath, onSelect, onExpand } = props
  const container = useRef<HTMLDivElement>(null)
  const [viewport, setViewport] = useState({ top: 0, height: 600 })
  const measure = () => {
    if (container.current) setViewport({ top: container.current.scrollTop, height: container.current.clientHeight })
  }
  useEffect(() => {
    const observer = new ResizeObserver(measure)
    if (container.current) observer.observe(container.current)
    return () => observer.disconnect()
  }, [])
  const selectedIndex = rows.findIndex((row) => row.topic.path === selectedPath)
  const selected: TreeRow | undefined = rows[selectedIndex]
  const rowsPerPage = Math.floor(viewport.height / ROW_HEIGHT)
  const moveTo = (target: number) => {
    const element = container.current
    if (element === null || rows.length === 0) return
    const index = Math.max(0, Math.min(target, rows.length - 1))
    onSelect(rows[index].topic.path)
    const top = index * ROW_HEIGHT
    element.scrollTop = Math.min(top, Math.max(element.scrollTop, top + ROW_HEIGHT - element.clientHeight))
  }
  const keyActions: Record<string, (() => void) | undefined> = {
    ArrowDown: () => moveTo(selectedIndex + 1),
    ArrowUp: () => moveTo(selectedIndex - 1),
    PageDown: () => moveTo(selectedIndex + rowsPerPage),
    PageUp: () => moveTo(selectedIndex - rowsPerPage),
    Home: () => moveTo(0),
    End: () => moveTo(rows.length - 1),
    ...(selected && {
      ArrowRight: () => (selected.isExpanded ? moveTo(selectedIndex + 1) : onExpand(selected.topic, true)),
      ArrowLeft: () =>
        selected.isExpanded
          ? onExpand(selected.topic, false)
          : moveTo(rows.findIndex((row) => row.topic === selected.topic.parent)),
      Enter: () => onExpand(selected.topic, !selected.isExpanded),
    }),
  }
  const handleKey = (event: KeyboardEvent) => {
    const action = keyActions[event.key]
    if (action === undefined || event.ctrlKey || event.altKey || event.metaKey) return
    event.preventDefault()
    action()
  }
  const first = Math.max(0, Math.floor(viewport.top / ROW_HEIGHT) - OVERSCAN_ROWS)
  const rendered = rows.slice(first, first + rowsPerPage + 2 * OVERSCAN_ROWS)
  const end = first + rendered.length
  return (
    <div
      class="tree"
      role="tree"
      aria-label="Topics"
      tabIndex={0}
      ref={container}
      onScroll={measure}
      onKeyDown={handleKey}
      aria-activedescendant={selectedIndex >= first && selectedIndex < end ? rowId(selectedIndex) : undefined}
    >
      <div role="presentation" style={{ height: `${first * ROW_HEIGHT}px` }} />
      {rendered.map((row, offset) => (
        <TreeItem key={row.topic.path} row={row} index={first + offset} {...props} />
      ))}
      <div role="presentation" style={{ height: `${Math.max(0, rows.length - end) * ROW_HEIGHT}px` }} />
    </div>
  )
}
