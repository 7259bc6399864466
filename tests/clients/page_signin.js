// Users sign in through a load balancer, with OpenID Connect and with a token. They see what their role allows, and sign out.
// Usage: page_signin.js PROFILE_DIR < {"url": "…", "password": "…", "token": "…"}
// It requests `cookie COOKIE`, and gets the status with which each node responds to that cookie.
import assert from 'node:assert/strict'
import process from 'node:process'
import { openPage, readLine, requestAction } from './browser.js'

const [profileDir] = process.argv.slice(2)
const { url, password, token } = JSON.parse(await readLine())
const { page, button, link, row, searchBox, audit, see, tabTo, openView, confirm, run } = await openPage(profileDir)

const providerLink = link('Sign in with localhost')
const account = (text) => page.getByRole('complementary').getByText(text)
const sessionCookie = async () => (await page.context().cookies(url)).find(({ name }) => name === 'rollcall')
const nodeStatuses = (cookie) => requestAction(`cookie rollcall=${cookie.value}`)

const signInWithProvider = async (name) => {
  await providerLink.click()
  await page.getByLabel('Name').fill(name)
  await page.getByLabel('Password').fill(password)
  await page.keyboard.press('Enter')
}

const workAsAdmin = async () => {
  await page.goto(`${url}/#/clients/pump-7`)
  await see('how to sign in', providerLink)
  await audit('sign-in with a provider')
  await signInWithProvider('ann')
  await see('the account', account('ann admin'))
  await see('the view of the original link', page.getByRole('heading', { level: 1, name: 'pump-7' }))
  const cookie = await sessionCookie()
  assert.deepEqual([cookie.httpOnly, cookie.sameSite], [true, 'Strict'])
  assert.equal(await page.evaluate(() => document.cookie), '')
  assert.equal(await nodeStatuses(cookie), '200 200 200')
  await confirm('Disconnect')
  await see('the kick', row('kicked'))

  await openView('Audit log')
  await see('her change', row(/ann \(admin\)Disconnect pump-7by annSucceeded203\.0\.113\.7/))
  await see('a change made with a token', row(/http\.token \(admin\)Save the user eve.*node-2/))
  await audit('audit log')
  await searchBox().fill('USER EVE')
  await page.waitForFunction(() => document.querySelectorAll('tbody tr').length === 1)

  await tabTo(button('Sign out'))
  await page.keyboard.press('Enter')
  await see('that she is signed out', providerLink)
  assert.equal(await sessionCookie(), undefined)
  assert.equal(await nodeStatuses(cookie), '401 401 401')
}

const refuseUserWithoutRole = async () => {
  await signInWithProvider('eve')
  await see(
    'why she is refused',
    page.getByRole('alert').filter({ hasText: 'eve, the provider knows you, but you have no role here' }),
  )
  await audit('sign-in error')
  await link('Back to Rollcall').click()
}

const readAsViewer = async () => {
  await signInWithProvider('vic')
  await see('the viewer', account('vic viewer'))
  await openView('Overview')
  await see('the top clients', page.getByRole('region', { name: 'Top clients' }))
  assert.equal(await page.getByRole('region', { name: 'Top topics' }).count(), 0)
  await link('node-2').click()
  await see('the node', link('Shards'))
  assert.equal(await button('Drain').count(), 0)
  await openView('Access control')
  await see('who may make changes', page.getByText('Changes need the role admin'))
  await audit('access control for viewers')
  await openView('Live messages')
  await see('who may read messages', page.getByText('You need the role operator'))
  await audit('messages for viewers')
  await button('Sign out').click()
}

const signInWithToken = async () => {
  await page.getByLabel('Token').fill('wrong')
  await button('Sign in').click()
  await see('that a wrong token is refused', page.getByRole('alert'))
  await page.getByLabel('Token').fill(token)
  await page.keyboard.press('Enter')
  await see('which token it is', account('http.viewer_token viewer'))
  await page.reload()
  await see('that the session survives a reload', account('http.viewer_token viewer'))
  assert.equal(await nodeStatuses(await sessionCookie()), '200 200 200')
}

await run(async () => {
  await workAsAdmin()
  await refuseUserWithoutRole()
  await readAsViewer()
  await signInWithToken()
})
