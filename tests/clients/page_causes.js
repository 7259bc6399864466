// Finds why messages go missing: a typo, a missing permission and a slow subscriber. Then it publishes a command with a receipt.
// Usage: page_causes.js PROFILE_DIR HTTP_URL MQTT_URL
import assert from 'node:assert/strict'
import process from 'node:process'
import mqtt from 'mqtt'
import { openPage, PHONE } from './browser.js'

const [profileDir, url, broker] = process.argv.slice(2)
const { page, dialog, button, link, row, audit, see, openView, run } = await openPage(profileDir)

const clients = []

const connect = async (clientId, options) => {
  const client = await mqtt.connectAsync(broker, { clientId, protocolVersion: 5, reconnectPeriod: 0, ...options })
  clients.push(client)
  return client
}

const causeTrouble = async () => {
  // It never calls back, so it acknowledges nothing.
  const slow = await connect('slow', { customHandleAcks: () => undefined, properties: { receiveMaximum: 1 } })
  await slow.subscribeAsync('plant/+', { qos: 1 })
  const sensor = await connect('sensor')
  for (let count = 0; count < 50; count++) await sensor.publishAsync('plant/1', '1', { qos: 1 })
  await (await connect('clumsy')).publishAsync('plnat/7', '1', { qos: 1 })
  await assert.rejects((await connect('intruder')).publishAsync('secret', '1', { qos: 1 }))
}

const findCauses = async () => {
  await see('the typo', row('clumsy').filter({ hasText: 'no subscriber is there for plnat/7' }))
  await see('the missing permission', row('intruder').filter({ hasText: 'no permission to publish on secret' }))
  await see('the slow subscriber', row('slow').filter({ hasText: 'its queue is 49 % full' }))
  await see('the paused sink', page.getByText('A sink is paused: archive.'))
  await see('the chart of the latency', page.getByText('PUBACK latency').first())
  await audit('the overview with problems of messages')
  await link('clumsy').first().click()
  await see('the similar filter', row('plnat/7').filter({ hasText: 'Somebody subscribes to plant/+' }))
  await audit('the last topics')
}

const checkWidthOnPhone = async () => {
  await page.goto(`${url}/#/`)
  const desktop = page.viewportSize()
  await page.setViewportSize(PHONE)
  const { width } = await page.locator('.problem').first().boundingBox()
  assert.ok(width > 0.7 * PHONE.width, `the text of a problem has ${width} px`)
  await page.setViewportSize(desktop)
}

const checkLists = async () => {
  await page.goto(`${url}/#/subscriptions?topic=bills/7`)
  await see('the queue of a group', row('Group billing'))
  await openView('Access control')
  await see('the policies in their order', row(/a-second|b-first/).first().filter({ hasText: 'b-first' }))
}

const publishWithReceipt = async () => {
  await (await connect('valve')).subscribeAsync('cmd/valve', { qos: 1 })
  await openView('Live messages')
  await page.getByRole('button', { name: /^Publish/ }).first().click()
  await dialog.getByLabel('Topic', { exact: true }).fill('cmd/valve')
  await button('Publish', dialog).click()
  await see('the receipt', dialog.getByText('Receipt from valve: acknowledged.'))
}

await run(async () => {
  await page.goto(url)
  await causeTrouble()
  await findCauses()
  await checkWidthOnPhone()
  await checkLists()
  await publishWithReceipt()
  for (const client of clients) client.end(true)
})
