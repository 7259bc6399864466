// Measures how long the live page takes to find sessions among many. The sessions are called bench-0, bench-1, …
// Usage: page_sessions.js PROFILE_DIR URL COUNT ROUNDS
import process from 'node:process'
import { openPage } from './browser.js'

const [profileDir, url] = process.argv.slice(2)
const [count, rounds] = process.argv.slice(4, 6).map(Number)
const { page, button, searchBox, run } = await openPage(profileDir)

/** Reports the time from `action` until the table has changed and contains `text`, by the page's own clock. */
const measure = async (what, action, text) => {
  await page.evaluate((text) => {
    const tableText = () => document.querySelector('tbody').innerText
    const before = tableText()
    let startedAt
    const start = () => {
      startedAt = performance.now()
    }
    for (const type of ['input', 'click']) addEventListener(type, start, { once: true, capture: true })
    window.durationMs = new Promise((resolve) => {
      const check = () => {
        const current = tableText()
        if (startedAt !== undefined && current !== before && current.includes(text))
          resolve(performance.now() - startedAt)
        else requestAnimationFrame(check)
      }
      check()
    })
  }, text)
  await action()
  console.log(`seen ${Math.round(await page.evaluate(() => window.durationMs))} ${what}`)
}

await run(async () => {
  await page.goto(`${url}/#/clients`)
  await page.locator('tbody tr').first().waitFor()
  for (let round = 0; round < rounds; round += 1) {
    const clientId = `bench-${Math.floor((count * (round + 0.5)) / rounds)}`
    await measure(`one session: ${clientId}`, () => searchBox().fill(clientId), clientId)
    const part = `-${round + 10}`
    await measure(`a part of many ids: ${part}`, () => searchBox().fill(part), part)
    await measure('all sessions', () => searchBox().fill(''), 'bench-')
    await measure('the next page', () => button('Next').click(), 'bench-')
  }
})
