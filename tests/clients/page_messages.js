// A developer of devices watches messages in headless Chromium: subscribes, opens the tree, looks at a value in all its forms, publishes
// with properties, and clears what is retained. Then it uses the page under load: two bounded bursts, or 1,000 messages per second.
// Usage: page_messages.js FOLDER HTTP-URL MQTT-URL bursts|sustained [PICTURES]
import { Buffer } from 'node:buffer'
import process from 'node:process'
import mqtt from 'mqtt'
import { open } from './browser.js'

const [profile, url, broker, load, pictures] = process.argv.slice(2)
const { page, complaints, judge, see, tabTo, use, picture, row } = await open(profile, pictures)
const PNG = Buffer.from('iVBORw0KGgoAAAANSUhEUgAAAAIAAAACCAIAAAD91JpzAAAAEElEQVR4nGP4z8AARAwQCgAf7gP9i18U1AAAAABJRU5ErkJggg==', 'base64')
const TOPICS = 500
const FLOOD_TICK_MS = 20
const MESSAGES_PER_TICK = 20
/** Ends a sustained flood after a minute, even if the page never catches up. */
const MAX_FLOOD_MESSAGES = 60_000

const topic = (name) => page.getByRole('treeitem').filter({ has: page.locator('strong', { hasText: new RegExp(`^${name}$`) }) })
const form = page.getByRole('form', { name: 'Publish' })
const details = page.getByRole('region', { name: 'Messages of the topic' })

/** The effect of a click, as long as the page itself took for it. */
const clicks = async (what, target, effect) => {
  const took = await target.evaluate(async (element, effect) => {
    const began = performance.now()
    element.click()
    while (!document.body.innerText.includes(effect)) await new Promise(requestAnimationFrame)
    return performance.now() - began
  }, effect)
  console.log(`clicked ${Math.round(took)} ${what}`)
}

/** Clicks, and waits for a text that is only shown briefly. Polling could miss it on a busy machine. */
const clickForNotice = async (target, text) => {
  await page.evaluate(text => {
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

/** Selects a topic, pauses and resumes while many messages arrive. No more are published when this returns. */
const useUnderLoad = async (device) => {
  let count = 0
  const publish = (messageCount, qos) => Promise.all(Array.from({ length: messageCount }, () => {
    count += 1
    return device.publishAsync(`many/${count % TOPICS}`, `{"count": ${count}, "text": "${'x'.repeat(200)}"}`, { qos })
  }))
  const isSustained = load === 'sustained'
  const flood = isSustained ? setInterval(() => count < MAX_FLOOD_MESSAGES && publish(MESSAGES_PER_TICK, 0), FLOOD_TICK_MS) : undefined
  if (isSustained) await see('the full rate', page.getByText(/(9\d\d|1,\d\d\d) a second/))
  else await publish(TOPICS, 1)
  await page.getByLabel('Search').fill('many')
  await clicks('a topic in a flood', topic('1'), 'many/1\n')
  await clicks('a pause', page.getByRole('button', { name: 'Pause' }), 'paused')
  const before = await page.getByRole('tree').innerText()
  if (!isSustained) await publish(1000, 1)
  await see('what comes meanwhile', page.getByText(/paused, \d+,\d\d\d have come since/))
  if (await page.getByRole('tree').innerText() !== before) complaints.push('the tree changes although it is paused')
  await clicks('that it goes on', page.getByRole('button', { name: 'Resume' }), 'Pause')
  clearInterval(flood)
  await see('that the flood has ended', page.getByText(/messages, 0 a second/))
}

await use(async () => {
  const device = await mqtt.connectAsync(broker, { clientId: 'pump-7', protocolVersion: 5 })
  await device.publishAsync('plant/7/mode', 'auto', { qos: 1, retain: true })
  await page.goto(`${url}/#/messages`)

  await tabTo(page.getByLabel('Subscribe to'))
  await page.keyboard.press('Control+A')
  await page.keyboard.type('plant/#')
  await page.keyboard.press('Enter')
  await see('what was retained', topic('mode').filter({ hasText: 'auto' }))
  await device.publishAsync('plant/7/state', '{"rpm": 900, "valves": [1, 2]}', {
    qos: 2, properties: { contentType: 'application/json', correlationData: Buffer.from([0, 255]), userProperties: { room: '12' } },
  })
  await see('a message of another node', topic('state').filter({ hasText: 'rpm' }))

  await tabTo(page.getByRole('tree'))
  await page.keyboard.press('Home')
  await page.keyboard.press('ArrowLeft')
  if (await topic('state').count() > 0) complaints.push('the keyboard does not close a branch')
  await page.keyboard.press('ArrowRight')
  await page.keyboard.press('End')
  await see('its publisher', details.getByRole('link', { name: 'pump-7' }))
  await see('laid out JSON', details.locator('pre', { hasText: '"rpm": 900,\n' }))
  await see('a property', details.getByText('application/json'))
  await details.getByRole('button', { name: 'Hex' }).click()
  await see('its bytes', details.locator('pre', { hasText: '7b 22 72' }))
  await clickForNotice(details.getByRole('button', { name: 'Copy topic' }), 'Copied')
  await judge('a message')
  await picture('page-messages')

  await details.getByRole('button', { name: 'Publish again' }).click()
  await form.getByLabel('Message').fill('{"rpm": 950}')
  await form.getByRole('button', { name: 'Publish' }).click()
  await see('that it was published', form.getByText('It was published'))
  await see('it among the others', details.getByRole('row').filter({ hasText: '950' }).filter({ hasText: '2' }))
  await form.getByLabel('Write it as').selectOption('Hex')
  await form.getByLabel('Bytes').fill('ff 0')
  await form.getByRole('button', { name: 'Publish' }).click()
  await see('that half a byte is none', form.getByRole('alert'))
  await judge('a draft')
  await form.getByLabel('Bytes').fill('ff 00')
  await form.getByLabel('Topic', { exact: true }).fill('plant/bytes')
  await form.getByLabel('Content type').fill('application/x-valve')
  await form.getByRole('button', { name: 'Publish' }).click()
  await topic('bytes').click()
  await see('bytes with a property', details.getByText('application/x-valve'))
  await see('the property that was taken over', details.getByText('room'))

  await page.getByRole('link', { name: 'Events' }).click()
  await page.goBack()
  await topic('bytes').click()
  await see('what came before, after a look at another view', details.locator('pre', { hasText: 'ff 00' }))

  await device.publishAsync('plant/camera', PNG, { retain: true })
  await topic('camera').click()
  await see('an image', details.getByRole('img', { name: 'Image on plant/camera' }))
  const width = await details.getByRole('img').evaluate(async image => { await image.decode(); return image.naturalWidth })
  if (width !== 2) complaints.push(`the image is ${width} pixels wide`)

  await page.getByLabel('Subscribe to').fill('many/+')
  await page.getByRole('button', { name: 'Subscribe', exact: true }).click()
  await see('two subscriptions', page.getByRole('list', { name: 'Subscriptions' }).getByRole('listitem').nth(1))
  // Unsubscribing replaces the stream. Messages that are published before the new one is open could be missed.
  await Promise.all([
    page.waitForResponse(response => new URL(response.url()).searchParams.getAll('filter').join() === 'many/+'),
    page.getByRole('button', { name: 'Unsubscribe from plant/#' }).click(),
  ])
  await useUnderLoad(device)
  await judge('many topics')

  await page.getByLabel('Topic filter').fill('plant/#')
  await row('plant/camera').locator('summary').click()
  await see('a retained image', row('plant/camera').getByRole('img'))
  await row('plant/mode').or(row('plant/7/mode')).getByRole('button', { name: 'Clear' }).click()
  await page.getByRole('dialog').getByRole('button', { name: 'Clear' }).click()
  await row('plant/7/mode').waitFor({ state: 'detached' })
  await judge('retained messages')
  await device.endAsync()
})
