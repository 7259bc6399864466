// Lists the queue of an offline client as a viewer and as an operator, who cancels one message in time and one too late.
// Usage: page_queue.js PROFILE_DIR HTTP_URL MQTT_URL
import assert from 'node:assert/strict'
import process from 'node:process'
import mqtt from 'mqtt'
import { openPage } from './browser.js'

const [profileDir, url, broker] = process.argv.slice(2)
const { page, dialog, button, row, audit, see, run } = await openPage(profileDir)

const OPERATOR_TOKEN = '0perator'
const VIEWER_TOKEN = 'v1ewer'
/** One more than a page holds. */
const COMMANDS = ['open', 'flush', 'close', 'lock', 'report', 'reboot']
const DEVICE = { clientId: 'valve/7', clean: false, reconnectPeriod: 0, keepalive: 0 }
const queue = page.getByRole('region', { name: 'Queued messages' })

const signIn = async (token) => {
  await page.getByLabel('Token').fill(token)
  await button('Sign in').click()
}

const queueCommands = async () => {
  const device = await mqtt.connectAsync(broker, DEVICE)
  await device.subscribeAsync('commands/#', { qos: 1 })
  await device.endAsync()
  await see('that the client has left', page.getByText('Offline since'))
  const backend = await mqtt.connectAsync(broker, { clientId: 'backend' })
  for (const command of COMMANDS) await backend.publishAsync(`commands/${command}`, `${command} now`, { qos: 1 })
  await backend.endAsync()
}

const listAsViewer = async () => {
  await see('messages without their content', queue.getByText('Needs the role operator'))
  assert.doesNotMatch(await queue.innerText(), /commands|now|Cancel/)
}

const listAndCancel = async () => {
  await see('a payload and its publisher', row('commands/open').filter({ hasText: /open now.*Waiting.*backend/ }))
  await button('Next').click()
  await see('the second page', row('commands/reboot'))
  await button('Previous').click()
  await button('Show 50').click()
  await see('the last message on the longer page', row('commands/reboot'))
  await see('the first message on the longer page', row('commands/open'))
  await button('Cancel', row('commands/flush')).click()
  await button('Cancel message', dialog).click()
  await see('the cancellation', page.getByText('The message is cancelled.'))
  await row('commands/flush').waitFor({ state: 'detached' })
  await audit('queued messages')
}

const cancelTooLate = async () => {
  await button('Cancel', row('commands/open')).click()
  const received = []
  let allowAcks
  const acksAllowed = new Promise((resolve) => {
    allowAcks = resolve
  })
  const device = mqtt.connect(broker, DEVICE)
  device.handleMessage = ({ topic }, acknowledge) => {
    received.push(topic)
    acksAllowed.then(acknowledge)
  }
  await see('that it is sent', row('commands/open').filter({ hasText: 'Sent' }))
  await button('Cancel message', dialog).click()
  await see('that it is too late once sent', dialog.getByRole('alert').filter({ hasText: 'too late' }))
  allowAcks()
  await see('the empty queue', page.getByText('No queued messages'))
  await button('Cancel message', dialog).click()
  await see('that it is too late once delivered', page.getByText('Too late: the message is no longer in the queue.'))
  const expected = COMMANDS.filter((command) => command !== 'flush').map((command) => `commands/${command}`)
  assert.deepEqual(received, expected)
}

await run(async () => {
  await page.goto(`${url}/#/clients/${encodeURIComponent(DEVICE.clientId)}`)
  await signIn(VIEWER_TOKEN)
  await queueCommands()
  await listAsViewer()
  await button('Sign out').click()
  await signIn(OPERATOR_TOKEN)
  await listAndCancel()
  await cancelTooLate()
})
