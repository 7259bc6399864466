// An operator at the live page, in headless Chromium: sees a client come, looks for it, follows its history through a takeover, kicks
// it, filters events, publishes a retained message and clears it, drains a node. Every view is judged at two sizes and in both colours.
// Usage: page.js FOLDER < {"urls": […], "token": "…"}. It asks for clients by lines on standard output (`connect ID`,
// `takeover ID`), and goes on when it has read one in answer.
import process from 'node:process'
import { createInterface } from 'node:readline'
import { open } from './browser.js'

const [profile] = process.argv.slice(2)
const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]()
const { urls, token } = JSON.parse((await lines.next()).value)
const { page, complaints, judge, see, use, row, view } = await open(profile)

/** What the other side has done when this returns. */
const have = async (what) => {
  console.log(what)
  await lines.next()
}

/** Enters a block rule that concerns nobody. */
const block = async (name) => {
  await page.getByRole('button', { name: 'New block rule' }).click()
  const dialog = page.getByRole('dialog')
  await dialog.getByLabel('Name', { exact: true }).fill(name)
  await dialog.getByRole('radio', { name: 'User name' }).check()
  await dialog.getByRole('textbox', { name: 'User name' }).fill('nobody')
  await dialog.getByRole('button', { name: 'Save' }).click()
}

await use(async () => {
  await page.goto(urls[0])
  if (token !== null) {
    await page.getByLabel('Token').fill('wrong')
    await page.getByRole('button', { name: 'Sign in' }).click()
    await see('that a wrong token is refused', page.getByRole('alert'))
    await judge('login')
    await page.getByLabel('Token').fill(token)
    await page.keyboard.press('Enter')
  }
  await see('three nodes', page.getByRole('row').nth(3))
  await see('curves', page.getByRole('figure').nth(2))
  await judge('overview')

  await view('Clients')
  await page.getByLabel('Search').fill('pump-7')
  await see('nobody', page.getByText('No matching clients'))
  await have('connect pump-7')
  await see('the client', row('pump-7').filter({ hasText: 'online' }))
  await judge('clients')
  await page.getByRole('link', { name: 'pump-7' }).click()
  await see('its subscription', row('plant/7/#'))
  await have('takeover pump-7')
  const takeover = page.getByRole('region', { name: 'History' }).getByRole('row').filter({ hasText: 'takeovered' })
  await see('its takeover', takeover)
  await takeover.locator('summary').click()
  await see('what to do about it', takeover.getByText('give each an id of its own'))
  await judge('client')

  await page.getByRole('button', { name: 'Disconnect' }).click()
  await judge('question')
  await page.keyboard.press('Escape')
  if (await page.getByRole('dialog').count() > 0) complaints.push('Escape does not close the question')
  await page.getByRole('button', { name: 'Disconnect' }).click()
  await page.getByRole('dialog').getByRole('button', { name: 'Disconnect' }).click()
  await see('its kick', row('kicked'))

  await view('Events')
  await see('events', row('client.subscribed'))
  await page.getByLabel('Reason').selectOption('kicked')
  await see('one event alone', row('kicked'))
  await page.waitForFunction(() => document.querySelectorAll('tbody tr').length === 1)
  await page.getByLabel('Reason').selectOption('')
  await have('connect pump-8')
  await see('an event as it happens', row('pump-8'))
  await have('burst 150')
  await see('the last of many', row('burst-149').filter({ hasText: 'client.disconnected' }))
  const seqs = await page.locator('tbody tr td:first-child').allInnerTexts()
  const missing = seqs.slice(1).filter((seq, place) => Number(seq) !== Number(seqs[place]) - 1)
  if (seqs.length !== 200 || missing.length > 0) complaints.push(`of ${seqs.length} events some are missing before ${missing}`)
  await judge('events')

  await view('Messages')
  await page.getByLabel('Topic', { exact: true }).fill('plant/7/mode')
  await page.getByLabel('Message', { exact: true }).fill('{"mode": "auto"}')
  await page.getByLabel('Retain', { exact: true }).check()
  await page.getByRole('button', { name: 'Publish' }).click()
  await see('that it was published', page.getByText('It was published'))
  await see('what is retained', row('plant/7/mode').filter({ hasText: 'auto' }))
  await judge('messages')
  await page.getByLabel('Topic filter').fill('plant/#')
  await page.getByRole('button', { name: 'Clear all of them' }).click()
  await page.getByRole('dialog').getByRole('button', { name: 'Clear all of them' }).click()
  await see('that nothing is retained any more', page.getByText('Nothing is retained there'))

  await view('Access')
  await block('noisy')
  await see('a new block rule', row('noisy'))
  await judge('access')
  for (const name of ['Certificates', 'Sinks', 'Updates']) {
    await view(name)
    await page.getByRole('heading', { level: 1, name }).waitFor()
    await judge(name)
  }

  await view('Overview')
  await see('curves again', page.getByRole('figure').nth(2).locator('canvas'))
  const last = urls.length - 1
  await row(`node-${last}`).getByRole('button', { name: 'Drain' }).click()
  await page.getByRole('dialog').getByRole('button', { name: 'Drain' }).click()
  await see('at last a node that has stopped', row(`node-${last}`).filter({ hasText: 'stopped' }))

  await have('lose 1')
  await see('at last that there is no majority', page.getByText('reaches no majority'))
  await see('a node that is silent', row('node-1').filter({ hasText: 'silent' }))
  await judge('without a majority')
  await view('Access')
  await block('late')
  await see('at last that nothing is decided', page.getByRole('dialog').getByText('Not decided yet'))
  await have('restore 1')
  await see('at last what has become of it', page.getByText('the change was not made').or(row('late')))
})
