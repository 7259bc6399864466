// Live messages: subscribe to topic filters, browse what arrives, and publish.
import { Eraser, MousePointerClick, Pause, Play, Radio, Send, X } from 'lucide-preact'
import { useEffect, useReducer, useState } from 'preact/hooks'
import { useMutation } from '../../api/mutation'
import { fullName, tenantPrefix, useTenant } from '../../shell/tenant'
import { Card } from '../../ui/card'
import { Checkbox, QosSelect, SearchInput, TextInput } from '../../ui/controls'
import { Alert, EmptyState, ErrorAlert, NoMatches } from '../../ui/feedback'
import { formatCount, formatNumber } from '../../ui/format'
import { PageHeader } from '../../ui/navigation'
import { draftFromMessage, EMPTY_DRAFT, PublishDialog, type PublishDraft } from './publish'
import { messageStream } from './stream'
import { TopicDetails } from './topic-details'
import { MAX_TOPICS, type TopicNode } from './topic-store'
import { TopicTree } from './tree'

const RENDER_INTERVAL_MS = 250
const RATE_INTERVAL_MS = 1_000

/** Keeps the stream open, and renders when it has changed, at most once per interval. */
const useMessageStream = (tenant: string) => {
  const [, rerender] = useReducer<number, void>((count) => count + 1, 0)
  const [rate, setRate] = useState(0)
  useEffect(() => {
    let renderedVersion = -1
    let sample = { count: messageStream.topics.messageCount, at: performance.now() }
    const timer = setInterval(() => {
      if (document.hidden) return
      const current = { count: messageStream.topics.messageCount, at: performance.now() }
      if (current.at - sample.at >= RATE_INTERVAL_MS) {
        setRate((Math.max(0, current.count - sample.count) * 1000) / (current.at - sample.at))
        sample = current
      }
      if (renderedVersion !== messageStream.version) rerender()
      renderedVersion = messageStream.version
    }, RENDER_INTERVAL_MS)
    messageStream.setTenant(tenant)
    messageStream.reconnect()
    return () => {
      clearInterval(timer)
      messageStream.close()
    }
  }, [tenant])
  /** Applies a change to the stream, and renders it at once. */
  const update = (change: () => void) => {
    change()
    rerender()
  }
  return { rate, update }
}

type StreamView = ReturnType<typeof useMessageStream>

const SubscribeForm = ({ update }: Pick<StreamView, 'update'>) => {
  const [filter, setFilter] = useState(messageStream.subscriptions.length === 0 ? '#' : '')
  const [qos, setQos] = useState(2)
  const { isBusy, error, run } = useMutation(() => update(() => setFilter('')))
  const submit = (event: SubmitEvent) => {
    event.preventDefault()
    void run(() => messageStream.subscribe({ filter, qos }))
  }
  const setIncludesRetained = (isChecked: boolean) =>
    update(() => {
      messageStream.includesRetained = isChecked
    })
  return (
    <Card>
      <form class="toolbar" aria-label="Subscribe" onSubmit={submit}>
        <TextInput label="Topic filter" placeholder="plant/7/#" isWide required value={filter} onChange={setFilter} />
        <QosSelect value={qos} onChange={setQos} />
        <Checkbox label="Include retained" value={messageStream.includesRetained} onChange={setIncludesRetained} />
        <button type="submit" class="primary" disabled={isBusy}>
          Subscribe
        </button>
      </form>
      <ErrorAlert error={error ?? messageStream.error} />
      <ul class="chips" aria-label="Active subscriptions">
        {messageStream.subscriptions.map((subscription) => (
          <li key={subscription.filter}>
            <code>{fullName(messageStream.tenant, subscription.filter)}</code>{' '}
            <span class="muted nowrap">QoS {subscription.qos}</span>
            <button
              type="button"
              class="icon-button"
              aria-label={`Unsubscribe from ${subscription.filter}`}
              onClick={() => update(() => messageStream.unsubscribe(subscription.filter))}
            >
              <X />
            </button>
          </li>
        ))}
      </ul>
    </Card>
  )
}

const GapAlert = () => {
  const { droppedCount, topics } = messageStream
  const gaps = [
    droppedCount > 0 && `${formatCount(droppedCount, 'message')} missed, because the browser did not keep up.`,
    topics.skippedCount > 0 &&
      `${formatCount(topics.skippedCount, 'message')} skipped. The page holds ${formatNumber(MAX_TOPICS)} topics: use narrower filters.`,
    topics.hasEvicted && 'Old messages were removed early to save memory.',
  ].filter(Boolean)
  return gaps.length === 0 ? null : (
    <Alert tone="warning" role="status">
      {gaps.join(' ')}
    </Alert>
  )
}

const TopicBrowser = ({ rate, update, onRepublish }: StreamView & { onRepublish: (draft: PublishDraft) => void }) => {
  const [search, setSearch] = useState('')
  const [selectedPath, setSelectedPath] = useState<string>()
  const { topics, isPaused, backlog } = messageStream
  const rows = topics.rows(search)
  const topic = selectedPath === undefined ? undefined : topics.find(selectedPath)
  const expand = ({ path }: TopicNode, isExpanded: boolean) =>
    update(() => (isExpanded ? topics.expanded.add(path) : topics.expanded.delete(path)))
  const empty =
    search === '' ? (
      <EmptyState icon={Radio} title="Waiting for messages">
        Topics appear here as soon as a client publishes.
      </EmptyState>
    ) : (
      <NoMatches noun="topics" />
    )
  return (
    <Card>
      <div class="toolbar">
        <SearchInput label="Search topics and payloads" value={search} onChange={setSearch} />
        <div class="actions">
          <span class="muted">
            {formatCount(topics.messageCount, 'message')} ·{' '}
            {isPaused ? `paused, ${formatNumber(backlog.length)} waiting` : `${formatNumber(rate)} per second`}
          </span>
          <button type="button" onClick={() => update(() => messageStream.setPaused(!isPaused))}>
            {isPaused ? <Play /> : <Pause />}
            {isPaused ? 'Resume' : 'Pause'}
          </button>
          <button type="button" onClick={() => update(() => messageStream.clear())}>
            <Eraser />
            Clear
          </button>
        </div>
      </div>
      {rows.length === 0 ? (
        empty
      ) : (
        <div class="topic-browser">
          <TopicTree rows={rows} selectedPath={selectedPath} onSelect={setSelectedPath} onExpand={expand} />
          {topic ? (
            <TopicDetails
              key={topic.path}
              topic={topic}
              onRepublish={(message) => onRepublish(draftFromMessage(message))}
            />
          ) : (
            <EmptyState icon={MousePointerClick} title="Select a topic">
              Its latest messages appear here.
            </EmptyState>
          )}
        </div>
      )}
    </Card>
  )
}

export const LiveMessagesView = () => {
  const tenant = useTenant()
  const stream = useMessageStream(tenant)
  // The draft outlives the dialog, so that a message can be changed and published again.
  const [draft, setDraft] = useState({ ...EMPTY_DRAFT, topic: tenantPrefix(tenant) })
  const [isPublishing, setPublishing] = useState(false)
  const openDraft = (next: PublishDraft) => {
    setDraft(next)
    setPublishing(true)
  }
  const isIdle = messageStream.subscriptions.length === 0 && messageStream.topics.nodeCount === 0
  return (
    <>
      <PageHeader title="Live messages" description="Watch messages from all nodes as they are published.">
        <button type="button" onClick={() => setPublishing(true)}>
          <Send />
          Publish message
        </button>
      </PageHeader>
      <SubscribeForm update={stream.update} />
      <GapAlert />
      {isIdle ? (
        <Card>
          <EmptyState icon={Radio} title="Not subscribed">
            Enter a topic filter and subscribe. On a busy cluster, avoid <code>#</code>, which matches everything.
          </EmptyState>
        </Card>
      ) : (
        <TopicBrowser {...stream} onRepublish={openDraft} />
      )}
      {isPublishing && <PublishDialog draft={draft} onChange={setDraft} onClose={() => setPublishing(false)} />}
    </>
  )
}
