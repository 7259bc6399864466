// Uses tenants on the page in headless Chromium: sets quotas, filters the lists, edits entries that have a tenant, and purges one.
// Usage: page_tenants.js PROFILE_DIR HTTP_URL MQTT_URL
import assert from 'node:assert/strict'
import process from 'node:process'
import mqtt from 'mqtt'
import { openPage } from './browser.js'

const [profileDir, url, broker] = process.argv.slice(2)
const { page, dialog, button, link, row, searchBox, select, audit, see, openView, confirm, run } =
  await openPage(profileDir)

const PASSWORD = 'secret'
const PUMP = '$tenant/acme/pump'
const field = (name) => dialog.getByLabel(name, { exact: true })
const heading = (name) => page.getByRole('heading', { level: 1, name, exact: true })

const api = async (path, method = 'GET', body = undefined) => {
  const headers = { 'content-type': 'application/json' }
  const response = await fetch(`${url}/api/v1/${path}`, { method, headers, body: JSON.stringify(body) })
  const text = await response.text()
  assert.ok(response.ok, `${method} ${path}: ${text}`)
  return text === '' ? undefined : JSON.parse(text)
}

const save = async () => {
  await button('Save', dialog).click()
  await dialog.waitFor({ state: 'detached' })
}

/** Gives a tenant an entry in each list. Both tenants use the same client ID and topics. */
const populate = async (tenant) => {
  await api(`users/${tenant}-devices`, 'PUT', { tenant, password: PASSWORD })
  await api(`policies/${tenant}-policy`, 'PUT', { tenant, effect: 'allow', actions: ['connect'], username: '*' })
  await api(`block-rules/${tenant}-block`, 'PUT', { tenant, client_id: 'stolen' })
  const credentials = { username: `${tenant}-devices`, password: PASSWORD }
  const client = await mqtt.connectAsync(broker, { clientId: 'pump', reconnectPeriod: 0, keepalive: 0, ...credentials })
  await client.subscribeAsync('$share/workers/jobs/#')
  await client.publishAsync('state', 'on', { qos: 1, retain: true })
}

const setQuota = async () => {
  await button('New tenant').click()
  await field('Name').fill('acme')
  await field('Connections').fill('1')
  await field('Queued size').fill('2MiB')
  await audit('tenant form')
  await save()
  await see('the reached quota', row('acme').filter({ hasText: '1 (reached) of 1' }).filter({ hasText: 'of 2 MiB' }))
  assert.doesNotMatch(await row('globex').innerText(), /reached/)
  await audit('tenants')
}

const seeOnlyAcme = async (what, text) => {
  await see(`the tenant's ${what}`, row(text))
  assert.equal(await select('Tenant').inputValue(), 'acme')
  assert.equal(await row('globex').count(), 0, `${what} of another tenant`)
}

const filterLists = async () => {
  await openView('Clients')
  await see('the clients of all tenants', row('$tenant/globex/pump'))
  await select('Tenant').selectOption('acme')
  await row('globex').waitFor({ state: 'detached' })
  await searchBox().fill('pump')
  await page.reload()
  await seeOnlyAcme('clients', PUMP)
  await audit('filtered clients')
  await button('Delete all').click()
  await see('that a bulk action stays within the tenant', button('Delete 1 client', dialog))
  await button('Cancel', dialog).click()

  await link(PUMP).click()
  await see("the client's subscription", row('$tenant/acme/jobs/#'))
  assert.equal(await select('Tenant').count(), 0, 'a view that is not filtered has no chooser')
  await openView('Presence')
  await link('Fleet').click()
  await seeOnlyAcme('fleet', PUMP)
  for (const view of ['Subscriptions', 'Events', 'Retained', 'Shared groups']) {
    await openView(view)
    await seeOnlyAcme(view, '$tenant/acme/')
  }
}

const filterLiveMessages = async () => {
  await openView('Live messages')
  await button('Subscribe').click()
  await searchBox('Search topics and payloads').fill('state')
  const tree = page.locator('.topic-browser')
  await see("the tenant's message", tree.getByText('acme'))
  await select('Tenant').selectOption('globex')
  await see('the moved subscription', page.getByText('$tenant/globex/#'))
  await searchBox('Search topics and payloads').fill('state')
  await see("the other tenant's message", tree.getByText('globex'))
  assert.equal(await tree.getByText('acme').count(), 0)
  await select('Tenant').selectOption('acme')
  await page.getByText('$tenant/acme/#').waitFor()
}

const editKeepsTenant = async (path, name, change) => {
  await seeOnlyAcme(path, name)
  await button(`Edit ${name}`).click()
  assert.equal(await field('Tenant').inputValue(), 'acme')
  await change()
  await save()
  assert.equal((await api(`${path}/${name}`)).tenant, 'acme')
}

const editSharedGroup = async () => {
  const name = '$tenant:acme:workers'
  await openView('Shared groups')
  await link(name).click()
  await heading(name).waitFor()
  await button('Declare group').click()
  await save()
  await button('Edit').click()
  await field('Tenant').fill('')
  await button('Save', dialog).click()
  await see('that a group cannot leave its tenant', dialog.getByText('cannot be changed'))
  await field('Tenant').fill('acme')
  await field('Strategy').selectOption('topic')
  await save()
  const { declaration } = await api(`shared-groups/${name}`)
  assert.deepEqual(declaration, { tenant: 'acme', filter: 'jobs/#', strategy: 'topic' })

  await openView('Shared groups')
  await button('Declare group').click()
  await field('Name').fill('billing')
  await field('Topic filter').fill('meters/#')
  await save()
  await see('a new group in the chosen tenant', page.getByText('$share/billing/meters/#'))
  await heading('$tenant:acme:billing').waitFor()
}

const editAccessRules = async () => {
  await openView('Access control')
  await editKeepsTenant('policies', 'acme-policy', () => field('All clients').check())
  await link('Block rules').click()
  await editKeepsTenant('block-rules', 'acme-block', async () => {
    await dialog.getByRole('radio', { name: 'Username' }).check()
    await dialog.getByRole('textbox', { name: 'Username' }).fill('thief')
  })
  await link('Users').click()
  await editKeepsTenant('users', 'acme-devices', async () => {
    for (const input of await dialog.locator('input[type=password]').all()) await input.fill('changed')
  })
}

const purge = async () => {
  await openView('Tenants')
  await confirm('Purge', row('acme'))
  await row('acme').waitFor({ state: 'detached' })
  await see('the remaining tenant', row('globex'))
  const users = await api('users')
  assert.deepEqual(
    users.items.map(({ username }) => username),
    ['globex-devices'],
  )
}

await run(async () => {
  await page.goto(`${url}/#/clients`)
  await see('the empty client list', page.getByText('No clients yet'))
  assert.equal(await select('Tenant').count(), 0, 'a cluster without tenants has no chooser')
  await openView('Tenants')
  await see('how to add a tenant', page.getByText('No tenants yet'))
  await populate('acme')
  await populate('globex')
  await setQuota()
  await filterLists()
  await filterLiveMessages()
  await editSharedGroup()
  await editAccessRules()
  await purge()
})
