// An operator fills in the forms of access control, sinks and products, and follows an access check to its rule.
// Usage: page_forms.js PROFILE_DIR URL, with the clients pump-0 to pump-11 online
// biome-ignore-all lint/suspicious/noTemplateCurlyInString: these are the broker's template variables
import assert from 'node:assert/strict'
import { execSync } from 'node:child_process'
import { once } from 'node:events'
import { createServer } from 'node:http'
import process from 'node:process'
import { openPage } from './browser.js'

const [profileDir, url] = process.argv.slice(2)
const { page, dialog, button, link, row, searchBox, select, audit, see, tabTo, openView, confirm, run } =
  await openPage(profileDir)

const saveButton = button('Save', dialog)
const textBox = (name) => page.getByRole('textbox', { name, exact: true })
const fetchApi = async (path) => (await fetch(`${url}/api/v1/${path}`)).json()

const save = async () => {
  await saveButton.click()
  await dialog.waitFor({ state: 'detached' })
}

const createPolicyByKeyboard = async () => {
  await see('that anonymous clients are allowed', page.getByText(/Anonymous clients Allowed/))
  await see('the default', page.getByText(/When no rule matches Allow/))
  await tabTo(button('New policy'))
  await page.keyboard.press('Enter')
  await tabTo(textBox('Name'))
  await page.keyboard.type('own')
  await tabTo(select('Effect'))
  await page.keyboard.type('Allow')
  await tabTo(dialog.getByLabel('Publish'))
  await page.keyboard.press('Space')
  await see('what is missing', dialog.getByText('Required: Clients, Topics'))
  assert.ok(await saveButton.isDisabled())
  await tabTo(dialog.getByLabel('All clients'))
  await page.keyboard.press('Space')
  await tabTo(textBox('Topic filters 1'))
  await page.keyboard.type('open/#/x')
  await page.keyboard.press('Enter')
  await page.keyboard.type('plant/%c/#')
  await see('the hint about %c', dialog.getByText('are matched literally'))
  await audit('policy form')
  await tabTo(button('Replace'))
  await page.keyboard.press('Enter')
  await tabTo(saveButton)
  await page.keyboard.press('Enter')
  await see('the error, with the label of its field', dialog.getByRole('alert').filter({ hasText: 'Topic filters: ' }))
  await tabTo(button('Remove Topic filters 1'))
  await page.keyboard.press('Enter')
  await tabTo(saveButton)
  await page.keyboard.press('Enter')
  await see('the policy', row('plant/${ClientId}/#'))
  await see('the warning about its client ID', page.getByText('can choose any client ID'))
  assert.deepEqual(await fetchApi('policies/own'), {
    name: 'own',
    priority: 0,
    effect: 'allow',
    actions: ['pub'],
    resources: ['plant/${ClientId}/#'],
  })
  await searchBox('Search policies').fill('nothing')
  await see('that no policy matches', page.getByText('No matching policies'))
  await searchBox('Search policies').fill('clientid')
  await see('the matching policy', row('own'))
  await audit('policies')
}

const createBlockRule = async () => {
  await link('Block rules').click()
  await button('New block rule').click()
  await textBox('Name').fill('noisy')
  assert.ok(await saveButton.isDisabled())
  await textBox('Client ID').fill('pump-*')
  await audit('block rule form')
  await saveButton.click()
  await see('whom it would disconnect', dialog.getByText(/This disconnects 12 clients. Examples: pump-/))
  await audit('disconnect warning')
  await button('Back').click()
  await page.keyboard.press('Escape')
  await see('that changes would be lost', dialog.getByText('unsaved changes'))
  await button('Back').click()
  await textBox('Client ID').fill('pump-3')
  await save()
  await see('the block rule', row('noisy'))
  await audit('block rules')
  await openView('Overview')
  await see('that only one client has left', page.getByRole('link', { name: 'Online 11 clients' }))
  await page.goBack()
  await confirm('Delete', row('noisy'))
  await see('what to do without rules', page.getByText('No block rules yet'))
}

const createUser = async () => {
  await link('Users').click()
  await button('New user').click()
  await textBox('Username').fill('ann')
  await textBox('Password').fill("it's $ecret")
  await textBox('Confirm password').fill('secrte')
  await see('that the passwords differ', dialog.getByText('The passwords do not match'))
  assert.ok(await saveButton.isDisabled())
  await audit('user form')
  await textBox('Confirm password').fill("it's $ecret")
  await button('Edit as JSON').click()
  assert.deepEqual(JSON.parse(await textBox('JSON').inputValue()), {
    password: '…',
    resources: ['users/${Username}/#'],
  })
  await audit('JSON form')
  await button('Edit as form').click()
  await saveButton.click()
  const command = dialog.locator('pre', { hasText: '-t users/ann/test' })
  await see('a command that publishes as the user', command)
  await audit('new user')
  execSync(`${await command.innerText()} -q 1 -r`)
  assert.equal((await fetchApi('retained?filter=users/ann/test')).items[0].payload, 'hello')
  const decision = await fetchApi('access/check?clientid=a&username=ann&action=sub&topic=users/ann/%23')
  assert.equal(decision.decided_by, 'the policy user-ann')
  await button('Close').click()
  await see('the user', row('ann'))
  await audit('users')
}

const editClientWithFieldsThatTheFormLacks = async () => {
  const certificate = { validation_scheme: 'SubjectMatchesAuthenticationName' }
  assert.equal(await link('Registered clients').count(), 0, 'unused tabs are folded away')
  await button('More kinds of access').click()
  await link('Registered clients').click()
  await button('New registered client').click()
  await textBox('Name').fill('valve')
  await button('Edit as JSON').click()
  await textBox('JSON').fill(JSON.stringify({ attributes: { floor: 3, code: '07', tags: ['a'] }, certificate }))
  await save()
  await button('Edit valve').click()
  await see('the field that the form lacks', dialog.getByText('Only editable as JSON: certificate'))
  assert.ok(await saveButton.isDisabled())
  await textBox('Attributes 1: value').fill('text')
  await audit('registered client form')
  await save()
  const saved = await fetchApi('clients/valve')
  assert.deepEqual(saved.attributes, { code: '07', floor: 'text', tags: ['a'] })
  assert.deepEqual(saved.certificate, certificate)
  await audit('registered clients')
}

/** Creates an entry on a tab of access control. `fill` completes the form. */
const createOnTab = async (tab, noun, name, fill) => {
  await link(tab).click()
  await button(`New ${noun}`).click()
  await textBox('Name').fill(name)
  await fill()
  await audit(`${noun} form`)
  await save()
  await see(`the ${noun}`, row(name))
  await audit(tab)
}

const grantPermission = async () => {
  await createOnTab('Client groups', 'client group', 'valves', () => textBox('Query').fill('attributes.code = "07"'))
  await createOnTab('Topic spaces', 'topic space', 'plant', () => textBox('Topic filters 1').fill('plant/#'))
  await createOnTab('Permissions', 'permission', 'valves-publish', async () => {
    await textBox('Client group').fill('valves')
    await select('Permission').selectOption('Publisher')
    await textBox('Topic space').fill('plant')
  })
}

const checkAccess = async () => {
  await link('Check access').click()
  await textBox('Client ID').fill('pump-1')
  await textBox('Topic').fill('plant/pump-1/state')
  await page.keyboard.press('Enter')
  await see('the deciding rule', page.getByRole('status').filter({ hasText: 'Allowed by the policy own' }))
  await audit('access check')
  await button('the policy own').click()
  await select('Effect').selectOption('deny')
  await save()
  await see('the new decision', page.getByRole('status').filter({ hasText: 'Denied by the policy own' }))
}

const openSinkForm = async (kind, name) => {
  await button('New rule or sink').click()
  await dialog
    .getByRole('button')
    .filter({ has: page.getByText(kind, { exact: true }) })
    .click()
  await textBox('Name').fill(name)
}

const testWebhookBeforeSaving = async () => {
  const endpoint = createServer(({ url: path }, response) => {
    if (path === '/consenting') response.setHeader('WebHook-Allowed-Origin', '*')
    response.writeHead(path === '/missing' ? 404 : 200).end()
  }).listen(0, '127.0.0.1')
  await once(endpoint, 'listening')
  await openSinkForm('Webhook', 'alerts')
  for (const [path, verdict] of Object.entries({
    missing: 'Test failed',
    any: 'Not verified',
    consenting: 'Test passed',
  })) {
    await textBox('URL').fill(`http://127.0.0.1:${endpoint.address().port}/${path}`)
    await button('Test connection').click()
    await see(verdict, dialog.getByText(verdict))
  }
  assert.deepEqual((await fetchApi('sinks')).items, [], 'a test saves nothing')
  await dialog.getByText('Advanced').click()
  await audit('webhook form')
  await button('Cancel').click()
}

const editPullQueue = async () => {
  await openSinkForm('Pull queue', 'backend')
  assert.ok(await saveButton.isDisabled())
  await textBox('Access key').fill('of the back end')
  await audit('pull queue form')
  await save()
  await button('Edit backend').click()
  await dialog.getByLabel('Client disconnected').check()
  await save()
  const { secret, types } = await fetchApi('sinks/backend')
  assert.deepEqual([secret, types], ['…', ['Microsoft.EventGrid.MQTTClientSessionDisconnected']])
}

const operatePostgresSink = async () => {
  await openSinkForm('PostgreSQL', 'readings')
  await textBox('Connection URL').fill('postgres://mqtt@127.0.0.1:1/plant')
  await textBox('Table').fill('readings')
  await button('Test connection').click()
  await see('why the connection fails', dialog.getByText(/Test failed.*Connection refused/))
  await audit('PostgreSQL form')
  await save()
  await link('readings').waitFor()
  assert.equal(await row('readings').count(), 1, 'each sink is listed once')
  await link('readings').click()
  await button('Send test message').click()
  await button('Send test message', dialog).click()
  await see('why the test message fails', dialog.getByText('Connection refused'))
  await button('Cancel').click()
  await confirm('Pause')
  await see('the paused sink', page.getByText('Paused', { exact: true }))
  await audit('sink')
  await button('Replay').click()
  await dialog.getByRole('spinbutton').fill('0')
  await audit('replay form')
  await button('Replay', dialog).click()
  await see('that the replay has started', page.getByText('The replay has started'))
  assert.equal((await fetchApi('sinks/readings')).position.after, 0)
  await confirm('Delete')
  await see('the remaining sink', row('backend'))
}

const trialResult = (text) => dialog.getByRole('status', { name: 'Result' }).filter({ hasText: text })

const tryRuleOnEvents = async () => {
  await openSinkForm('Webhook', 'departures')
  await textBox('URL').fill('http://127.0.0.1:1/?code=confidential')
  await textBox('Signing secret').fill('confidential')
  const trialRequest = page.waitForRequest('**/sinks/departures/try')
  await textBox('Condition').fill('event.reason == "normal"')
  assert.doesNotMatch((await trialRequest).postData(), /confidential/)
  await see('that the sample event matches', trialResult('The sample matches'))
  await audit('rule form with an event')
  await textBox('Sample event').fill('{')
  await see('that the sample is invalid', trialResult('must be a JSON object'))
  await button('Cancel').click()
}

const CONDITION = 'payload.celsius > 80'
const TRANSFORM = '{"pump": levels[1], "rpm": payload.rpm}'

const createRule = async () => {
  await openSinkForm('Rule', 'hot')
  await textBox('Topic').fill('alarms/${{ levels[1] }}')
  await textBox('Message topics 1').fill('pumps/+/temperature')
  await textBox('Condition').fill('paylod.celsius > 80')
  await see('the position of the mistake', trialResult(/Condition: line 1, column \d+: unknown variable/))
  await textBox('Condition').fill(CONDITION)
  await textBox('Transform').fill(TRANSFORM)
  await see('that the transform fails', trialResult(/would become a dead letter.*rpm/))
  await textBox('Sample payload').fill('{}')
  await see('why the condition fails', trialResult(/does not match.*celsius/))
  await textBox('Sample payload').fill('{"celsius": 20}')
  await see('that the condition is false', trialResult(/does not match\.\s*$/))
  await textBox('Sample payload').fill('{"celsius": 90, "rpm": 900}')
  await dialog.getByText('Sample topic, client and properties').click()
  await textBox('Sample topic').fill('pumps/7/temperature')
  await see('the new topic and payload', trialResult(/alarms\/7.*"rpm":900/))
  await audit('rule form with a message')
  await button('Edit as JSON').click()
  await button('Edit as form').click()
  await see('that the sample is kept', trialResult('alarms/7'))
  assert.equal((await fetchApi('sinks/hot')).status, 404, 'a trial saves nothing')
  await save()
}

const watchAndEditRule = async () => {
  await link('hot').click()
  await see('the condition', page.getByText(CONDITION))
  await see('the transform', page.getByText(TRANSFORM))
  for (const data of [{ celsius: 90, rpm: 900 }, { celsius: 20 }, {}]) {
    const message = { topic: 'pumps/7/temperature', payload: JSON.stringify(data), qos: 1 }
    await page.request.post(`${url}/api/v1/publish`, { data: message, failOnStatusCode: true })
  }
  await see('the matched message', page.getByText('Matched 1', { exact: true }))
  await see('the failed evaluation', page.getByText('Condition errors 1', { exact: true }))
  await see('its error', page.getByText(/Last condition error.*celsius/))
  await audit('sink with a rule')
  await openView('Rules and sinks')
  await see('the matches in the list', row('1 matched'))
  await button('Edit hot').click()
  await dialog.getByLabel('Publish as retained messages').check()
  const saveRequest = page.waitForRequest((request) => request.method() === 'PUT')
  await save()
  const { condition, transform, matches } = (await saveRequest).postDataJSON()
  assert.deepEqual([condition, transform, matches], [CONDITION, TRANSFORM, undefined])
}

const auditOtherSinkForms = async () => {
  await button('New rule or sink').click()
  await audit('sink kinds')
  await button('Cancel').click()
  for (const kind of ['Kafka', 'Kafka source', 'MQTT bridge', 'MQTT topic', 'File']) {
    await openSinkForm(kind, 'draft')
    await audit(`${kind} form`)
    await button('Cancel').click()
  }
}

const editProduct = async () => {
  await openView('Access control')
  assert.equal(await link('Products', page.getByRole('navigation', { name: 'Views' })).count(), 0)
  await button('More kinds of access').click()
  await link('Manage Alibaba Cloud IoT products').click()
  await button('New product').click()
  await textBox('Product key').fill('a1Valve')
  await select('Dynamic registration').selectOption('listed')
  await textBox('Product secret').fill('Xk29dLmQ7v')
  await save()
  await button('Edit a1Valve').click()
  await select('Dynamic registration').selectOption('off')
  await audit('product form')
  await save()
  await see('the product', row('a1Valve').filter({ hasText: 'Off' }))
  assert.deepEqual(await fetchApi('products/a1Valve'), {
    product_key: 'a1Valve',
    registration: 'off',
    has_secret: true,
  })
  await audit('products')
}

const auditEmptyViews = async () => {
  await openView('Certificates')
  await audit('device certificates')
  await link('Authorities').click()
  await see('how to add an authority', page.getByText('No authorities yet'))
  await audit('authorities')
  await openView('Firmware updates')
  await audit('campaigns')
  await button('New campaign').click()
  await audit('campaign form')
}

await run(async () => {
  await page.goto(`${url}/#/access`)
  await createPolicyByKeyboard()
  await createBlockRule()
  await createUser()
  await editClientWithFieldsThatTheFormLacks()
  await grantPermission()
  await checkAccess()
  await openView('Rules and sinks')
  await testWebhookBeforeSaving()
  await editPullQueue()
  await operatePostgresSink()
  await tryRuleOnEvents()
  await createRule()
  await watchAndEditRule()
  await auditOtherSinkForms()
  await editProduct()
  await auditEmptyViews()
})
