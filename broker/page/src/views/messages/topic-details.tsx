// The latest messages of the selected topic.
import { useState } from 'preact/hooks'
import type { MessageProperties, StreamedMessage } from '../../api/types'
import { subscribersLink } from '../../shell/route'
import { type Property, PropertyList } from '../../ui/card'
import { CopyButton } from '../../ui/controls'
import { formatBytes, formatNumber } from '../../ui/format'
import { Table } from '../../ui/table'
import { ClientLink, Time } from '../../ui/text'
import { Payload, previewPayload } from './payload'
import { DeleteRetainedButton } from './retained'
import { MAX_MESSAGES_PER_TOPIC, type TopicNode } from './topic-store'
import { ValueChart } from './value-chart'

const messageKeys = new WeakMap<StreamedMessage, number>()
let nextMessageKey = 0

/** Messages have no ID, so each gets a number when it is first rendered. */
const messageKey = (message: StreamedMessage) => {
  const key = messageKeys.get(message) ?? nextMessageKey++
  messageKeys.set(message, key)
  return key
}

const ReceivedAt = ({ message }: { message: StreamedMessage }) =>
  message.received_at ? <Time at={message.received_at} /> : <>Earlier</>

const messageProperties = (message: StreamedMessage): Property[] => {
  const properties: MessageProperties = message.properties ?? {}
  const expiry = properties.message_expiry_interval
  const all: Property[] = [
    ['Received', <ReceivedAt key="received" message={message} />],
    [
      'Publisher',
      typeof message.clientid === 'string' ? <ClientLink key="publisher" clientId={message.clientid} /> : 'HTTP API',
    ],
    ['QoS', `${message.qos}${message.retain ? ', retained' : ''}`],
    ['Size', `${formatBytes(message.size)}${message.truncated ? ', shown in part' : ''}`],
    ['Content type', properties.content_type],
    ['Response topic', properties.response_topic],
    ['Correlation data', properties.correlation_data ?? properties.correlation_data_base64],
    ['Message expiry', typeof expiry === 'number' ? `${formatNumber(expiry)} s` : undefined],
    ['Payload format', properties.payload_format_indicator === 1 ? 'UTF-8' : undefined],
    ...(properties.user_properties ?? []).map(({ name, value }): Property => [name, value]),
  ]
  return all.filter(([, value]) => value !== undefined && value !== null)
}

export const TopicDetails = ({
  topic,
  onRepublish,
}: {
  topic: TopicNode
  onRepublish: (message: StreamedMessage) => void
}) => {
  const [pinned, setPinned] = useState<StreamedMessage>()
  const latest = topic.messages.at(-1)
  const message = pinned && topic.messages.includes(pinned) ? pinned : latest
  return (
    <section class="topic-details" aria-label="Selected topic">
      <div class="card-header">
        <h2>{topic.path}</h2>
        <div class="actions">
          <a href={subscribersLink(topic.path)}>Subscribers</a>
          <CopyButton label="Copy topic" text={topic.path} />
        </div>
      </div>
      {!message && (
        <p class="card-body muted">
          {topic.count > 0
            ? 'Its messages are no longer stored.'
            : 'No messages on this level. Select a topic below it.'}
        </p>
      )}
      {message && (
        <>
          <PropertyList properties={messageProperties(message)} />
          <div class="card-body stack">
            <Payload message={message} />
            <div class="actions">
              <CopyButton label="Copy payload" text={message.payload} />
              <button type="button" disabled={message.truncated} onClick={() => onRepublish(message)}>
                Republish
              </button>
              {latest?.retain && latest.size > 0 && <DeleteRetainedButton label="Delete retained" topic={topic.path} />}
              {message !== latest && (
                <button type="button" onClick={() => setPinned(undefined)}>
                  Show latest
                </button>
              )}
            </div>
            <ValueChart messages={topic.messages} />
          </div>
          <Table
            label={`Last ${MAX_MESSAGES_PER_TOPIC} messages`}
            rows={topic.messages.toReversed()}
            rowKey={messageKey}
            empty={null}
            columns={[
              {
                header: 'Time',
                cell: (row) => (
                  <button type="button" class="link" aria-pressed={row === message} onClick={() => setPinned(row)}>
                    <ReceivedAt message={row} />
                  </button>
                ),
              },
              { header: 'Payload', cell: (row) => <code>{previewPayload(row)}</code> },
              { header: 'QoS', alignRight: true, cell: (row) => row.qos },
              { header: 'Size', alignRight: true, cell: (row) => formatBytes(row.size) },
            ]}
          />
        </>
      )}
    </section>
  )
}
