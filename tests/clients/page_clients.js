// An operator searches and sorts clients, records the packets of one, blocks it by keyboard, and deletes all matches of a search.
// Usage: page_clients.js PROFILE_DIR URL
// It requests `leave ID` and `return ID`.
import assert from 'node:assert/strict'
import { readFile } from 'node:fs/promises'
import process from 'node:process'
import { DESKTOP, openPage, PHONE, requestAction } from './browser.js'

const [profileDir, url] = process.argv.slice(2)
const { page, dialog, button, link, row, searchBox, select, audit, see, tabTo, openView, confirm, run } =
  await openPage(profileDir)

const assertFitsPhone = async (name) => {
  await page.setViewportSize(PHONE)
  const overflow = await page
    .getByRole('region', { name, exact: true })
    .evaluate((table) => table.scrollWidth - table.clientWidth)
  assert.equal(overflow, 0, `the table ${name} scrolls sideways on a phone`)
  await page.setViewportSize(DESKTOP)
}

const searchAndSort = async () => {
  await page.goto(`${url}/#/clients?text=pump`)
  await see('clients by a link', row('pump-7').filter({ hasText: 'Online' }))
  assert.equal(await searchBox().inputValue(), 'pump')
  await searchBox().fill('fleet-north')
  await see('the clients of a user', page.getByText('2 clients', { exact: true }))
  await searchBox().fill('127.0.0.1:')
  await see('the clients of an address', row('burst-0'))
  await searchBox().fill('')
  await button('Since').click()
  await button('Since').click()
  await see(
    'the descending order',
    page.getByRole('columnheader', { name: 'Since' }).and(page.locator('[aria-sort=descending]')),
  )
  await page.waitForFunction(() => document.querySelector('tbody td')?.innerText === 'pump-8')
  await requestAction('leave pump-8')
  await see(
    'why the latest client has left',
    page
      .locator('tbody tr')
      .first()
      .filter({ hasText: /pump-8.*tcp_closed/ }),
  )
  await assertFitsPhone('Clients')
  await searchBox().fill('pump')
  await see('the matches', page.getByText('2 clients', { exact: true }))
  await audit('clients')
}

const recordPackets = async () => {
  await link('pump-7').click()
  await see('its traffic', page.getByText(/^[\d.]+ (B|KiB) on this connection$/))
  await see('that it has no certificate', page.locator('.properties > div').filter({ hasText: 'CertificateNone' }))
  await button('Record').click()
  await see('that it is recorded', page.getByText('Recording until'))
  const packets = page.getByRole('region', { name: 'Packets' }).getByRole('row')
  await see('its message', packets.filter({ hasText: 'PUBLISH' }).filter({ hasText: '21 degrees' }))
  await requestAction('return pump-7')
  const connect = packets.filter({ hasText: 'CONNECT from client' })
  await see('its next connection, on another node', connect.filter({ hasText: 'node-2' }))
  await button('Stop').click()
  await see('that the recording has ended', page.getByText('The recording has ended'))
  await connect.locator('summary').click()
  await see('that it has a password', connect.getByText('has_password: true'))
  await audit('client')
  const [download] = await Promise.all([page.waitForEvent('download'), button('Download').click()])
  const saved = await readFile(await download.path(), 'utf8')
  assert.ok(
    saved
      .trim()
      .split('\n')
      .some((line) => JSON.parse(line).payload === '21 degrees'),
    `the file lacks the message: ${saved}`,
  )
  assert.doesNotMatch(saved, /hush-hush/)
}

const blockByKeyboard = async () => {
  await page.reload()
  await button('Disconnect').waitFor()
  await tabTo(button('Skip to content'))
  await page.keyboard.press('Enter')
  await tabTo(button('Block'))
  await page.keyboard.press('Enter')
  await tabTo(button('Block', dialog))
  await page.keyboard.press('Enter')
  const notice = page.getByText('This client is refused by')
  await see('that it is blocked', notice)
  await see('why it was disconnected', page.getByRole('definition').filter({ hasText: 'not_authorized' }))
  await confirm('Unblock')
  await notice.waitFor({ state: 'detached' })
}

const deleteAllMatches = async () => {
  await openView('Clients')
  await searchBox().fill('burst')
  await see('the number of matches', page.getByText('60 clients', { exact: true }))
  await button('Delete all').click()
  await see('the number of affected clients', dialog.getByRole('heading', { name: 'Delete 60 clients?' }))
  await audit('bulk confirmation')
  await button('Delete 60 clients', dialog).click()
  await see('that they are deleted', page.getByText('No matching clients'))
  await searchBox().fill('pump')
  await see('that the others remain', row('pump-7'))
}

await run(async () => {
  await searchAndSort()
  await recordPackets()
  await blockByKeyboard()
  await deleteAllMatches()
  await openView('Events')
  await select('Reason').selectOption('not_authorized')
  await see('an event', row('pump-7').filter({ hasText: 'not_authorized' }))
  await assertFitsPhone('Events')
})
