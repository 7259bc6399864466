// Creates a user together with a policy for their topics, and shows a command that publishes as that user.
// biome-ignore-all lint/suspicious/noTemplateCurlyInString: these are the broker's template variables
import { ApiError, ignoreNotFound, request } from '../../api/client'
import { useApi } from '../../api/polling'
import type { GetResponse, ListItem } from '../../api/types'
import { entryPath } from '../../forms/editor'
import { asList, type FormSection, type FormValues } from '../../forms/model'
import type { CreatedEntry, CreationForm } from '../../forms/resource-table'
import { useCluster } from '../../shell/context'
import { tenantPrefix } from '../../shell/tenant'
import { CopyButton } from '../../ui/controls'
import { Dialog } from '../../ui/dialog'
import { Alert, ErrorAlert, Loading } from '../../ui/feedback'
import { mosquittoPlaceholderHint, POLICIES, USERS } from './rules'

type Listener = GetResponse<'access/settings'>['listeners'][number]

const EXAMPLE_LEVEL = 'test'

const TOPICS_SECTION: FormSection = {
  title: 'Topics',
  fields: [
    {
      name: 'resources',
      label: 'Topic filters',
      kind: 'list',
      hint: mosquittoPlaceholderHint,
      help: 'A new policy, `user-NAME`, lets the user connect, and publish and subscribe to these. Without any, none is added. Other topics are denied only if `access.default` is `deny`.',
    },
  ],
}

/** Returns the policy's path in the API. */
const savePolicy = async (username: string, tenant: unknown, resources: unknown) => {
  if (/[/+#]/.test(username) && String(resources).includes('${Username}'))
    throw new ApiError(
      422,
      'resources: ${Username} matches nothing if the username has /, + or #. Write the topics out.',
    )
  const name = `user-${username}`
  const path = entryPath(POLICIES, name)
  // One that allows something for the same user is left from a deleted user, or from an attempt that has failed.
  const existing = await request<ListItem<'policies'>>(path).catch(ignoreNotFound)
  if (existing && (existing.username !== username || existing.effect !== 'allow'))
    throw new ApiError(409, `The policy ${name} already exists. Delete it, or remove the topic filters here.`)
  const literal = /[*?]/.test(username) || undefined
  const body = { effect: 'allow', actions: ['connect', 'pub', 'sub'], tenant, username, literal, resources }
  await request(path, { method: 'PUT', body }).catch((cause) => {
    // The editor would wait for an undecided change, and then take it for the user's.
    throw cause instanceof ApiError ? new ApiError(cause.status, cause.message) : cause
  })
  return path
}

/** The policy goes first, so that the form can be saved again if its topic filters are refused. */
const saveUserAndPolicy = async (username: string, { resources, ...user }: FormValues) => {
  const saveUser = () => request(entryPath(USERS, username), { method: 'PUT', body: user })
  if (asList(resources).length === 0) return saveUser()
  const policyPath = await savePolicy(username, user.tenant, resources)
  return saveUser().catch(async (cause) => {
    // A later user with this name must not inherit the policy.
    if (cause instanceof ApiError && cause.status >= 400 && cause.status < 500)
      await request(policyPath, { method: 'DELETE' })
    throw cause
  })
}

const quoteForShell = (word: string) => (/^[\w./:@-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`)

const exampleTopic = (filter: string, name: string) =>
  filter.replace(/[+#]/g, EXAMPLE_LEVEL).replace(/\$\{(Username|ClientId)\}/g, () => name)

/** Returns the listener that the node advertises, which is `tcp` or else the first. */
const advertisedListener = (listeners: Listener[]) => listeners.find(({ name }) => name === 'tcp') ?? listeners.at(0)

const connectionArguments = (address: string, listener?: Listener) => {
  const portStart = address.lastIndexOf(':')
  const host = address.slice(0, portStart).replace(/^\[|\]$/g, '')
  const tls = listener?.type === 'tls' || listener?.type === 'wss' ? ['--cafile', 'CA.pem'] : []
  const webSocket = listener?.type === 'ws' || listener?.type === 'wss' ? ['--ws'] : []
  return ['-h', host, '-p', address.slice(portStart + 1), ...tls, ...webSocket]
}

const FirstPublish = ({ name, body, onClose }: CreatedEntry & { onClose: () => void }) => {
  const nodeName = useCluster()?.node
  const nodes = useApi('nodes', {})
  const settings = useApi('access/settings', {})
  const filter = String(asList(body.resources).at(0) ?? EXAMPLE_LEVEL)
  const topic = exampleTopic(filter, name)
  const clientid = tenantPrefix(String(body.tenant ?? '')) + name
  const decision = useApi('access/check', { clientid, username: name, action: 'pub', topic }).data
  const address = nodes.data?.items.find((node) => node.name === nodeName)?.mqtt_address
  const command =
    address !== undefined &&
    settings.data &&
    [
      ['mosquitto_pub', ...connectionArguments(address, advertisedListener(settings.data.listeners))],
      filter.includes('${ClientId}') ? ['-i', name] : [],
      ['-u', name, '-P', String(body.password ?? 'PASSWORD'), '-t', topic, '-m', 'hello'],
    ]
      .flat()
      .map(quoteForShell)
      .join(' ')
  return (
    <Dialog title={`Created user ${name}`} isWide onClose={onClose}>
      <div class="form-body">
        <div>
          Publish a first message with this command. The password is not shown again.
          {command ? <pre>{command}</pre> : <Loading />}
        </div>
        <ErrorAlert error={nodes.error ?? settings.error} />
        {decision && !decision.allowed && (
          <Alert tone="warning" role="status">
            This publish is denied by {decision.decided_by}.
          </Alert>
        )}
      </div>
      <div class="form-footer">
        {command && <CopyButton label="Copy command" text={command} />}
        <button type="button" class="primary" onClick={onClose}>
          Close
        </button>
      </div>
    </Dialog>
  )
}

export const NEW_USER: CreationForm = {
  sections: (USERS.sections ?? []).toSpliced(1, 0, TOPICS_SECTION),
  initialValues: { resources: ['users/${Username}/#'] },
  save: saveUserAndPolicy,
  Result: FirstPublish,
}
