// Uses the presence views in headless Chromium: finds a departed and a refused client, looks at the fleet at an earlier time, and
// creates, edits and removes a group.
// Usage: page_presence.js PROFILE_DIR HTTP_URL MQTT_URL
import assert from 'node:assert/strict'
import { readFile } from 'node:fs/promises'
import process from 'node:process'
import { setTimeout as sleep } from 'node:timers/promises'
import mqtt from 'mqtt'
import { openPage, PHONE } from './browser.js'

const [profileDir, url, broker] = process.argv.slice(2)
const { page, dialog, button, link, row, select, audit, see, openView, confirm, run } = await openPage(profileDir)

const TAKEOVERS = 5
/** More than the page requests of the clients that left last. */
const NORMAL_DEPARTURES = 30

const connect = async (clientId, options) => {
  const client = await mqtt.connectAsync(broker, {
    clientId,
    protocolVersion: 5,
    reconnectPeriod: 0,
    keepalive: 0,
    ...options,
  })
  // A takeover may reset the connection.
  client.on('error', () => {})
  return client
}

const downloadCsv = async () => {
  const [download] = await Promise.all([page.waitForEvent('download'), link('Export CSV').click()])
  return readFile(await download.path(), 'utf8')
}

/** Creates the clients. Returns a whole second at which north-1 was still online. */
const createFleet = async () => {
  const departing = await connect('north-1')
  await connect('north-2')
  await assert.rejects(connect('north-bad', { will: { topic: 'not/#/valid', payload: '' } }))
  const allOnlineAt = Math.ceil(Date.now() / 1000) * 1000 + 1000
  await sleep(allOnlineAt + 500 - Date.now())
  departing.stream.destroy()
  return allOnlineAt
}

const findOfflineClients = async () => {
  await page.goto(`${url}/#/clients?text=north`)
  await see('a refused client', row('north-bad').filter({ hasText: 'bad_will_message' }))
  await see('a departed client', row('north-1').filter({ hasText: 'tcp_closed' }))
  await link('north-1').click()
  await see('why it is offline', page.getByText(/Offline since .* the connection broke/))
  await see('its timeline', page.getByRole('figure').filter({ hasText: 'tcp_closed (1)' }))
  await audit('an offline client')

  assert.match(await downloadCsv(), /tcp_closed/)
  await page.goto(`${url}/#/clients/north-bad`)
  await see('why it was refused', page.getByText(/Refused at .* the will has no valid topic/))

  for (let count = 0; count <= TAKEOVERS; count += 1) await connect('twin')
  await page.goto(`${url}/#/clients/twin`)
  await see('an id conflict', page.getByText(/Two devices share this client ID: 127\.0\.0\.1.* and 127\.0\.0\.1/))
}

const pickTime = async (ms) => {
  // The input rejects seconds of zero in this form.
  const local = new Date(ms).toLocaleString('sv').replace(' ', 'T').replace(/:00$/, '')
  await page.getByLabel('At time').fill(local)
}

const showPastFleet = async (allOnlineAt) => {
  await openView('Presence')
  await link('Fleet').click()
  await see('the whole fleet', page.getByText('3 clients now'))
  await see('the counts by reason', button('tcp_closed (1)'))
  assert.match(await downloadCsv(), /^"north-1","false",.*tcp_closed/m)
  await button('Filters').click()
  await page.getByLabel('Shared ID').check()
  await see('the shared id', page.getByText('1 client now'))
  await page.getByLabel('Shared ID').uncheck()
  await select('Sort by').selectOption('Since')
  await select('Status').selectOption('Online')
  await pickTime(allOnlineAt)
  await page.waitForURL(`**/*at=${allOnlineAt}&sort=since`)
  await page.reload()
  await see('the earlier fleet', page.getByText('2 clients at'))
  await see('the departed client, still online', row('north-1').filter({ hasText: 'online' }))
  await button('Filters (2)').click()
  await audit('the fleet')
  await pickTime(Date.UTC(2020, 0, 1))
  await see(
    'that the history does not reach back',
    page.getByRole('alert').filter({ hasText: 'The oldest known time is' }),
  )
}

const manageGroup = async () => {
  await link('Groups').click()
  await button('New group').click()
  await dialog.getByRole('textbox', { name: 'Name', exact: true }).fill('north')
  await dialog.getByLabel('Client ID').fill('north-*')
  await button('Save', dialog).click()
  await button('Edit north').click()
  await dialog.getByLabel('Grace period').fill('5m')
  await audit('group form')
  await button('Save', dialog).click()
  await see('the edited group', row('north-*').filter({ hasText: '5m' }))
  await audit('groups')
  await openView('Overview')
  await see('its members on the overview', page.getByRole('row', { name: 'north 1 1', exact: true }))
  await link('north').click()
  await see('its curve', page.getByRole('figure').filter({ hasText: /peak [12]/ }))
  await audit('a group')
  assert.match(await downloadCsv(), /^"north-2",/m)

  await openView('Events')
  await select('Event').selectOption('client.online')
  await see('a settled event', row('north-2').filter({ hasText: 'client.online' }))
  await page.goto(`${url}/#/presence-groups`)
  await confirm('Delete')
  await see('that the group is removed', page.getByText('No groups yet'))
}

const showNewClient = async () => {
  const clientId = 'pump-\u202e21'
  await connect(clientId)
  await page.goto(`${url}/#/clients/${encodeURIComponent(clientId)}`)
  await see('the time before its first connect', page.getByText('Not seen yet'))
  assert.equal(await page.locator('.periods .offline').count(), 0)
  for (const text of [await page.title(), await page.locator('body').innerText()]) {
    assert.ok(text.includes('pump-\\u{202e}21') && !text.includes('\u202e'), text)
  }
}

const showFleetOnPhone = async () => {
  await page.setViewportSize(PHONE)
  await openView('Presence')
  // The fleet has the same heading and a row for the same client, until this region replaces it.
  await page.getByRole('region', { name: 'Clients in trouble' }).waitFor()
  const firstProblem = await row('twin').boundingBox()
  assert.ok(firstProblem.y < PHONE.height / 2, `the problems begin at ${firstProblem.y} px`)
  await link('Fleet').click()
  await page.getByRole('region', { name: 'Fleet' }).waitFor()
  const firstRow = await row('north-1').boundingBox()
  assert.ok(firstRow.y < PHONE.height / 2, `the list begins at ${firstRow.y} px`)
  await button('Filters').click()
  await see('the filters', select('Status'))
}

const showClientsInTrouble = async () => {
  for (let number = 0; number < NORMAL_DEPARTURES; number += 1) {
    const client = await connect(`visitor-${number}`)
    await client.endAsync()
  }
  for (const view of ['Overview', 'Presence']) {
    await openView(view)
    await see(`${view}: a shared id`, row(/twin.*Shared ID.*Two devices/))
    await see(`${view}: a refusal`, row(/north-bad.*Refused.*The will has no valid topic/))
    await see(`${view}: a lost connection`, row(/north-1.*Dropped out.*The connection broke/))
    assert.doesNotMatch(await page.getByRole('region', { name: 'Clients in trouble' }).innerText(), /visitor|north-2/)
    await audit(`${view} with clients in trouble`)
  }
  assert.equal(await select('Status').count(), 0, 'the filters are folded')
  const droppedOut = page.getByRole('link', { name: /^Dropped out/ })
  const [count] = (await droppedOut.innerText()).match(/\d+/)
  await droppedOut.click()
  await see('as many clients as the link counted', page.getByText(new RegExp(`^${count} clients? now`)))
  await link('In trouble').click()
  await link('Shared ID 1').click()
  await see('the fleet with that filter', page.getByText('1 client now'))
}

await run(async () => {
  const allOnlineAt = await createFleet()
  await findOfflineClients()
  await showPastFleet(allOnlineAt)
  await manageGroup()
  await showNewClient()
  await showClientsInTrouble()
  await showFleetOnPhone()
})
