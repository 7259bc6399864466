// An operator at the live page who wants to know how things are, and how they were: the sentence about the cluster's health, the charts
// of the last month, the log and the configuration of another node, and the sink that is in trouble.
// Usage: page_history.js FOLDER URL [PICTURES]. It asks for things by lines on standard output (`lose`, `compare SENTENCE`), and goes on
// when it has read one in answer.
import process from 'node:process'
import { createInterface } from 'node:readline'
import { open } from './browser.js'

const [profile, url, pictures] = process.argv.slice(2)
const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]()
const { page, complaints, judge, see, tabTo, use, picture, row, view } = await open(profile, pictures)

const have = async (what) => {
  console.log(what)
  await lines.next()
}
const sentence = () => page.getByRole('status').first().innerText()
const chart = (title) => page.getByRole('figure').filter({ hasText: title })

await use(async () => {
  await page.goto(url)
  await page.getByLabel('Token').fill('let-me-in')
  await page.keyboard.press('Enter')

  await see('how things are', page.getByRole('status').filter({ hasText: 'Serving' }))
  await see('an hour', page.getByRole('link', { name: '1 hour', exact: true }))
  await tabTo(page.getByRole('link', { name: '30 days' }))
  await page.keyboard.press('Enter')
  await see('a month of connections', chart('Connections').getByText('at most 900'))
  await see('a month of messages', chart('Messages from clients').getByText('at most 10'))
  if (!page.url().endsWith('span=30d')) complaints.push(`a link to this chart would not lead back to it: ${page.url()}`)
  await judge('30 days')
  await picture('page')
  const grafana = await page.getByRole('link', { name: 'Grafana' }).getAttribute('href')
  if (grafana !== 'https://grafana.example.org/d/rollcall-overview?from=now-30d&to=now') complaints.push(`the link to Grafana is ${grafana}`)
  for (const span of ['15 minutes', '6 hours', '1 day', '7 days', '1 hour']) {
    await page.getByRole('link', { name: span, exact: true }).click()
    await see(span, chart('Memory').getByText('at most'))
  }

  await page.getByRole('link', { name: 'node-1', exact: true }).click()
  await see('the log of another node', page.getByRole('region', { name: 'Log' }).getByText('starting'))
  await judge('node')
  await picture('page-node')
  await page.getByLabel('Contains').fill('LISTENING')
  await see('a line that was looked for', page.getByRole('region', { name: 'Log' }).getByText('listener=tcp'))
  await page.getByRole('region', { name: 'Log' }).getByText('starting').waitFor({ state: 'detached' })
  await page.getByLabel('Show').selectOption('error')
  await see('that there are no such errors', page.getByText('There are no such lines'))
  await see('what somebody has set', row('node.name'))
  await page.getByLabel('Only non-default keys').uncheck()
  await page.getByLabel('Key or word').fill('cluster.lease')
  await see('a default', row('cluster.lease').filter({ hasText: '7s' }))
  await page.getByLabel('Key or word').fill('http.token')
  await see('a secret that is not shown', row('http.token').filter({ hasText: '…' }))
  if ((await page.content()).includes('let-me-in')) complaints.push('the page shows the token')

  await view('Sinks')
  const sinks = page.getByRole('region', { name: 'Sink status' }).getByRole('row')
  await see('the sink that is in trouble', sinks.nth(1).filter({ hasText: 'failing' }))
  const trouble = await sinks.nth(1).innerText()
  if (!trouble.includes('backend') || !trouble.includes('Connection refused')) complaints.push(`the first sink is ${trouble}`)

  await have('lose')
  await see('that a node is down', page.getByRole('status').filter({ hasText: 'One node is down, nothing is lost' }))
  await have(`compare ${await sentence()}`)
  await see('what to do', page.getByRole('link', { name: 'Runbook' }))
  await judge('sinks with a node down')
})
