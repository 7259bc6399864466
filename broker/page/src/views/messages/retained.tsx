// The retained messages.
import { Archive, Send } from 'lucide-preact'
import { useState } from 'preact/hooks'
import { request, withQuery } from '../../api/client'
import { PAGE_SIZE } from '../../api/paging'
import { useApi } from '../../api/polling'
import type { DeleteResponse, RetainedMessage } from '../../api/types'
import { useUrlFilters } from '../../shell/route'
import { fullName, tenantPrefix, useTenant } from '../../shell/tenant'
import { Card } from '../../ui/card'
import { SearchInput } from '../../ui/controls'
import { ConfirmButton } from '../../ui/dialog'
import { EmptyState, NoMatches } from '../../ui/feedback'
import { formatBytes, formatCount, NO_VALUE } from '../../ui/format'
import { PageHeader } from '../../ui/navigation'
import { type Column, Pagination, Table, usePagination } from '../../ui/table'
import { ClientLink, Wrappable } from '../../ui/text'
import { ExpandablePayload } from './payload'
import { draftFromMessage, EMPTY_DRAFT, PublishDialog, type PublishDraft } from './publish'

/** Each request deletes a limited number of messages. */
const deleteRetained = async (filter: string) => {
  let result: DeleteResponse<'retained'>
  do {
    result = await request(withQuery('retained', { filter }), { method: 'DELETE' })
  } while (result.more)
}

export const DeleteRetainedButton = ({
  label,
  topic,
  onDone,
}: {
  label: string
  topic: string
  onDone?: () => void
}) => (
  <ConfirmButton
    label={label}
    requires="operator"
    isDestructive
    question={`Delete the retained message on ${topic}?`}
    action={() => deleteRetained(topic)}
    onDone={onDone}
  >
    New subscribers no longer get it. Current subscribers get an empty message.
  </ConfirmButton>
)

const COLUMNS: Column<RetainedMessage>[] = [
  {
    header: 'Topic',
    cell: (message) => (
      <strong>
        <Wrappable text={message.topic} />
      </strong>
    ),
  },
  { header: 'Payload', cell: (message) => <ExpandablePayload message={message} /> },
  {
    header: 'Publisher',
    desktopOnly: true,
    cell: ({ clientid }) => (typeof clientid === 'string' ? <ClientLink clientId={clientid} /> : NO_VALUE),
  },
  { header: 'QoS', alignRight: true, desktopOnly: true, cell: (message) => message.qos },
  { header: 'Size', alignRight: true, desktopOnly: true, cell: (message) => formatBytes(message.size) },
]

export const RetainedView = ({ parameters }: { parameters: URLSearchParams }) => {
  const [{ filter }, update] = useUrlFilters('#/retained', ['filter'], parameters)
  const [draft, setDraft] = useState<PublishDraft>()
  const tenant = useTenant()
  const fullFilter = tenant === '' ? filter : fullName(tenant, filter || '#')
  const pagination = usePagination(fullFilter)
  const { data, error, refresh } = useApi('retained', {
    filter: fullFilter,
    limit: PAGE_SIZE,
    cursor: pagination.cursor,
  })
  const count = data?.items.length ?? 0
  const actionColumn: Column<RetainedMessage> = {
    header: 'Actions',
    alignRight: true,
    cell: (message) => (
      <div class="row-actions">
        <button type="button" onClick={() => setDraft(draftFromMessage(message))}>
          Republish
        </button>
        <DeleteRetainedButton label="Delete" topic={message.topic} onDone={refresh} />
      </div>
    ),
  }
  const empty = (
    <EmptyState icon={Archive} title="No retained messages">
      Publish a message with the retain flag, and every new subscriber gets it.
    </EmptyState>
  )
  return (
    <>
      <PageHeader
        title="Retained"
        description="The last retained message of each topic, which new subscribers receive."
      >
        <button type="button" onClick={() => setDraft({ ...EMPTY_DRAFT, topic: tenantPrefix(tenant), retain: true })}>
          <Send />
          Publish message
        </button>
      </PageHeader>
      <Card>
        <div class="toolbar">
          <SearchInput
            label="Topic filter"
            placeholder="Topic filter, such as plant/7/#"
            value={filter}
            onChange={(text) => update({ filter: text })}
          />
          {filter !== '' && count > 0 && (
            <div class="actions">
              <ConfirmButton
                label="Delete all"
                requires="operator"
                isDestructive
                question={`Delete all retained messages matching ${fullFilter}?`}
                action={() => deleteRetained(fullFilter)}
                onDone={refresh}
              >
                Deletes {data?.next || pagination.cursor ? 'more than ' : ''}
                {formatCount(count, 'message')}. Current subscribers get an empty message for each.
              </ConfirmButton>
            </div>
          )}
        </div>
        <Table
          label="Retained messages"
          rows={data?.items}
          rowKey={(message) => message.topic}
          error={error}
          columns={[...COLUMNS, actionColumn]}
          empty={fullFilter === '' ? empty : <NoMatches noun="messages" />}
        />
        <Pagination pagination={pagination} next={data?.next} />
      </Card>
      {draft && (
        <PublishDialog draft={draft} onChange={setDraft} onPublished={refresh} onClose={() => setDraft(undefined)} />
      )}
    </>
  )
}
