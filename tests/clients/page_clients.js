// An operator works with clients at the live page, in headless Chromium: finds them by their user and address, sorts them, learns why one
// has left, records what another says and saves it, blocks it by the keyboard alone, and forgets all that a search shows.
// Usage: page_clients.js FOLDER URL [PICTURES]. It asks for what clients do by lines on standard output (`leave ID`, `return ID`), and
// goes on when it has read one in answer.
import { readFile } from 'node:fs/promises'
import process from 'node:process'
import { createInterface } from 'node:readline'
import { open } from './browser.js'

const [profile, url, pictures] = process.argv.slice(2)
const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]()
const { page, complaints, judge, see, tabTo, use, picture, row, view } = await open(profile, pictures)
const PHONE = { width: 390, height: 844 }
const DESK = { width: 1440, height: 900 }

/** What the clients have done when this returns. */
const have = async (what) => {
  console.log(what)
  await lines.next()
}

const expect = (is, what) => { if (!is) complaints.push(what) }
const first = () => page.locator('tbody tr td:first-child').first().innerText()
const search = (text) => page.getByLabel('Search').fill(text)
const dialog = () => page.getByRole('dialog')
const button = (name) => page.getByRole('button', { name, exact: true })

/** On a phone, nobody has to move this table sideways. */
const fits = async (name) => {
  await page.setViewportSize(PHONE)
  const wide = await page.getByRole('region', { name, exact: true }).evaluate(table => table.scrollWidth - table.clientWidth)
  expect(wide <= 0, `${name} are ${wide} px too wide for a phone`)
}

await use(async () => {
  await page.goto(`${url}/#/sessions?search=pump`)
  await see('clients by an old link', row('pump-7').filter({ hasText: 'online' }))
  expect(await page.getByLabel('Search').inputValue() === 'pump', 'an old link has lost its search')

  await search('fleet-north')
  await see('the clients of a user', page.getByText('2 clients', { exact: true }))
  await search('127.0.0.1:')
  await see('all from an address', row('burst-0'))
  await search('')
  await button('Since').click()
  await button('Since').click()
  await see('the latest first', page.getByRole('columnheader', { name: 'Since' }).and(page.locator('[aria-sort=descending]')))
  await page.waitForFunction(() => document.querySelector('tbody td').innerText === 'pump-8')
  await have('leave pump-8')
  await see('who has left, and why', row('pump-8').filter({ hasText: 'tcp_closed' }))
  expect(await first() === 'pump-8', `${await first()} comes before who has left last`)
  await judge('clients')
  await fits('Clients')
  await page.setViewportSize(DESK)
  await picture('page-clients')

  await page.getByRole('link', { name: 'pump-7' }).click()
  await see('what it has received', page.getByText(/^\d+ messages, [\d.]+ (B|KiB)$/))
  await see('that it has shown no certificate', page.getByText('it has shown none'))
  await button('Record').click()
  await see('that it is recorded', page.getByText('Recording until'))
  const packets = page.getByRole('region', { name: 'Packets' })
  await see('what it says', packets.getByRole('row').filter({ hasText: 'PUBLISH' }).filter({ hasText: '21 degrees' }))
  await have('return pump-7')
  const connect = packets.getByRole('row').filter({ hasText: 'from client CONNECT' })
  await see('its next connection, on another node', connect.filter({ hasText: 'node-2' }))
  await connect.locator('summary').click()
  await see('that it has a password', connect.getByText('has_password: true'))
  await judge('client')
  await picture('page-client')
  const saving = page.waitForEvent('download')
  await button('Save as a file').click()
  const saved = (await readFile(await (await saving).path(), 'utf8')).trim().split('\n')
  expect(saved.map(line => JSON.parse(line)).some(packet => packet.payload === '21 degrees'), `the file has other packets: ${saved.slice(0, 5)}`)
  expect(!saved.join().includes('hush-hush'), 'the file has a password')
  await button('Stop').click()
  await see('that the recording has ended', page.getByText('The recording has ended'))

  await page.reload()
  await button('Block').waitFor()
  await tabTo(button('Block'))
  await page.keyboard.press('Enter')
  await dialog().waitFor()
  await judge('the question whether to block')
  await tabTo(dialog().getByRole('button', { name: 'Block' }))
  await page.keyboard.press('Enter')
  await see('that it is kept out', page.getByText('keeps this client out'))
  await see('why it has gone', page.getByRole('definition').filter({ hasText: 'not_authorized' }))
  await button('Unblock').click()
  await dialog().getByRole('button', { name: 'Unblock' }).click()
  await page.getByText('keeps this client out').waitFor({ state: 'detached' })

  await view('Clients')
  await search('burst')
  await see('how many match', page.getByText('60 clients', { exact: true }))
  await button('Forget all …').click()
  await see('how many it concerns', dialog().getByRole('heading', { name: 'Forget 60 clients?' }))
  await judge('the question whether to forget many')
  await dialog().getByRole('button', { name: 'Forget 60 clients' }).click()
  await see('that they are gone', page.getByText('No matching clients'))
  await search('pump')
  await see('that the others are there', row('pump-7'))

  await view('Events')
  await page.getByLabel('Reason').selectOption('not_authorized')
  await see('an event', row('pump-7').filter({ hasText: 'not_authorized' }))
  await fits('Events')
  for (const text of ['pump-7', 'not_authorized']) {
    const box = await page.getByRole('region', { name: 'Events' }).getByText(text).first().boundingBox()
    expect(box !== null && box.x >= 0 && box.x + box.width <= PHONE.width, `a phone does not show ${text}`)
  }
})
