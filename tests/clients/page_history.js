// An operator looks at the last month's charts, the shards, log and configuration of a node, a failing sink, and the cluster's health.
// Usage: page_history.js PROFILE_DIR URL
// It requests `lose` and `compare SUMMARY`.
import assert from 'node:assert/strict'
import process from 'node:process'
import { openPage, requestAction } from './browser.js'

const [profileDir, url] = process.argv.slice(2)
const { page, link, row, searchBox, select, audit, see, tabTo, openView, run } = await openPage(profileDir)

const TOKEN = 'let-me-in'
const health = page.getByRole('banner').getByRole('status')
const chart = (title) =>
  page.getByRole('figure').filter({ has: page.getByRole('heading', { name: title, exact: true }) })

const showCharts = async () => {
  await see('the health', health.filter({ hasText: 'Serving' }))
  await tabTo(link('30d'))
  await page.keyboard.press('Enter')
  await see('a month of connections', chart('Connections').getByText('peak 900'))
  await see(
    'a month of messages, summed over three nodes',
    chart('Messages').getByText(/Messages in .*peak 30; Messages out .*peak 60/),
  )
  assert.match(page.url(), /span=30d$/)
  assert.equal(
    await link('Grafana').getAttribute('href'),
    'https://grafana.example.org/d/rollcall-overview?from=now-30d&to=now',
  )
  await openView('Nodes')
  for (const span of ['15m', '6h', '1d', '7d', '1h']) {
    await link(span).click()
    await see(span, chart('Memory').getByText('peak'))
  }
  await audit('nodes')
}

const inspectNode = async () => {
  await link('node-1').click()
  await see('its charts', chart('CPU').getByText('node-1 now'))
  await audit('node metrics')
  await link('Shards').click()
  await see('its role in the roster', row('roster').filter({ hasText: /Leader|Follower/ }))
  await audit('node shards')

  await link('Log').click()
  const log = page.getByRole('region', { name: 'Log' })
  await see('the log of another node', log.getByText('starting'))
  await searchBox('Search the log').fill('LISTENING')
  await log.getByText('starting').waitFor({ state: 'detached' })
  await see('the matching line', log.getByText('listener=tcp'))
  await audit('node log')
  await select('Level').selectOption('error')
  await see('that no error matches', page.getByText('No matching log lines'))

  await link('Configuration').click()
  await see('a key that is set', row('node.name'))
  await audit('node configuration')
  await page.getByLabel('Hide defaults').uncheck()
  await searchBox('Search settings').fill('cluster.lease')
  await see('a default', row('cluster.lease').filter({ hasText: '7s' }))
  await searchBox('Search settings').fill('http.token')
  await see('a redacted secret', row('http.token').filter({ hasText: '…' }))
  assert.ok(!(await page.content()).includes(TOKEN), 'the page shows the token')
}

await run(async () => {
  await page.goto(url)
  await page.getByLabel('Token').fill(TOKEN)
  await page.keyboard.press('Enter')
  await showCharts()
  await inspectNode()

  await openView('Rules and sinks')
  await see(
    'the failing sink first',
    page
      .locator('tbody tr')
      .first()
      .filter({ hasText: /webhook-out.*Failing.*Connection refused/ }),
  )
  await audit('sinks')

  await requestAction('lose')
  await see('that a node is down', health.filter({ hasText: 'One node is down, no more may fail' }))
  await requestAction(`compare ${await health.innerText()}`)
  await health.click()
  await link('Runbook').first().waitFor()
  await page.goto(new URL(await link('Runbook').first().getAttribute('href'), url).href)
  await see('the runbook', page.locator(':target'))
  await audit('runbooks')
})
