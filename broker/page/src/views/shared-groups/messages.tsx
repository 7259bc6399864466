// The messages that a shared group stores: the head of its queue, and its dead letters with the actions on them.
import { Inbox } from 'lucide-preact'
import { useState } from 'preact/hooks'
import { request, withQuery } from '../../api/client'
import { useApi } from '../../api/polling'
import type { ListItem, SharedGroup } from '../../api/types'
import { Card } from '../../ui/card'
import { ConfirmButton } from '../../ui/dialog'
import { EmptyState } from '../../ui/feedback'
import { Table } from '../../ui/table'
import { Code, Time, Wrappable } from '../../ui/text'
import { previewPayload } from '../messages/payload'
import { sharedGroupPath } from './links'

const MAX_LISTED_MESSAGES = 20
const MAX_LISTED_DEAD_LETTERS = 100

/** Shows the topic and the start of the payload, which expand to the whole message. Viewers get no `message`. */
export const MessageContent = ({ message }: Pick<ListItem<'shared-groups/{name}/messages'>, 'message'>) => {
  const [isOpen, setOpen] = useState(false)
  if (!message) return <>Needs the role operator</>
  return (
    <details class="message-content" open={isOpen} onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>
        <Code text={message.topic} />{' '}
        <code class="muted">
          <Wrappable text={previewPayload(message)} />
        </code>
      </summary>
      {isOpen && <pre>{JSON.stringify(message, null, 2)}</pre>}
    </details>
  )
}

export const MessagesCard = ({ group }: { group: SharedGroup }) => {
  const { name, filter, queued } = group
  const { data, error } = useApi(
    'shared-groups/{name}/messages',
    { name, filter, limit: MAX_LISTED_MESSAGES },
    { version: queued ?? 0 },
  )
  return (
    <Card title="Messages" subtitle={data?.next && `oldest ${data.items.length}`}>
      <Table
        label="Messages"
        rows={data?.items}
        rowKey={(item) => item.seq}
        error={error}
        empty={
          <EmptyState icon={Inbox} title="No messages">
            Messages stay here until a member acknowledges them.
          </EmptyState>
        }
        columns={[
          { header: 'Seq', cell: (item) => item.seq },
          { header: 'Content', cell: (item) => <MessageContent message={item.message} /> },
          { header: 'Published', desktopOnly: true, cell: (item) => <Time at={item.queued_at} /> },
        ]}
      />
    </Card>
  )
}

type DeadLetterProps = { group: SharedGroup; onDone: () => void }

const DeadLetterActions = ({ group: { name, filter }, onDone }: DeadLetterProps) => {
  const path = `${sharedGroupPath(name)}/dead-letters`
  return (
    <>
      <ConfirmButton
        label="Retry all"
        requires="operator"
        question={`Retry the dead letters of ${name}?`}
        onDone={onDone}
        action={() => request(withQuery(`${path}/retry`, { filter }), { method: 'POST' })}
      >
        They are queued again, as far as the queue has room.
      </ConfirmButton>
      <ConfirmButton
        label="Discard all"
        requires="admin"
        isDestructive
        question={`Discard the dead letters of ${name}?`}
        onDone={onDone}
        action={() => request(withQuery(path, { filter }), { method: 'DELETE' })}
      >
        They are deleted permanently.
      </ConfirmButton>
    </>
  )
}

export const DeadLettersCard = ({ group, onDone }: DeadLetterProps) => {
  const { name, filter } = group
  const count = group.dead_letters ?? 0
  const { data, error } = useApi(
    'shared-groups/{name}/dead-letters',
    { name, filter, limit: MAX_LISTED_DEAD_LETTERS },
    { version: count },
  )
  return (
    <Card
      title="Dead letters"
      subtitle={data?.next && `first ${data.items.length}`}
      actions={count > 0 && <DeadLetterActions group={group} onDone={onDone} />}
    >
      <Table
        label="Dead letters"
        rows={data?.items}
        rowKey={(letter) => letter.seq}
        error={error}
        empty={
          <EmptyState icon={Inbox} title="No dead letters">
            Messages that the members fail to process appear here.
          </EmptyState>
        }
        columns={[
          { header: 'Seq', cell: (letter) => letter.seq },
          { header: 'Content', cell: (letter) => <MessageContent message={letter.message} /> },
          { header: 'Reason', cell: (letter) => letter.reason },
          { header: 'Deliveries', alignRight: true, cell: (letter) => letter.delivery_count },
          { header: 'Given up', desktopOnly: true, cell: (letter) => <Time at={letter.given_up_at} /> },
        ]}
      />
    </Card>
  )
}
