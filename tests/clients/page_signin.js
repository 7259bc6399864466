// People sign in to the live page through a load balancer, in headless Chromium: at a provider, and with a token. They see who they are and
// who has changed what, do what their role allows, and sign out.
// Usage: page_signin.js FOLDER < {"url": "…", "password": "…", "token": "…"}. `cookie COOKIE` on standard output asks what the nodes
// answer somebody with this cookie; the answer is a line with their statuses.
import process from 'node:process'
import { createInterface } from 'node:readline'
import { open } from './browser.js'

const [profile] = process.argv.slice(2)
const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]()
const { url, password, token } = JSON.parse((await lines.next()).value)
const { page, complaints, judge, see, tabTo, use, row, view } = await open(profile)

const button = (name) => page.getByRole('button', { name, exact: true })
const expect = (what, is, wanted) => { if (is !== wanted) complaints.push(`${what}: ${is} instead of ${wanted}`) }

/** The cookie of the session, as it is sent; and what the nodes say to it. */
const session = async () => {
  const cookie = (await page.context().cookies(url)).find(({ name }) => name === 'rollcall')
  return cookie === undefined ? undefined : { ...cookie, sent: `rollcall=${cookie.value}` }
}
const statuses = async (cookie) => {
  console.log(`cookie ${cookie}`)
  return (await lines.next()).value
}

const signInAtProvider = async (name) => {
  await page.getByRole('link', { name: 'Sign in at localhost' }).click()
  await page.getByLabel('Name').fill(name)
  await page.getByLabel('Password').fill(password)
  await page.keyboard.press('Enter')
}

await use(async () => {
  await page.goto(`${url}/#/sessions/pump-7`)
  await see('how to sign in', page.getByRole('link', { name: 'Sign in at localhost' }))
  await judge('login')
  await signInAtProvider('ann')
  await see('who she is', page.getByText('ann (admin)'))
  await see('the client that she came for', page.getByRole('heading', { level: 1, name: 'pump-7' }))
  const ann = await session()
  expect('the cookie', `${ann.httpOnly} ${ann.sameSite}`, 'true Strict')
  expect('what scripts see of it', await page.evaluate(() => document.cookie), '')
  expect('the nodes', await statuses(ann.sent), '200 200 200')
  await button('Disconnect').click()
  await page.getByRole('dialog').getByRole('button', { name: 'Disconnect' }).click()
  await see('that it is gone', row('kicked'))

  await view('Audit')
  await see('what she has done', row('disconnect pump-7').filter({ hasText: 'ann (admin)' }).filter({ hasText: 'done' }).filter({ hasText: '203.0.113.7' }))
  await see('what somebody has done with a token', row('save the user eve').filter({ hasText: 'http.token (admin)' }).filter({ hasText: 'node-2' }))
  await judge('audit')
  await page.getByLabel('Search').fill('USER EVE')
  await page.waitForFunction(() => document.querySelectorAll('tbody tr').length === 1)

  // By the keyboard alone.
  await tabTo(button('Sign out'))
  await page.keyboard.press('Enter')
  await see('that she is out', page.getByRole('link', { name: 'Sign in at localhost' }))
  expect('her cookie in the browser', await session(), undefined)
  expect('the nodes, for a copy of her cookie', await statuses(ann.sent), '401 401 401')

  await signInAtProvider('eve')
  await see('why she is not let in', page.getByRole('alert').filter({ hasText: 'eve, the provider knows you, but you have no role here' }))
  await judge('apology')
  await page.getByRole('link', { name: 'Back to Rollcall' }).click()

  await signInAtProvider('vic')
  await see('somebody who only looks', page.getByText('vic (viewer)'))
  await view('Overview')
  await see('the nodes', row('node-2'))
  expect('buttons to drain a node', await button('Drain').count(), 0)
  await view('Access')
  await see('who may change it', page.getByText('Changes need the role admin'))
  await judge('access for viewers')
  await view('Messages')
  await see('who may read them', page.getByText('You need the role operator'))
  await button('Sign out').click()

  await page.getByLabel('Token').fill('wrong')
  await button('Sign in').click()
  await see('that a wrong token is refused', page.getByRole('alert'))
  await page.getByLabel('Token').fill(token)
  await page.keyboard.press('Enter')
  await see('which token it is', page.getByText('http.viewer_token (viewer)'))
  await page.reload()
  await see('that it is remembered', page.getByText('http.viewer_token (viewer)'))
  expect('the nodes, for the cookie of a token', await statuses((await session()).sent), '200 200 200')
})
