// The buttons that disconnect, block or delete one client.
import { Ban, Trash, Unplug } from 'lucide-preact'
import { request, routePath } from '../../api/client'
import { useApi } from '../../api/polling'
import type { SessionDetails } from '../../api/types'
import { ConfirmButton } from '../../ui/dialog'

const BLOCK_POLL_INTERVAL_MS = 5_000

/** Returns the name of the block rule that refuses the client, if there is one. */
export const useBlockRule = (clientId: string) => {
  const { data, refresh } = useApi(
    'access/check',
    { clientid: clientId, action: 'connect' },
    { intervalMs: BLOCK_POLL_INTERVAL_MS },
  )
  return { name: data?.rule?.section === 'block-rules' ? data.rule.name : undefined, refresh }
}

interface ClientActionsProps {
  clientId: string
  session?: SessionDetails
  blockRule: ReturnType<typeof useBlockRule>
  onDone: () => void
}

export const ClientActions = ({ clientId, session, blockRule, onDone }: ClientActionsProps) => {
  const ownRuleName = `client ${clientId}`
  const ownRulePath = routePath('block-rules/{name}', { name: ownRuleName })
  const deleteSession = (purge?: true) =>
    request(routePath('sessions/{clientid}', { clientid: clientId, purge }), { method: 'DELETE' })
  // A block rule would read these characters as wildcards, and block other clients too.
  const canBlock = blockRule.name === undefined && !/[*?]/.test(clientId)
  return (
    <>
      {session?.online && (
        <ConfirmButton
          label="Disconnect"
          icon={Unplug}
          requires="operator"
          question={`Disconnect ${clientId}?`}
          action={() => deleteSession()}
          onDone={onDone}
        >
          Closes the connection. Most clients reconnect unless they are blocked.
        </ConfirmButton>
      )}
      {canBlock && (
        <ConfirmButton
          label="Block"
          icon={Ban}
          requires="admin"
          isDestructive
          question={`Block ${clientId}?`}
          onDone={blockRule.refresh}
          action={() => request(ownRulePath, { method: 'PUT', body: { client_id: clientId } })}
        >
          Disconnects the client and refuses it until it is unblocked. Its session is kept until it expires.
        </ConfirmButton>
      )}
      {blockRule.name === ownRuleName && (
        <ConfirmButton
          label="Unblock"
          requires="admin"
          question={`Unblock ${clientId}?`}
          action={() => request(ownRulePath, { method: 'DELETE' })}
          onDone={blockRule.refresh}
        >
          Deletes its block rule, so that it can connect again.
        </ConfirmButton>
      )}
      {session && (
        <ConfirmButton
          label="Delete session"
          icon={Trash}
          requires="operator"
          isDestructive
          question={`Delete the session of ${clientId}?`}
          action={() => deleteSession(true)}
          onDone={onDone}
        >
          Disconnects the client and permanently deletes its session, subscriptions and queued messages.
        </ConfirmButton>
      )}
    </>
  )
}
