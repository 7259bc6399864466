// Uses the shared-group views in headless Chromium: declares an existing group, edits it, reads it as a viewer, purges and deletes it.
// Usage: page_shared_groups.js PROFILE_DIR HTTP_URL MQTT_URL
import assert from 'node:assert/strict'
import process from 'node:process'
import mqtt from 'mqtt'
import { openPage } from './browser.js'

const [profileDir, url, broker] = process.argv.slice(2)
const { page, dialog, button, row, audit, see, openView, run } = await openPage(profileDir)

const ADMIN_TOKEN = 'adm1n'
const VIEWER_TOKEN = 'v1ewer'
const QUEUED_MESSAGES = 3
const property = (label, value) =>
  page.locator('.properties > div').filter({ hasText: new RegExp(`^${label}${value}$`) })
const connect = (clientId, options) =>
  mqtt.connectAsync(broker, { clientId, protocolVersion: 5, reconnectPeriod: 0, keepalive: 0, ...options })

const signIn = async (token) => {
  await page.getByLabel('Token').fill(token)
  await button('Sign in').click()
}

const switchUser = async (token) => {
  await button('Sign out').click()
  await signIn(token)
}

/** Creates an undeclared group with one offline member and a backlog. */
const createBacklog = async () => {
  const worker = await connect('worker-1', { clean: false, properties: { sessionExpiryInterval: 3600 } })
  await worker.subscribeAsync('$share/billing/meters/#', { qos: 1 })
  await worker.endAsync()
  const meter = await connect('meter-1')
  for (let count = 0; count < QUEUED_MESSAGES; count += 1) await meter.publishAsync('meters/1', 'reading', { qos: 1 })
  await meter.endAsync()
}

const declareAndEdit = async () => {
  await button('Declare group').click()
  await dialog.getByLabel('Strategy').selectOption('client')
  await audit('shared group form')
  await button('Save', dialog).click()
  await see('the declared strategy', property('Strategy', 'client'))
  await button('Edit').click()
  assert.equal(await dialog.getByLabel('Message limit').inputValue(), '', 'a default must not become a declared value')
  await dialog.getByLabel('Strategy').selectOption('topic')
  await button('Save', dialog).click()
  await see('the edited strategy', property('Strategy', 'topic'))
}

/** Lets a worker reject the backlog, and queues it again. */
const retryDeadLetter = async () => {
  await button('Edit').click()
  await dialog.getByText('Redelivery', { exact: true }).click()
  await dialog.getByLabel('PUBACK with an error code').selectOption('dead_letter')
  await button('Save', dialog).click()
  await see('the edited setting', property('PUBACK with an error code', 'dead_letter'))
  const unspecifiedError = 0x80
  const worker = await connect('worker-2', { customHandleAcks: (_topic, _payload, _packet, done) => done(unspecifiedError) })
  await worker.subscribeAsync('$share/billing/meters/#', { qos: 1 })
  await see('the dead letters', page.getByText(`Dead letters ${QUEUED_MESSAGES}`))
  await worker.endAsync()
  await see('their reason', row('meters/1').filter({ hasText: 'rejected' }).first())
  await audit('dead letters of a shared group')
  await button('Retry all').click()
  await button('Retry all', dialog).click()
  await see('that none is left', page.getByText('No dead letters'))
  await see('the queued messages', row('meters/1').first())
}

const readAsViewer = async () => {
  await switchUser(VIEWER_TOKEN)
  await see('that it is read-only', page.getByText('Changes need the role admin'))
  assert.equal(await page.getByRole('main').getByRole('button').count(), 0)
  await switchUser(ADMIN_TOKEN)
}

const purgeAndDelete = async () => {
  await button('Purge').click()
  await see('what a purge deletes', dialog.getByText(`Permanently deletes ${QUEUED_MESSAGES} queued messages`))
  await button('Purge', dialog).click()
  await see('the empty queue', page.getByText('Queued 0'))

  // A clean start ends the session of the last member.
  await connect('worker-1')
  await see('that the group outlives its members', page.getByText('No members'))
  await button('Delete').click()
  await see('what a deletion deletes', dialog.getByText('Permanently deletes the group'))
  await button('Delete', dialog).click()
  await see('the empty list', page.getByText('No shared groups yet'))
}

await run(async () => {
  await createBacklog()
  await page.goto(url)
  await signIn(ADMIN_TOKEN)
  await openView('Shared groups')
  await see(
    'the backlog',
    row('meters/#')
      .filter({ hasText: '0 of 1' })
      .getByRole('cell', { name: String(QUEUED_MESSAGES), exact: true }),
  )
  await audit('shared groups')
  await page.getByRole('link', { name: 'billing' }).click()
  await see('the offline member', row('worker-1').filter({ hasText: 'offline' }))
  await audit('a shared group')
  await declareAndEdit()
  await retryDeadLetter()
  await readAsViewer()
  await purgeAndDelete()
})
