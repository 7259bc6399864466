// The kinds of sinks, each with its own form.
// biome-ignore-all lint/suspicious/noTemplateCurlyInString: these are the broker's template variables
import {
  ArrowLeftRight,
  Database,
  FileText,
  Hash,
  Import,
  Inbox,
  type LucideIcon,
  Webhook,
  Workflow,
} from 'lucide-preact'
import type { Sink } from '../../api/types'
import { type FormField, type FormSection, type FormValues, isEmpty } from '../../forms/model'

export interface SinkKind {
  title: string
  /** The title for use within a sentence. */
  noun: string
  description: string
  icon: LucideIcon
  sections: FormSection[]
}

const forwardsMessages = (values: FormValues) => !isEmpty(values.messages)
const forwardsEvents = (values: FormValues) => isEmpty(values.messages)
const usesOAuth = (values: FormValues) => values.sasl === 'oauthbearer'

const EVENT_TYPES: [string, string][] = [
  ['Microsoft.EventGrid.MQTTClientSessionConnected', 'Client connected'],
  ['Microsoft.EventGrid.MQTTClientSessionDisconnected', 'Client disconnected'],
  ['Rollcall.MQTTClientOnline', 'Client online'],
  ['Rollcall.MQTTClientOffline', 'Client offline'],
  ['Rollcall.PresenceErased', 'Presence erased'],
  ['Rollcall.MQTTSessionSubscribed', 'Subscribed'],
  ['Rollcall.MQTTSessionUnsubscribed', 'Unsubscribed'],
  ['Microsoft.EventGrid.MQTTClientCreatedOrUpdated', 'Registered client changed'],
  ['Microsoft.EventGrid.MQTTClientDeleted', 'Registered client deleted'],
  ['Rollcall.CertificateRegistered', 'Certificate added'],
  ['Rollcall.CertificateChanged', 'Certificate changed'],
  ['Rollcall.CertificateRejected', 'Certificate rejected'],
  ['Rollcall.MQTTConnectionRefused', 'Connection refused'],
]

const FORMAT_LABELS: Record<NonNullable<Sink['mode']>, string> = {
  structured: 'CloudEvents, structured',
  binary: 'CloudEvents, binary',
  batch: 'CloudEvents, batched',
  eventgrid: 'Azure Event Grid schema',
  json: 'JSON with topic, client ID and time',
  raw: 'Raw payload',
  native: 'Native, as on $events/…',
  status: 'Alibaba device status',
}

const formatField = (modes: (keyof typeof FORMAT_LABELS)[], labels: Partial<typeof FORMAT_LABELS> = {}): FormField => ({
  name: 'mode',
  label: 'Format',
  kind: 'select',
  defaultValue: 'structured',
  options: modes.map((mode) => [mode, labels[mode] ?? FORMAT_LABELS[mode]]),
})

const urlField = (label: string, placeholder: string, help: string): FormField => ({
  name: 'url',
  label,
  kind: 'text',
  required: true,
  placeholder,
  help,
})

const secretField = (label: string, help = ''): FormField => ({
  name: 'secret',
  label,
  kind: 'secret',
  help: `${help} It is not shown again.`.trim(),
})

const USERNAME: FormField = { name: 'username', label: 'Username', kind: 'text' }
const RETAIN: FormField = { name: 'retain', label: 'Publish as retained messages', kind: 'checkbox' }
const REPLAY_BUFFER: FormField = { name: 'keep', label: 'Messages kept for replay', kind: 'number', max: 100_000 }
const CA_CERTIFICATE: FormField = {
  name: 'ca',
  label: 'CA certificate',
  kind: 'textarea',
  help: 'In PEM format. Only needed if the system does not trust the server.',
}
const TLS_FIELDS: FormField[] = [
  CA_CERTIFICATE,
  { name: 'cert', label: 'Client certificate', kind: 'textarea', help: 'In PEM format.' },
  { name: 'cert_key', label: 'Private key', kind: 'textarea', help: 'In PEM format. It is not shown again.' },
]

const EVENT_FILTERS: FormField[] = [
  {
    name: 'types',
    label: 'Events',
    kind: 'checkboxes',
    when: forwardsEvents,
    options: EVENT_TYPES,
    help: 'Select none to forward all.',
  },
  { name: 'client_id_prefix', label: 'Client ID prefix', kind: 'text', when: forwardsEvents },
]
const EVENT_FILTER_SECTION: FormSection = { title: 'Filters', fields: EVENT_FILTERS }
const FILTER_SECTION: FormSection = {
  title: 'Filters',
  fields: [
    {
      name: 'messages',
      label: 'Message topics',
      kind: 'list',
      placeholder: 'plant/+/telemetry',
      help: 'Forwards the messages on these topic filters. Leave empty to forward events instead.',
    },
    ...EVENT_FILTERS,
  ],
}

const MESSAGE_VARIABLES =
  '`payload`, `payload_bytes`, `topic`, `levels`, `client_id`, `username`, `qos`, `retain`, `time` and `properties`'

const FOR_EACH_FIELD: FormField = {
  name: 'for_each',
  label: 'For each',
  kind: 'code',
  help: 'A CEL expression for a list, such as `payload.readings`. Each `item` is sent on its own.',
}

const ruleSection = (variablesHelp: string, { hasForEach } = { hasForEach: true }): FormSection => ({
  title: 'Rule',
  hasPreview: true,
  fields: [
    {
      name: 'condition',
      label: 'Condition',
      kind: 'code',
      help: `A CEL expression that selects what is forwarded, such as \`payload.celsius > 80\`. ${variablesHelp}`,
    },
    ...(hasForEach ? [FOR_EACH_FIELD] : []),
    {
      name: 'transform',
      label: 'Transform',
      kind: 'code',
      help: 'A CEL expression for the new payload, such as `{"pump": levels[1], "celsius": payload.celsius}`.',
    },
  ],
})
const RULE_SECTION = ruleSection(`Messages have ${MESSAGE_VARIABLES}. Events have \`event\`.`)

const EVENT_OPTIONS: FormField[] = [
  { name: 'subject_begins_with', label: 'Subject prefix', kind: 'text', when: forwardsEvents },
  { name: 'subject_ends_with', label: 'Subject suffix', kind: 'text', when: forwardsEvents },
  {
    name: 'after',
    label: 'Start after event',
    kind: 'number',
    when: forwardsEvents,
    help: 'A `seq`. By default, a new sink starts with the next event.',
  },
]
const MESSAGE_OPTIONS: FormField[] = [
  { ...REPLAY_BUFFER, when: forwardsMessages },
  {
    name: 'enrichments',
    label: 'Extra attributes',
    kind: 'map',
    when: forwardsMessages,
    help: 'Values may contain `${mqtt.message.topicName}` and `${client.sessionName}`.',
  },
  {
    name: 'payload',
    label: 'Payload type',
    kind: 'select',
    defaultValue: 'detected',
    when: forwardsMessages,
    options: [
      ['detected', 'Detect JSON and text'],
      ['declared', 'As declared by the publisher'],
    ],
  },
]

const advancedSection = (...fields: FormField[]): FormSection => ({
  title: 'Advanced',
  isCollapsed: true,
  fields: [
    {
      name: 'enabled',
      label: 'Enabled',
      kind: 'checkbox',
      defaultValue: true,
      help: 'While it is disabled, events stay in the log.',
    },
    ...fields,
  ],
})

const KAFKA_SERVERS = urlField('Bootstrap servers', 'kafka://kafka-1:9092,kafka-2:9092', 'Use `kafkas://` for TLS.')
const KAFKA_AUTHENTICATION: FormSection = {
  title: 'Authentication',
  fields: [
    {
      name: 'sasl',
      label: 'SASL mechanism',
      kind: 'select',
      placeholder: 'None',
      options: [
        ['plain', 'PLAIN'],
        ['scram-sha-256', 'SCRAM-SHA-256'],
        ['scram-sha-512', 'SCRAM-SHA-512'],
        ['oauthbearer', 'OAUTHBEARER'],
        ['aws-msk-iam', 'Amazon MSK IAM'],
      ],
    },
    USERNAME,
    secretField('Password'),
    {
      name: 'token_url',
      label: 'Token URL',
      kind: 'text',
      when: usesOAuth,
      help: 'Leave empty to send the password as the token.',
    },
    { name: 'scope', label: 'Scope', kind: 'text', when: usesOAuth },
    {
      name: 'sasl_extensions',
      label: 'SASL extensions',
      kind: 'map',
      when: usesOAuth,
      help: 'For Confluent Cloud: `logicalCluster` and `identityPoolId`.',
    },
  ],
}

export const SINK_KINDS: Record<Sink['type'], SinkKind> = {
  webhook: {
    title: 'Webhook',
    noun: 'webhook',
    description: 'POST events or messages to an HTTP endpoint.',
    icon: Webhook,
    sections: [
      {
        title: 'Endpoint',
        fields: [
          urlField(
            'URL',
            'https://example.org/hooks/mqtt',
            'The query string is hidden after saving. Enter it again if you change the URL.',
          ),
          secretField('Signing secret', 'Signs requests as Standard Webhooks.'),
          formatField(['structured', 'binary', 'batch', 'eventgrid', 'json', 'raw', 'native', 'status']),
        ],
      },
      FILTER_SECTION,
      RULE_SECTION,
      advancedSection(
        { name: 'headers', label: 'Headers', kind: 'secret-map', help: 'Their values are not shown again.' },
        CA_CERTIFICATE,
        {
          name: 'validation',
          label: 'Validation handshake',
          kind: 'select',
          defaultValue: 'offered',
          options: [
            ['offered', 'Optional'],
            ['required', 'Required before delivery'],
          ],
        },
        {
          name: 'origin',
          label: 'Request origin',
          kind: 'text',
          help: 'Functions for Azure Event Grid may only accept `eventgrid.azure.net`.',
        },
        ...EVENT_OPTIONS,
        ...MESSAGE_OPTIONS,
      ),
    ],
  },
  kafka: {
    title: 'Kafka',
    noun: 'Kafka sink',
    description: 'Produce events or messages to Kafka topics.',
    icon: Workflow,
    sections: [
      {
        title: 'Destination',
        fields: [
          KAFKA_SERVERS,
          {
            name: 'topic',
            label: 'Kafka topic',
            kind: 'text',
            required: true,
            help: 'May contain `${ClientId}`, `${{ EXPRESSION }}`, and `${Topic.1}` for the first level of the MQTT topic.',
          },
          formatField(['structured', 'binary', 'json', 'raw', 'native', 'status']),
        ],
      },
      KAFKA_AUTHENTICATION,
      FILTER_SECTION,
      RULE_SECTION,
      advancedSection(
        { name: 'key', label: 'Record key', kind: 'text', placeholder: '${ClientId}' },
        {
          name: 'compression',
          label: 'Compression',
          kind: 'select',
          defaultValue: 'lz4',
          options: ['lz4', 'zstd', 'snappy', 'gzip', 'none'].map((name) => [name, name]),
        },
        ...TLS_FIELDS,
        ...EVENT_OPTIONS,
        ...MESSAGE_OPTIONS,
      ),
    ],
  },
  postgres: {
    title: 'PostgreSQL',
    noun: 'PostgreSQL sink',
    description: 'Insert rows into PostgreSQL or TimescaleDB.',
    icon: Database,
    sections: [
      {
        title: 'Database',
        fields: [
          urlField('Connection URL', 'postgres://user@host/database', 'Add `?sslmode=require` for TLS.'),
          USERNAME,
          secretField('Password'),
        ],
      },
      {
        title: 'Rows',
        fields: [
          { name: 'table', label: 'Table', kind: 'text', required: true },
          {
            name: 'columns',
            label: 'Columns',
            kind: 'map',
            help: 'Such as `celsius` and `${Payload.temperature}`. Values may contain `${Username}` and `${{ EXPRESSION }}`. By default: `message_id`, `time`, `topic`, `client_id` and `payload`.',
          },
        ],
      },
      FILTER_SECTION,
      RULE_SECTION,
      advancedSection(...TLS_FIELDS, ...EVENT_OPTIONS, ...MESSAGE_OPTIONS),
    ],
  },
  bridge: {
    title: 'MQTT bridge',
    noun: 'MQTT bridge',
    description: 'Exchange messages with another broker.',
    icon: ArrowLeftRight,
    sections: [
      {
        title: 'Remote broker',
        fields: [
          urlField('Broker URL', 'mqtt://broker.example.org:1883', 'Use `mqtts://` for TLS.'),
          USERNAME,
          secretField('Password'),
        ],
      },
      {
        title: 'Filters',
        fields: [
          {
            name: 'topics',
            label: 'Topics',
            kind: 'list',
            required: true,
            placeholder: 'sensors/# out 1',
            help: '`PATTERN in|out|both QOS`, optionally followed by a local and a remote prefix.',
          },
        ],
      },
      ruleSection(`The rule applies to outgoing messages, which have ${MESSAGE_VARIABLES}.`, { hasForEach: false }),
      advancedSection(
        {
          name: 'version',
          label: 'MQTT version',
          kind: 'select',
          defaultValue: '5.0',
          options: [
            ['5.0', '5.0'],
            ['3.1.1', '3.1.1'],
          ],
        },
        {
          name: 'client_id',
          label: 'Client ID',
          kind: 'text',
          help: 'At the remote broker. The default is unique to this cluster.',
        },
        {
          name: 'remote_name',
          label: 'Remote broker name',
          kind: 'text',
          help: 'Detects loops. Default: its address.',
        },
        {
          name: 'outgoing_retain',
          label: 'Keep the retain flag of outgoing messages',
          kind: 'checkbox',
          defaultValue: true,
        },
        { name: 'notifications', label: 'Publish the connection status', kind: 'checkbox' },
        { name: 'notifications_local_only', label: 'Publish the status only in this cluster', kind: 'checkbox' },
        {
          name: 'notification_topic',
          label: 'Status topic',
          kind: 'text',
          placeholder: '$SYS/broker/connection/CLIENT_ID/state',
        },
        REPLAY_BUFFER,
        ...TLS_FIELDS,
        { name: 'verify_hostname', label: 'Verify the host name', kind: 'checkbox', defaultValue: true },
        {
          name: 'legacy_certificates',
          label: 'Accept legacy certificates',
          kind: 'checkbox',
          help: 'X.509 version 1, self-signed, or with the host name only in the common name.',
        },
        { name: 'alpn', label: 'ALPN protocol', kind: 'text' },
      ),
    ],
  },
  kafka_source: {
    title: 'Kafka source',
    noun: 'Kafka source',
    description: 'Publish Kafka records as MQTT messages.',
    icon: Import,
    sections: [
      {
        title: 'Source',
        fields: [
          KAFKA_SERVERS,
          { name: 'topics', label: 'Kafka topics', kind: 'list', required: true },
          {
            name: 'start',
            label: 'Start offset',
            kind: 'select',
            defaultValue: 'latest',
            options: [
              ['latest', 'Latest'],
              ['earliest', 'Earliest'],
            ],
          },
        ],
      },
      {
        title: 'Destination',
        fields: [
          {
            name: 'topic',
            label: 'MQTT topic',
            kind: 'text',
            required: true,
            help: 'May contain `${Key}`, the key of the record.',
          },
          RETAIN,
        ],
      },
      KAFKA_AUTHENTICATION,
      ruleSection(`Messages have ${MESSAGE_VARIABLES}.`),
      advancedSection(
        {
          name: 'group',
          label: 'Consumer group',
          kind: 'text',
          placeholder: 'rollcall-CLUSTER-SINK',
          help: 'Kafka reports the lag of this source under this name.',
        },
        ...TLS_FIELDS,
      ),
    ],
  },
  topic: {
    title: 'MQTT topic',
    noun: 'topic sink',
    description: 'Publish events or republish messages in this cluster.',
    icon: Hash,
    sections: [
      {
        title: 'Destination',
        fields: [
          {
            name: 'topic',
            label: 'Topic',
            kind: 'text',
            required: true,
            placeholder: 'presence/${ClientId}',
            help: 'May contain `${ClientId}` and `${{ EXPRESSION }}`, and for messages `${Username}` and `${Topic.1}`, the first level.',
          },
          RETAIN,
          {
            ...formatField(['structured', 'binary', 'json', 'raw', 'native', 'status'], {
              structured: 'CloudEvents for events, raw for messages',
            }),
            help: 'Messages can only be republished raw or as JSON.',
          },
        ],
      },
      FILTER_SECTION,
      RULE_SECTION,
      advancedSection(...EVENT_OPTIONS, { ...REPLAY_BUFFER, when: forwardsMessages }),
    ],
  },
  file: {
    title: 'File',
    noun: 'file sink',
    description: 'Append JSON lines to a file on a node.',
    icon: FileText,
    sections: [
      { title: 'Output', fields: [formatField(['structured', 'json', 'native', 'status'])] },
      FILTER_SECTION,
      RULE_SECTION,
      advancedSection(...EVENT_OPTIONS, ...MESSAGE_OPTIONS),
    ],
  },
  pull: {
    title: 'Pull queue',
    noun: 'pull queue',
    description: 'Let consumers fetch events over HTTP.',
    icon: Inbox,
    sections: [
      {
        title: 'Consumers',
        fields: [{ ...secretField('Access key', 'Consumers send it with each request.'), required: true }],
      },
      EVENT_FILTER_SECTION,
      advancedSection(...EVENT_OPTIONS),
    ],
  },
}
