// A developer subscribes, browses the topic tree, republishes with properties, deletes retained messages and cancels delayed ones.
// It also uses the page under load: two bounded bursts, or 1,000 messages per second.
// Usage: page_messages.js PROFILE_DIR HTTP_URL MQTT_URL bursts|sustained
import assert from 'node:assert/strict'
import { Buffer } from 'node:buffer'
import process from 'node:process'
import mqtt from 'mqtt'
import { openPage } from './browser.js'

const [profileDir, url, broker, load] = process.argv.slice(2)
const { page, dialog, button, link, row, searchBox, select, audit, see, tabTo, openView, confirm, run } =
  await openPage(profileDir)

const PNG = Buffer.from(
  'iVBORw0KGgoAAAANSUhEUgAAAAIAAAACCAIAAAD91JpzAAAAEElEQVR4nGP4z8AARAwQCgAf7gP9i18U1AAAAABJRU5ErkJggg==',
  'base64',
)
const TOPICS = 500
const FLOOD_TICK_MS = 20
const MESSAGES_PER_TICK = 20
/** Ends a sustained flood after a minute, even if the page never catches up. */
const MAX_FLOOD_MESSAGES = 60_000

const topic = (name) =>
  page.getByRole('treeitem').filter({ has: page.locator('strong', { hasText: new RegExp(`^${name}$`) }) })
const textBox = (name) => page.getByRole('textbox', { name, exact: true })
const details = page.getByRole('region', { name: 'Selected topic' })

/** Clicks, and reports how long the page took to show `effect`, by its own clock. */
const timeClick = async (what, target, effect) => {
  const durationMs = await target.evaluate(async (element, effect) => {
    const startedAt = performance.now()
    element.click()
    while (!document.body.innerText.includes(effect)) await new Promise(requestAnimationFrame)
    return performance.now() - startedAt
  }, effect)
  console.log(`clicked ${Math.round(durationMs)} ${what}`)
}

/** Clicks, and waits for a text that is only shown briefly. Polling could miss it on a busy machine. */
const clickForNotice = async (target, text) => {
  await page.evaluate((text) => {
    window.noticeSeen = false
    const observer = new MutationObserver(() => {
      window.noticeSeen = document.body.textContent.includes(text)
      if (window.noticeSeen) observer.disconnect()
    })
    observer.observe(document.body, { subtree: true, childList: true, characterData: true })
  }, text)
  await target.click()
  await page.waitForFunction(() => window.noticeSeen)
}

const browseByKeyboard = async (device) => {
  await tabTo(textBox('Topic filter'))
  await page.keyboard.press('Control+A')
  await page.keyboard.type('plant/#')
  await page.keyboard.press('Enter')
  await see('the retained message', topic('mode').filter({ hasText: 'auto' }))
  const properties = {
    contentType: 'application/json',
    correlationData: Buffer.from([0, 255]),
    userProperties: { room: '12' },
  }
  await device.publishAsync('plant/7/state', '{"rpm": 900, "valves": [1, 2]}', { qos: 2, properties })
  await see('a message from another node', topic('state').filter({ hasText: 'rpm' }))

  await tabTo(page.getByRole('tree'))
  await page.keyboard.press('Home')
  await page.keyboard.press('ArrowLeft')
  await topic('state').waitFor({ state: 'detached' })
  await page.keyboard.press('ArrowRight')
  await page.keyboard.press('End')
  await see('its publisher', link('pump-7', details))
  await see('formatted JSON', details.locator('pre', { hasText: '"rpm": 900,\n' }))
  await see('a property', details.getByText('application/json'))
  await button('Hex', details).click()
  await see('its bytes', details.locator('pre', { hasText: '7b 22 72' }))
  await clickForNotice(button('Copy topic'), 'Copied')
  await audit('live messages')
}

const republish = async () => {
  await button('Republish').click()
  await textBox('Payload').fill('{"rpm": 950}')
  await button('Publish').click()
  await see('that it was published', dialog.getByText('Published.'))
  await button('Hex', dialog).click()
  await textBox('Payload').fill('ff 0')
  await button('Publish').click()
  await see('that half a byte is refused', dialog.getByRole('alert'))
  await audit('publish form')
  await textBox('Payload').fill('ff 00')
  await textBox('Topic').fill('plant/bytes')
  await textBox('Content type').fill('application/x-valve')
  await button('Publish').click()
  await dialog.getByText('Published.').waitFor()
  await button('Close').click()
  await see('the republished message', details.getByRole('row').filter({ hasText: '950' }))
  await topic('bytes').click()
  await see('the changed property', details.getByText('application/x-valve'))
  await see('the copied property', details.getByText('room'))

  await openView('Events')
  await page.goBack()
  await topic('bytes').click()
  await see('that messages outlive the view', details.locator('pre', { hasText: 'ff 00' }))
}

const showImage = async (device) => {
  await device.publishAsync('plant/camera', PNG, { retain: true })
  await topic('camera').click()
  const image = details.getByRole('img', { name: 'Payload of plant/camera' })
  await see('an image', image)
  assert.equal(await image.evaluate((element) => element.decode().then(() => element.naturalWidth)), 2)
}

const plotValues = async (device) => {
  for (const [index, celsius] of [-3.5, 21.25, -0.5].entries()) {
    await device.publishAsync('plant/climate', JSON.stringify({ rpm: index, air: { celsius } }), { qos: 1 })
    await topic('climate')
      .filter({ hasText: `${celsius}` })
      .click()
  }
  await select('Plotted field').selectOption('air.celsius')
  await see('a plot of a field', details.getByRole('figure').getByText('air.celsius now -0.5, peak 21.25'))
  await audit('plotted values')
}

const replaceSubscription = async () => {
  await textBox('Topic filter').fill('many/+')
  await button('Subscribe').click()
  await see('two subscriptions', page.getByRole('list', { name: 'Active subscriptions' }).getByRole('listitem').nth(1))
  // Unsubscribing replaces the stream. Messages that are published before the new one is open could be missed.
  await Promise.all([
    page.waitForResponse((response) => new URL(response.url()).searchParams.getAll('filter').join() === 'many/+'),
    button('Unsubscribe from plant/#').click(),
  ])
}

/** Selects a topic, pauses and resumes while many messages arrive. No more are published when this returns. */
const useUnderLoad = async (device) => {
  let count = 0
  const publish = (messageCount, qos) =>
    Promise.all(
      Array.from({ length: messageCount }, () => {
        count += 1
        return device.publishAsync(`many/${count % TOPICS}`, `{"count": ${count}, "text": "${'x'.repeat(200)}"}`, {
          qos,
        })
      }),
    )
  const isSustained = load === 'sustained'
  const flood = isSustained
    ? setInterval(() => count < MAX_FLOOD_MESSAGES && publish(MESSAGES_PER_TICK, 0), FLOOD_TICK_MS)
    : undefined
  if (isSustained) await see('the full rate', page.getByText(/(9\d\d|1,\d\d\d) per second/))
  else await publish(TOPICS, 1)
  await searchBox('Search topics and payloads').fill('many')
  await timeClick('a topic in a flood', topic('1'), 'many/1\n')
  await timeClick('pause', button('Pause'), 'paused')
  const pausedTree = await page.getByRole('tree').innerText()
  if (!isSustained) await publish(1000, 1)
  await see('the backlog', page.getByText(/paused, \d+,\d\d\d waiting/))
  assert.equal(await page.getByRole('tree').innerText(), pausedTree)
  await timeClick('resume', button('Resume'), 'Pause')
  clearInterval(flood)
  await see('that the flood has ended', page.getByText('· 0 per second'))
  await audit('many topics')
}

const deleteRetained = async () => {
  await page.goto(`${url}/#/retained?filter=plant/%23`)
  await row('plant/camera').locator('summary').click()
  await see('a retained image, by a link', row('plant/camera').getByRole('img'))
  await audit('retained messages')
  await confirm('Delete', row('plant/7/mode'))
  await row('plant/7/mode').waitFor({ state: 'detached' })
  await button('Publish message').click()
  await textBox('Topic').fill('plant/notice')
  await textBox('Payload').fill('maintenance')
  await button('Publish').click()
  await see('the new retained message', row('plant/notice').filter({ hasText: 'maintenance' }))
  await button('Close').click()
  await confirm('Delete all')
  await see('that none is left', page.getByText('No matching messages'))
}

const cancelDelayed = async (device) => {
  for (const name of ['plant/7/set', 'plant/8/set', 'office/light'])
    await device.publishAsync(`$delayed/3600/${name}`, 'off', { qos: 1 })
  await openView('Delayed')
  await see('the total of delayed messages', page.getByText('3 messages in the cluster'))
  await searchBox('Topic filter').fill('plant/#')
  await button('Cancel all').waitFor()
  await audit('delayed messages')
  await confirm('Cancel', row('plant/7/set'))
  await row('plant/7/set').waitFor({ state: 'detached' })
  await confirm('Cancel all')
  await see('that only the other delayed message is left', page.getByText('1 message in the cluster'))
}

await run(async () => {
  const device = await mqtt.connectAsync(broker, { clientId: 'pump-7', protocolVersion: 5 })
  await device.publishAsync('plant/7/mode', 'auto', { qos: 1, retain: true })
  await page.goto(`${url}/#/messages`)
  await browseByKeyboard(device)
  await republish()
  await showImage(device)
  await plotValues(device)
  await replaceSubscription()
  await useUnderLoad(device)
  await deleteRetained()
  await cancelDelayed(device)
  await device.endAsync()
})
