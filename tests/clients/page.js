// An operator follows a client through a takeover and a kick, filters events, drains a node, and makes a change without a majority.
// Usage: page.js PROFILE_DIR < {"url": "…", "token": "…"}
// It requests `connect ID`, `takeover ID`, `burst COUNT`, `lose NODE` and `restore NODE`.
import assert from 'node:assert/strict'
import process from 'node:process'
import { openPage, readLine, requestAction } from './browser.js'

const [profileDir] = process.argv.slice(2)
const { url, token } = JSON.parse(await readLine())
const { page, dialog, button, link, row, searchBox, select, audit, see, openView, confirm, run } =
  await openPage(profileDir)

const signIn = async () => {
  await page.goto(url)
  await page.getByLabel('Token').fill('wrong')
  await button('Sign in').click()
  await see('that a wrong token is refused', page.getByRole('alert'))
  await audit('sign-in')
  await page.getByLabel('Token').fill(token)
  await page.keyboard.press('Enter')
  await see('three nodes', row('node-2'))
  await see('what to do without clients', page.getByText('No clients yet'))
  await audit('empty overview')
}

const followClient = async () => {
  await searchBox('Find a client').fill('pump-7')
  await page.keyboard.press('Enter')
  await see('that no client matches', page.getByText('No matching clients'))
  await requestAction('connect pump-7')
  await see('the client', row('pump-7').filter({ hasText: 'Online' }))
  await link('pump-7').click()
  await see('its subscription', row('plant/7/#'))
  await requestAction('takeover pump-7')
  const takeover = page.getByRole('region', { name: 'History' }).getByRole('row').filter({ hasText: 'takeovered' })
  await see('its takeover', takeover)
  await takeover.locator('summary').click()
  await see('the remedy', takeover.getByText('What to do'))

  await button('Disconnect').click()
  await audit('confirmation')
  await page.keyboard.press('Escape')
  await dialog.waitFor({ state: 'detached' })
  assert.equal(await page.locator(':focus').innerText(), 'Disconnect', 'the focus returns to the button')
  await confirm('Disconnect')
  await see('its kick', row('kicked'))
}

const followEvents = async () => {
  await openView('Events')
  await see('events', row('client.subscribed'))
  await select('Reason').selectOption('kicked')
  await see('the filtered event', row('kicked'))
  await page.waitForFunction(() => document.querySelectorAll('tbody tr').length === 1)
  await select('Reason').selectOption('')
  await requestAction('connect pump-8')
  await see('a live event', row('pump-8'))
  await audit('events')
  await requestAction('burst 150')
  await see('the last event of a burst', row('burst-149').filter({ hasText: 'client.disconnected' }))
  const seqs = (await page.locator('tbody tr td:first-child').allInnerTexts()).map(Number)
  assert.deepEqual(
    seqs,
    Array.from({ length: 200 }, (_, index) => seqs[0] - index),
    'the events have no gap',
  )
}

const drainNode = async () => {
  await openView('Nodes')
  await link('node-2').click()
  await confirm('Drain')
  await openView('Overview')
  await see('at last the stopped node', row('node-2').filter({ hasText: 'Stopped' }))
}

const changeWithoutMajority = async () => {
  await requestAction('lose 1')
  await see('at last that there is no majority', page.getByText('reaches no majority'))
  await see('the unreachable node', row('node-1').filter({ hasText: 'Unreachable' }))
  await audit('overview without a majority')
  await openView('Access control')
  await link('Block rules').click()
  await button('New block rule').click()
  await dialog.getByRole('textbox', { name: 'Name', exact: true }).fill('late')
  await dialog.getByRole('textbox', { name: 'Client ID' }).fill('nobody')
  await button('Save').click()
  await see('at last that the change is undecided', dialog.getByText('Not decided yet'))
  await requestAction('restore 1')
  await see('at last its outcome', page.getByText('the change was not made').or(row('late')))
}

await run(async () => {
  await signIn()
  await followClient()
  await followEvents()
  await drainNode()
  await changeWithoutMajority()
})
