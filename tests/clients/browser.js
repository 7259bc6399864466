// What the scripts that use the live page in a browser share: headless Chromium, and what they say on standard output. `seen MS WHAT` is
// something that came in sight, `complaint WHAT` a fault, and `done` the end.
import { readFile } from 'node:fs/promises'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { chromium } from 'playwright-core'

/** A desk and a phone, in pixels. */
const SIZES = [{ width: 1440, height: 900 }, { width: 390, height: 844 }]
const SOON = 30_000

/** Opens a browser. `profile` is a folder for its files; pictures are left in `pictures`, if that is given. */
export const open = async (profile, pictures) => {
  const axe = await readFile(createRequire(import.meta.url).resolve('axe-core/axe.min.js'), 'utf8')
  const context = await chromium.launchPersistentContext(profile, {
    executablePath: '/usr/bin/chromium',
    viewport: SIZES[0],
    args: ['--disable-gpu', '--disable-background-networking', '--disable-component-update', '--disable-sync', '--no-first-run'],
  })
  const page = await context.newPage()
  page.setDefaultTimeout(SOON)
  const complaints = []
  page.on('pageerror', error => complaints.push(`the page fails: ${error}`))
  // A refused request is the page's to explain; the browser's own line about it is no fault.
  page.on('console', message => { if (message.type() === 'error' && !message.text().includes('Failed to load resource')) complaints.push(`the console says: ${message.text()}`) })

  /** Faults for those who cannot see, use no mouse, or have a phone: at both sizes and in both colours. */
  const judge = async (view) => {
    for (const size of SIZES) {
      await page.setViewportSize(size)
      for (const colorScheme of ['light', 'dark']) {
        await page.emulateMedia({ colorScheme })
        // The page's own policy lets no other script in: this comes by the debugger.
        await page.evaluate(axe)
        const { violations } = await page.evaluate(() => axe.run(document, { resultTypes: ['violations'] }))
        for (const { id, nodes } of violations) complaints.push(`${view}, ${size.width} px, ${colorScheme}: ${id}: ${nodes.map(node => node.html).slice(0, 3).join(' ')}`)
      }
      const wide = await page.evaluate(() => document.documentElement.scrollWidth - document.documentElement.clientWidth)
      if (wide > 0) complaints.push(`${view}, ${size.width} px: it is ${wide} px too wide`)
    }
    await page.setViewportSize(SIZES[0])
    await page.emulateMedia({ colorScheme: 'light' })
  }

  const see = async (what, locator, timeout = SOON) => {
    const began = performance.now()
    await locator.first().waitFor({ timeout })
    console.log(`seen ${Math.round(performance.now() - began)} ${what}`)
  }

  /** Goes on by the keyboard alone, until `locator` has the focus. */
  const tabTo = async (locator, most = 60) => {
    for (let presses = 0; presses < most; presses += 1) {
      if (await locator.evaluate(element => element === document.activeElement)) return
      await page.keyboard.press('Tab')
    }
    complaints.push(`the keyboard does not reach ${locator}`)
  }

  /** Uses the page, and tells what is wrong. */
  const use = async (act) => {
    try {
      await act()
    } catch (error) {
      complaints.push(String(error), await page.locator('body').innerText().catch(() => ''))
    } finally {
      await context.close()
    }
    complaints.forEach(complaint => console.log(`complaint ${complaint.replaceAll('\n', ' ')}`))
    console.log('done')
    process.exit(0)
  }

  return {
    page, complaints, judge, see, tabTo, use,
    picture: async (name) => { if (pictures !== undefined) await page.screenshot({ path: join(pictures, `${name}.png`) }) },
    row: (text) => page.getByRole('row').filter({ hasText: text }),
    view: (name) => page.getByRole('navigation', { name: 'Views' }).getByRole('link', { name }).click(),
  }
}
