// Finds the three culprits among many clients, each in at most two clicks from the overview, on a desktop and on a phone.
// Usage: page_culprits.js PROFILE_DIR URL ONLINE_COUNT
// The clients are `flooder`, `stalled` and `twin`, but the script only clicks what the page ranks first or warns about.
import assert from 'node:assert/strict'
import process from 'node:process'
import { DESKTOP, openPage, PHONE } from './browser.js'

const [profileDir, url, onlineCount] = process.argv.slice(2)
const { page, button, link, row, audit, see, openView, run } = await openPage(profileDir)

const firstRanked = (table, by) =>
  page
    .getByRole('region', { name: table })
    .filter({ has: page.getByRole('columnheader', { name: by, exact: true }) })
    .locator('tbody tr')
    .first()
    .getByRole('link')
    .first()
const warningLink = (text) =>
  page.getByRole('list', { name: 'Warnings' }).getByRole('listitem').filter({ hasText: text }).getByRole('link').first()

/** Starts at the overview, clicks one or two targets, and expects the client's view with the evidence. */
const find = async (clientId, evidence, firstClick, secondClick) => {
  await link('Rollcall', page.getByRole('banner')).click()
  await firstClick.click()
  await secondClick?.click()
  await page.waitForURL('**/#/clients/*')
  assert.equal(new URL(page.url()).hash, `#/clients/${clientId}`)
  await see(`${clientId} at ${page.viewportSize().width} px`, evidence)
}

const findCulprits = async () => {
  const traffic = page.locator('.stat').filter({ hasText: /Messages in [\d,]{3,} .* on this connection/ })
  const dropCause = page
    .getByRole('list', { name: 'Dropped messages' })
    .filter({ hasText: 'Setting to change: inbox.max_messages' })
  const sharedId = page.getByText('Two devices share this client ID')
  await find('flooder', traffic, firstRanked('Top clients', 'Messages in'))
  await find('twin', sharedId, warningLink('taken over'))
  await find('twin', sharedId, button('Takeovers'), firstRanked('Top clients', 'Takeovers'))
  await find('stalled', dropCause, warningLink(/lost [\d,]+ messages/))
  await find(
    'stalled',
    dropCause,
    page.getByRole('link', { name: /^Dropped \d/ }),
    firstRanked('Top clients', 'Dropped'),
  )
}

const findSubscribers = async () => {
  await openView('Top topics')
  await audit('top topics')
  await firstRanked('Top topics', 'Messages').click()
  await see('who gets the flood', row('stalled').filter({ hasText: 'plant/+/vibration' }))
  await audit('subscriptions')
  await page.getByLabel('Who would get a message').fill('plant/7/temperature')
  await see('that nobody gets another topic', page.getByText('Nobody would receive this message'))
}

await run(async () => {
  await page.goto(url)
  await see(
    'all clients',
    page.getByRole('link', { name: `Online ${Number(onlineCount).toLocaleString('en')} clients` }),
  )
  await see('both warnings', warningLink('taken over'))
  await audit('overview with warnings')
  for (const size of [DESKTOP, PHONE]) {
    await page.setViewportSize(size)
    await findCulprits()
  }
  await audit('client with drops')
  // On a busy machine the client's mailbox overflows too, and that cause links to the same setting.
  await link('inbox.max_messages').first().click()
  await see('the setting to change', row('inbox.max_messages').getByRole('cell', { name: '100', exact: true }))

  await button('Menu').click()
  await audit('menu')
  await page.keyboard.press('Escape')
  await openView('Top clients')
  await audit('top clients')
  await findSubscribers()
})
