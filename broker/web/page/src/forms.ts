// What the entries of each registry are made of: the one description that forms are drawn from.
import type { Field, Group, Item } from './entry'

const PATTERN = '`*` and `?` are wildcards.'
const NETWORK = 'One address, a network such as `10.0.0.0/8`, or a pattern such as `10.0.*`.'
const SECRET = 'It is never shown again.'

const username: Field = { name: 'username', label: 'User name', kind: 'text', help: PATTERN }
const clientId: Field = { name: 'client_id', label: 'Client id', kind: 'text', help: PATTERN }
const address: Field = { name: 'ip', label: 'Address', kind: 'text', help: NETWORK }

const does = (action: string) => (entry: Item) => (entry.actions ?? []).includes(action)
const isAboutTopics = (entry: Item) => does('pub')(entry) || does('sub')(entry) || does('receive')(entry)

/** For fields that come from the rules of other brokers: they are shown where an entry has them. */
const ifGiven = (name: string) => (entry: Item) => entry[name] !== undefined

export const POLICY: Group[] = [
  { legend: 'Rule', fields: [
    { name: 'effect', label: 'Effect', kind: 'choice', needed: true, options: [['allow', 'Allow'], ['deny', 'Deny']] },
    { name: 'actions', label: 'Actions', kind: 'choices', needed: true, options: [['connect', 'Connect'], ['pub', 'Publish'], ['sub', 'Subscribe'], ['receive', 'Receive']] },
    { name: 'priority', label: 'Priority', kind: 'number', fallback: 0, help: 'Lower numbers are checked first, and the first match decides.' },
  ] },
  { legend: 'Which clients', all: 'All clients', fields: [
    username, clientId, address,
    { name: 'listeners', label: 'Listeners', kind: 'lines', when: ifGiven('listeners'), help: 'Only clients of the listeners with these names.' },
    { name: 'anonymous', label: 'Anonymous', kind: 'choice', when: ifGiven('anonymous'), options: [[true, 'only anonymous clients'], [false, 'only users']] },
    { name: 'literal', label: 'No wildcards', kind: 'flag', when: ifGiven('literal'), help: '`*` and `?` in these names are ordinary characters.' },
  ] },
  { legend: 'Which topics', all: 'All topics', when: isAboutTopics, fields: [
    { name: 'resources', label: 'Topic filters', kind: 'lines', help: '`${ClientId}` and `${Username}` stand for those of the client, `+` for one level and `#` for all that follow.' },
    { name: 'match', label: 'Compared', kind: 'choice', when: ifGiven('match'), options: [['exact', 'letter for letter'], ['within', 'only filters that lie within']] },
  ] },
  { legend: 'Only some messages', rare: true, when: isAboutTopics, fields: [
    { name: 'qos', label: 'QoS', kind: 'choices', options: [[0, '0'], [1, '1'], [2, '2']], help: 'None chosen: all of them.' },
    { name: 'retain', label: 'Retained', kind: 'choice', when: does('pub'), options: [[true, 'only messages to be retained'], [false, 'only others']] },
  ] },
]

export const BLOCK_RULE: Group[] = [
  { legend: 'Blocked clients', one: true, fields: [clientId, username, address] },
  { legend: 'Duration', fields: [{ name: 'expires_at', label: 'Ends at', kind: 'time', help: 'Left empty: it stays until somebody removes it.' }] },
]

export const USER: Group[] = [
  { legend: 'New password', one: true, fields: [
    { name: 'password', label: 'Password', kind: 'password', help: `${SECRET} The cluster stores only a hash of it.` },
    { name: 'password_hash', label: 'Password hash', kind: 'text', help: 'Made elsewhere: argon2id, as `$argon2id$v=19$m=19456,t=2,p=1$SALT$HASH`, bcrypt, or `$7$…` from Mosquitto.' },
  ] },
  { legend: 'More', fields: [
    { name: 'superuser', label: 'Superuser', kind: 'flag', help: 'May publish, subscribe and receive whatever the policies say.' },
    { name: 'scram', label: 'Also by SCRAM-SHA-256', kind: 'flag', when: entry => entry.password_hash === undefined, help: 'For clients that use this method of MQTT 5.0.' },
  ] },
]

export const CLIENT: Group[] = [
  { legend: 'The client', fields: [
    { name: 'state', label: 'State', kind: 'choice', fallback: 'Enabled', options: [['Enabled', 'Enabled: it may connect'], ['Disabled', 'Disabled: it is disconnected and kept out']] },
    { name: 'attributes', label: 'Attributes', kind: 'typed pairs', help: 'For groups and topic spaces. Values are texts, whole numbers, or lists such as `["a", "b"]`. Digits in double quotes are a text.' },
  ] },
]

const CLIENT_GROUP: Group[] = [{ legend: 'Members', fields: [
  { name: 'query', label: 'Condition', kind: 'text', needed: true, help: 'For example `attributes.type = "pump" and attributes.floor IN [1, 2]`.' },
] }]

const TOPIC_SPACE: Group[] = [{ legend: 'Topic templates', fields: [
  { name: 'templates', label: 'Topic filters', kind: 'lines', needed: true, help: 'Up to ten. `${client.authenticationName}` and `${client.attributes.NAME}` stand for the values of the client.' },
] }]

const PERMISSION: Group[] = [{ legend: 'Permission', fields: [
  { name: 'client_group', label: 'Group', kind: 'text', needed: true, help: '`$all` stands for all clients of the registry.' },
  { name: 'permission', label: 'May', kind: 'choice', needed: true, options: [['Publisher', 'publish'], ['Subscriber', 'subscribe']] },
  { name: 'topic_space', label: 'Topic space', kind: 'text', needed: true },
] }]

export const OF_GROUPS = { CLIENT_GROUP, TOPIC_SPACE, PERMISSION }

const is = (...types: string[]) => (entry: Item) => types.includes(entry.type)
const takesMessages = is('webhook', 'file', 'kafka', 'postgres')
const isKafka = is('kafka', 'kafka_source')
const signsIn = is('kafka', 'kafka_source', 'postgres', 'bridge')
const hasServer = (entry: Item) => is('webhook')(entry) || signsIn(entry)
const hasMessages = (entry: Item) => takesMessages(entry) && (entry.messages ?? []).some((filter: string) => filter !== '')
const hasEvents = (entry: Item) => entry.type !== undefined && !hasMessages(entry) && !is('bridge', 'kafka_source')(entry)

const EVENTS: [string, string][] = [
  ['Microsoft.EventGrid.MQTTClientSessionConnected', 'Client connected'], ['Microsoft.EventGrid.MQTTClientSessionDisconnected', 'Client disconnected'],
  ['Rollcall.MQTTClientOnline', 'Client online'], ['Rollcall.MQTTClientOffline', 'Client offline after its grace period'],
  ['Rollcall.MQTTConnectionRefused', 'Connection refused'], ['Rollcall.MQTTSessionSubscribed', 'Subscribed'], ['Rollcall.MQTTSessionUnsubscribed', 'Unsubscribed'],
  ['Microsoft.EventGrid.MQTTClientCreatedOrUpdated', 'Registered client changed'], ['Microsoft.EventGrid.MQTTClientDeleted', 'Registered client removed'],
  ['Rollcall.CertificateRegistered', 'Certificate added'], ['Rollcall.CertificateChanged', 'Certificate changed'], ['Rollcall.CertificateRejected', 'Certificate rejected'],
]

export const SINK: Group[] = [
  { legend: 'Destination', fields: [
    { name: 'type', label: 'Kind', kind: 'choice', needed: true, fixed: true, options: [
      ['webhook', 'Webhook: a server of yours'], ['topic', 'Topic: subscribers get them'], ['file', 'File: on the node that serves the sink'], ['pull', 'Pull: consumers ask for them'],
      ['kafka', 'Kafka'], ['postgres', 'PostgreSQL or TimescaleDB'], ['bridge', 'Bridge: another MQTT broker'], ['kafka_source', 'Kafka source: its records are published here']] },
    { name: 'url', label: 'Address', kind: 'text', needed: true, when: hasServer, help: 'It begins with `https://` or `http://`, `kafkas://` or `kafka://`, `postgres://`, or `mqtts://` or `mqtt://`. What follows a `?` is hidden later: type all of it anew if you change the address.' },
    { name: 'topic', label: 'Topic', kind: 'text', needed: true, when: is('topic', 'kafka', 'kafka_source'), help: '`${ClientId}` stands for the id of the client. To Kafka, `${Topic.1}` is the first level of the MQTT topic; from Kafka, `${Key}` is the key.' },
    { name: 'table', label: 'Table', kind: 'text', needed: true, when: is('postgres') },
    { name: 'columns', label: 'Columns', kind: 'pairs', when: is('postgres'), help: 'Such as `celsius` and `${Payload.temperature}`. None: `message_id`, `time`, `topic`, `client_id` and `payload` are filled.' },
    { name: 'sasl', label: 'Authentication', kind: 'choice', when: isKafka, options: [['plain', 'PLAIN'], ['scram-sha-256', 'SCRAM-SHA-256'], ['scram-sha-512', 'SCRAM-SHA-512'], ['oauthbearer', 'OAUTHBEARER'], ['aws-msk-iam', 'IAM of Amazon MSK']] },
    { name: 'token_url', label: 'Token URL', kind: 'text', when: entry => isKafka(entry) && entry.sasl === 'oauthbearer', help: 'Left empty: the secret is the token.' },
    { name: 'scope', label: 'Scope', kind: 'text', when: entry => isKafka(entry) && entry.sasl === 'oauthbearer' },
    { name: 'sasl_extensions', label: 'SASL extensions', kind: 'pairs', when: entry => isKafka(entry) && entry.sasl === 'oauthbearer', help: 'For Confluent Cloud: `logicalCluster` and `identityPoolId`.' },
    { name: 'username', label: 'User', kind: 'text', when: signsIn },
    { name: 'retain', label: 'Keep the last one as a retained message', kind: 'flag', when: is('topic', 'kafka_source') },
    { name: 'secret', label: 'Secret', kind: 'secret', needed: is('pull'), when: entry => is('pull')(entry) || hasServer(entry), help: `For a webhook, the key that signs requests; for consumers, their access key; otherwise the password. ${SECRET}` },
    { name: 'enabled', label: 'Switched on', kind: 'flag', fallback: true, when: entry => entry.type !== undefined, help: 'While it is off, events wait in the log.' },
  ] },
  { legend: 'Filters', when: entry => entry.type !== undefined, fields: [
    { name: 'types', label: 'Events', kind: 'choices', when: hasEvents, options: EVENTS, help: 'None chosen: all of them.' },
    { name: 'client_id_prefix', label: 'Only clients whose id begins with', kind: 'text', when: hasEvents },
    { name: 'topics', label: 'Forwarded topics', kind: 'lines', needed: true, when: is('bridge', 'kafka_source'), help: 'For a bridge, lines such as `sensors/# out 1`. For a source, the Kafka topics.' },
    { name: 'messages', label: 'Messages instead of events', kind: 'lines', when: takesMessages, help: 'Topic filters: it gets the messages that clients publish there, and no events.' },
  ] },
  { legend: 'Format', when: is('webhook', 'topic', 'file', 'pull', 'kafka'), fields: [
    { name: 'mode', label: 'Format', kind: 'choice', fallback: 'structured', options: [
      ['structured', 'CloudEvents, one at a time'], ['binary', 'CloudEvents, their attributes as headers'], ['batch', 'CloudEvents, several at once (webhooks)'],
      ['native', 'As on $events/…'], ['status', 'As on /as/mqtt/status/… (devices of products)'], ['eventgrid', 'Schema of Azure Event Grid (webhooks)'],
      ['raw', 'The payload as it is'], ['json', 'JSON with topic, client and time']] },
  ] },
  { legend: 'Advanced', rare: true, when: entry => entry.type !== undefined, fields: [
    { name: 'headers', label: 'Headers', kind: 'hidden pairs', when: is('webhook'), help: 'They are sent with each request. Their values are never shown again.' },
    { name: 'ca', label: 'CA certificate', kind: 'long text', when: hasServer, help: 'As PEM, if the system does not trust it.' },
    { name: 'cert', label: 'Client certificate', kind: 'long text', when: signsIn, help: 'As PEM.' },
    { name: 'cert_key', label: 'Private key', kind: 'long text', when: signsIn, help: `As PEM. ${SECRET}` },
    { name: 'key', label: 'Key of each record', kind: 'text', when: is('kafka'), help: 'Left empty: `${ClientId}`.' },
    { name: 'compression', label: 'Compression', kind: 'choice', fallback: 'lz4', when: is('kafka'), options: ['lz4', 'zstd', 'snappy', 'gzip', 'none'].map(name => [name, name]) },
    { name: 'start', label: 'Begins with', kind: 'choice', fallback: 'latest', when: is('kafka_source'), options: [['latest', 'new records'], ['earliest', 'the oldest records']] },
    { name: 'group', label: 'Consumer group', kind: 'text', when: is('kafka_source'), help: 'Kafka shows the lag of this source there. Left empty: `rollcall-CLUSTER-SINK`.' },
    { name: 'version', label: 'Version of MQTT', kind: 'choice', fallback: '5.0', when: is('bridge'), options: [['5.0', '5.0'], ['3.1.1', '3.1.1']] },
    { name: 'client_id', label: 'Client id at the other broker', kind: 'text', when: is('bridge') },
    { name: 'remote_name', label: 'Remote broker name', kind: 'text', when: is('bridge'), help: 'To find loops. Left empty: its address.' },
    { name: 'legacy_certificates', label: 'Accept legacy certificates', kind: 'flag', when: is('bridge'), help: 'X.509 version 1, self-signed, or the host name only in the common name.' },
    { name: 'verify_hostname', label: 'Verify the host name in the certificate', kind: 'flag', fallback: true, when: is('bridge') },
    { name: 'alpn', label: 'ALPN protocol', kind: 'text', when: is('bridge') },
    { name: 'outgoing_retain', label: 'Keep the RETAIN flag of outgoing messages', kind: 'flag', fallback: true, when: is('bridge') },
    { name: 'notifications', label: 'Publish the state of the connection', kind: 'flag', when: is('bridge') },
    { name: 'notification_topic', label: 'Topic for that state', kind: 'text', when: is('bridge'), help: 'Left empty: `$SYS/broker/connection/CLIENT_ID/state`.' },
    { name: 'notifications_local_only', label: 'Publish it only in this cluster', kind: 'flag', when: is('bridge') },
    { name: 'keep', label: 'Messages kept for a replay', kind: 'number', least: 0, most: 100_000, when: entry => is('bridge')(entry) || hasMessages(entry) },
    { name: 'validation', label: 'Webhook validation', kind: 'choice', fallback: 'offered', when: is('webhook'), options: [['offered', 'is asked for, if it knows how to give it'], ['required', 'is needed before it gets anything']] },
    { name: 'origin', label: 'Name of the sender', kind: 'text', when: is('webhook'), help: 'Functions for Azure Event Grid may only take `eventgrid.azure.net`.' },
    { name: 'subject_begins_with', label: 'Only subjects that begin with', kind: 'text', when: hasEvents },
    { name: 'subject_ends_with', label: 'Only subjects that end with', kind: 'text', when: hasEvents },
    { name: 'enrichments', label: 'More attributes', kind: 'pairs', when: hasMessages, help: '`${mqtt.message.topicName}` and `${client.sessionName}` stand for topic and client id.' },
    { name: 'payload', label: 'Payloads that are JSON or text', kind: 'choice', fallback: 'detected', when: hasMessages, options: [['detected', 'are found out'], ['declared', 'are those that the publisher declares']] },
    { name: 'after', label: 'Begin after the event', kind: 'number', help: 'Its `seq`, for a new sink. Left empty: it begins with the next event.' },
  ] },
]

export const PRODUCT: Group[] = [{ legend: 'Device registration', fields: [
  { name: 'registration', label: 'Which devices get a secret of their own', kind: 'choice', needed: true, help: 'They have to show the secret of the product.', options: [
    ['off', 'none'], ['listed', 'those that are entered, before they first connect'], ['open', 'all, also those that nobody has entered']] },
  { name: 'product_secret', label: 'Secret of the product', kind: 'secret', has: 'has_secret', help: `Without one, no device can ask for its own. ${SECRET}` },
] }]

export const CAMPAIGN: Group[] = [{ legend: 'Firmware and devices', fields: [
  { name: 'product_key', label: 'Product', kind: 'text', needed: true, help: 'Its key.' },
  { name: 'version', label: 'Version', kind: 'text', needed: true, help: 'Of firmware that was uploaded.' },
  { name: 'percent', label: 'Devices that take part', kind: 'number', needed: true, least: 1, most: 100, unit: '%', help: 'You can raise it later: more devices join then.' },
  { name: 'rate', label: 'Rate', kind: 'number', fallback: 50, least: 1, most: 10_000, unit: 'devices a second' },
  { name: 'from', label: 'Only devices with the versions', kind: 'lines', help: 'Left empty: all that have another version.' },
] }]
