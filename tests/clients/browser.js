// Shared by the scripts that use the live page in headless Chromium. tests/testkit/src/browser.rs describes the lines that they print.
import { readFile } from 'node:fs/promises'
import { createRequire } from 'node:module'
import process from 'node:process'
import { createInterface } from 'node:readline'
import { chromium } from 'playwright-core'

export const DESKTOP = { width: 1440, height: 900 }
export const PHONE = { width: 390, height: 844 }
/** Maximum duration of one step. It only catches hangs: deadlines are checked by the timing form of the Rust tests. */
const STEP_TIMEOUT_MS = 180_000
const MAX_TAB_PRESSES = 80
/** The axe rules whose result depends on the colour scheme. */
const COLOR_RULES = ['color-contrast', 'link-in-text-block']

let inputLines

/** Reads the next line that the Rust test sends. */
export const readLine = async () => {
  inputLines ??= createInterface({ input: process.stdin })[Symbol.asyncIterator]()
  return (await inputLines.next()).value
}

/** Asks the Rust test to do something, and returns its response. */
export const requestAction = (action) => {
  console.log(action)
  return readLine()
}

/** Launches Chromium with its profile in `profileDir`. */
export const launchBrowser = (profileDir) =>
  chromium.launchPersistentContext(profileDir, {
    executablePath: '/usr/bin/chromium',
    viewport: DESKTOP,
    args: [
      '--disable-gpu',
      '--disable-background-networking',
      '--disable-component-update',
      '--disable-sync',
      '--no-first-run',
    ],
  })

/** Runs in the page. Returns a line for each violation of the given axe rules, or of all. */
const findAxeViolations = async (runOnly) => {
  const { violations } = await axe.run(document, { runOnly, resultTypes: ['violations'], selectors: false })
  return violations.map(
    ({ id, nodes }) =>
      `${id}: ${nodes
        .slice(0, 3)
        .map((node) => node.html)
        .join(' ')}`,
  )
}

/** Runs in the page. Returns a line for each part that does not fit the viewport. */
const findLayoutFaults = () => {
  const faults = []
  for (const element of [document.documentElement, ...document.querySelectorAll('dialog .form-body')]) {
    const overflow = element.scrollWidth - element.clientWidth
    if (overflow > 0) faults.push(`${element.className || 'the page'} is ${overflow} px too wide`)
  }
  const header = document.querySelector('.top-bar')
  if (header && header.scrollHeight > header.offsetHeight) faults.push('the header takes more than one line')
  for (const button of document.querySelectorAll('dialog .form-footer button')) {
    if (button.getBoundingClientRect().bottom > button.closest('dialog').getBoundingClientRect().bottom)
      faults.push(`the button ${button.innerText} is not visible`)
  }
  return faults
}

/** Opens a page, and returns it with helpers that report their checks to the Rust test. */
export const openPage = async (profileDir) => {
  const axeSource = await readFile(createRequire(import.meta.url).resolve('axe-core/axe.min.js'), 'utf8')
  const context = await launchBrowser(profileDir)
  const page = await context.newPage()
  page.setDefaultTimeout(STEP_TIMEOUT_MS)
  const complaints = []
  page.on('pageerror', (error) => complaints.push(`uncaught error: ${error}`))
  page.on('console', (message) => {
    // The browser logs every refused request, including those that the page expects.
    if (message.type() === 'error' && !message.text().includes('Failed to load resource'))
      complaints.push(`console error: ${message.text()}`)
  })
  const dialog = page.getByRole('dialog')
  const button = (name, scope = page) => scope.getByRole('button', { name, exact: true })
  const link = (name, scope = page.getByRole('main')) => scope.getByRole('link', { name, exact: true })

  /** Checks the accessibility and layout of the loaded view, at both sizes and in both colour schemes. */
  const audit = async (view) => {
    // The page's content security policy blocks script tags, so axe is injected through the debugger, once per document.
    if (!(await page.evaluate(() => 'axe' in window))) await page.evaluate(axeSource)
    await page.waitForFunction(() => document.querySelector('.loading') === null)
    const initialSize = page.viewportSize()
    for (const size of [PHONE, DESKTOP]) {
      await page.setViewportSize(size)
      for (const colorScheme of ['dark', 'light']) {
        await page.emulateMedia({ colorScheme })
        const violations = await page.evaluate(findAxeViolations, colorScheme === 'dark' ? COLOR_RULES : undefined)
        complaints.push(...violations.map((violation) => `${view}, ${size.width} px, ${colorScheme}: ${violation}`))
      }
      const faults = await page.evaluate(findLayoutFaults)
      complaints.push(...faults.map((fault) => `${view}, ${size.width} px: ${fault}`))
    }
    await page.setViewportSize(initialSize)
    console.log(`audited ${view}`)
  }

  /** Waits until `locator` is visible, and reports how long that took. */
  const see = async (what, locator) => {
    const startedAt = performance.now()
    await locator.first().waitFor()
    console.log(`seen ${Math.round(performance.now() - startedAt)} ${what}`)
  }

  /** Presses Tab until `locator` has the focus. */
  const tabTo = async (locator) => {
    for (let presses = 0; presses < MAX_TAB_PRESSES; presses += 1) {
      if (await locator.evaluate((element) => element === document.activeElement)) return
      await page.keyboard.press('Tab')
    }
    throw new Error(`the keyboard does not reach ${locator}`)
  }

  /** Opens a view from the sidebar, which on a phone is behind the menu button. */
  const openView = async (name) => {
    if (page.viewportSize().width === PHONE.width) await button('Menu').click()
    await link(name, page.getByRole('navigation', { name: 'Views' })).click()
    await page.getByRole('heading', { level: 1, name, exact: true }).waitFor()
  }

  /** Clicks a button, and then the button with the same name in its confirmation. */
  const confirm = async (name, scope = page) => {
    await button(name, scope).click()
    await button(name, dialog).click()
    await dialog.waitFor({ state: 'detached' })
  }

  /** Runs the steps of a script, reports what has failed, and exits. */
  const run = async (steps) => {
    try {
      await steps()
    } catch (error) {
      complaints.push(
        error.stack,
        await page
          .locator('body')
          .innerText()
          .catch(() => ''),
      )
    } finally {
      await context.close()
    }
    for (const complaint of complaints) console.log(`complaint ${complaint.replaceAll('\n', ' ')}`)
    console.log('done')
    process.exit(0)
  }

  const row = (text) => page.getByRole('row').filter({ hasText: text })
  const searchBox = (name = 'Search') => page.getByRole('searchbox', { name, exact: true })
  const select = (name) => page.getByRole('combobox', { name, exact: true })
  return { page, dialog, button, link, row, searchBox, select, audit, see, tabTo, openView, confirm, run }
}
