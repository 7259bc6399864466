// Takes the screenshots of the docs from a running `rollcall dev --demo`, which should have run for some minutes.
// Usage: page_screenshots.js HTTP_URL OUTPUT_DIR
// biome-ignore-all lint/suspicious/noTemplateCurlyInString: this is the broker's template variable
import assert from 'node:assert/strict'
import { join } from 'node:path'
import process from 'node:process'
import { setTimeout as sleep } from 'node:timers/promises'
import { launchBrowser } from './browser.js'

const VIEWPORT = { width: 1440, height: 940 }
/** The time for a view to load and draw its charts. */
const SETTLE_MS = 3_000
const MESSAGE_COLLECTION_MS = 20_000

const EXAMPLE_POLICIES = {
  'no-firmware-uploads': { priority: 10, effect: 'deny', actions: ['pub'], resources: ['firmware/#'] },
  'trucks-own-topics': {
    priority: 20,
    effect: 'allow',
    actions: ['pub', 'sub'],
    username: 'truck-*',
    resources: ['fleet/trucks/${Username}/#'],
  },
  'plant-berlin': {
    priority: 30,
    effect: 'allow',
    actions: ['pub', 'sub'],
    username: 'berlin-*',
    resources: ['plant/berlin/#'],
  },
}

const [url, outputDir] = process.argv.slice(2)
const context = await launchBrowser('')
const page = await context.newPage()
await page.setViewportSize(VIEWPORT)

const capture = async (name, route, prepare) => {
  await page.goto(`${url}/#/${route}`)
  await prepare?.()
  await page.mouse.move(0, 0)
  await sleep(SETTLE_MS)
  await page.screenshot({ path: join(outputDir, `${name}.png`) })
}

const requestPolicies = async (method) => {
  for (const [name, policy] of Object.entries(EXAMPLE_POLICIES)) {
    const response = await context.request.fetch(`${url}/api/v1/policies/${name}`, {
      method,
      data: method === 'PUT' ? policy : undefined,
    })
    assert.ok(response.ok(), await response.text())
  }
}

try {
  await capture('page', '')
  await capture('page-clients', 'clients?text=truck')
  await capture('page-client', 'clients/truck-040')
  await capture('page-node', 'nodes/node-1')
  await capture('page-messages', 'messages', async () => {
    await page.getByLabel('Topic filter').fill('fleet/#')
    await page.getByRole('button', { name: 'Subscribe', exact: true }).click()
    await sleep(MESSAGE_COLLECTION_MS)
    await page.getByRole('treeitem').filter({ hasText: 'position' }).first().click()
  })
  await requestPolicies('PUT')
  await capture('page-access', 'access')
  await requestPolicies('DELETE')
} finally {
  await context.close()
}
