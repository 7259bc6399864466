// Measures how long the live page takes to find sessions among many. The sessions are called bench-0, bench-1, …
// Usage: page_sessions.js PROFILE URL COUNT ROUNDS
import process from 'node:process'
import { open } from './browser.js'

const [profile, url] = process.argv.slice(2)
const [count, rounds] = process.argv.slice(4, 6).map(Number)
const { page, use } = await open(profile)

/** From the page's own clock: until the table has other rows, and one of them has these words. */
const measure = async (what, act, words) => {
  await page.evaluate(words => {
    const table = document.querySelector('tbody')
    const before = table.innerText
    window.taken = new Promise(resolve => {
      addEventListener('input', () => { window.began = performance.now() }, { once: true, capture: true })
      addEventListener('click', () => { window.began = performance.now() }, { once: true, capture: true })
      const watch = () => {
        const now = document.querySelector('tbody').innerText
        if (window.began !== undefined && now !== before && now.includes(words)) resolve(performance.now() - window.began)
        else requestAnimationFrame(watch)
      }
      window.began = undefined
      watch()
    })
  }, words)
  await act()
  console.log(`seen ${Math.round(await page.evaluate(() => window.taken))} ${what}`)
}

await use(async () => {
  await page.goto(`${url}/#/clients`)
  await page.locator('tbody tr').first().waitFor()
  const search = page.getByLabel('Search')
  for (let round = 0; round < rounds; round += 1) {
    const one = `bench-${Math.floor(count * (round + 0.5) / rounds)}`
    await measure(`one session: ${one}`, () => search.fill(one), one)
    const part = `-${round + 10}`
    await measure(`a part of many ids: ${part}`, () => search.fill(part), part)
    await measure('all of them', () => search.fill(''), 'bench-')
    await measure('the next page', () => page.getByRole('button', { name: 'Next' }).click(), 'bench-')
  }
})
