// Shared by the scripts that use the live page in headless Chromium. tests/src/browser.rs describes the lines that they print.
import { readFile } from 'node:fs/promises'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { chromium } from 'playwright-core'

/** A desk and a phone, in pixels. */
const SIZES = [{ width: 1440, height: 900 }, { width: 390, height: 844 }]
/** Maximum duration of one step. It only catches hangs: deadlines are checked by the timing form of the Rust tests. */
const STEP_TIMEOUT_MS = 180_000
/** The axe rules whose result depends on the colour scheme. */
const COLOR_RULES = ['color-contrast', 'link-in-text-block']

/** Opens a browser. `profile` is a folder for its files; pictures are left in `pictures`, if that is given. */
export const open = async (profile, pictures) => {
  const axe = await readFile(createRequire(import.meta.url).resolve('axe-core/axe.min.js'), 'utf8')
  const context = await chromium.launchPersistentContext(profile, {
    executablePath: '/usr/bin/chromium',
    viewport: SIZES[0],
    args: ['--disable-gpu', '--disable-background-networking', '--disable-component-update', '--disable-sync', '--no-first-run'],
  })
  const page = await context.newPage()
  page.setDefaultTimeout(STEP_TIMEOUT_MS)
  const complaints = []
  page.on('pageerror', error => complaints.push(`the page fails: ${error}`))
  // A refused request is the page's to explain; the browser's own line about it is no fault.
  page.on('console', message => { if (message.type() === 'error' && !message.text().includes('Failed to load resource')) complaints.push(`the console says: ${message.text()}`) })

  /** Runs the given axe rules, or all of them, and returns a line for each violation. */
  const findViolations = (runOnly) => page.evaluate(async runOnly => {
    const { violations } = await axe.run(document, { runOnly, resultTypes: ['violations'], selectors: false })
    return violations.map(({ id, nodes }) => `${id}: ${nodes.map(node => node.html).slice(0, 3).join(' ')}`)
  }, runOnly)

  /** Checks accessibility and horizontal overflow, at both sizes and in both colour schemes. */
  const judge = async (view) => {
    // The page's content security policy blocks script tags, so axe is injected through the debugger, once per document.
    if (!await page.evaluate(() => 'axe' in window)) await page.evaluate(axe)
    for (const size of SIZES) {
      await page.setViewportSize(size)
      for (const colorScheme of ['light', 'dark']) {
        await page.emulateMedia({ colorScheme })
        const violations = await findViolations(colorScheme === 'dark' ? COLOR_RULES : undefined)
        for (const violation of violations) complaints.push(`${view}, ${size.width} px, ${colorScheme}: ${violation}`)
      }
      const wide = await page.evaluate(() => document.documentElement.scrollWidth - document.documentElement.clientWidth)
      if (wide > 0) complaints.push(`${view}, ${size.width} px: it is ${wide} px too wide`)
    }
    await page.setViewportSize(SIZES[0])
    await page.emulateMedia({ colorScheme: 'light' })
    console.log(`audited ${view}`)
  }

  const see = async (what, locator) => {
    const began = performance.now()
    await locator.first().waitFor()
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
