// Puts the page's files into a folder. Usage: node build.js FOLDER
import { cp, mkdir, readFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import process from 'node:process'
import { fileURLToPath } from 'node:url'
import { build } from 'esbuild'

const here = dirname(fileURLToPath(import.meta.url))
const folder = process.argv[2]
await mkdir(folder, { recursive: true })
// What is bundled goes on under its own licence.
const bundled = ['preact', 'uplot']
const licences = await Promise.all(bundled.map(name => readFile(join(here, 'node_modules', name, 'LICENSE'), 'utf8')))
await build({
  footer: { js: bundled.map((name, place) => `/* ${name}\n${licences[place]}*/`).join('\n') },
  absWorkingDir: here,
  entryPoints: { page: 'src/main.tsx' },
  outdir: folder,
  bundle: true,
  minify: true,
  format: 'iife',
  target: 'es2022',
  jsx: 'automatic',
  jsxImportSource: 'preact',
  legalComments: 'eof',
  logLevel: 'warning',
})
for (const name of ['index.html', 'icon.svg']) await cp(join(here, 'src', name), join(folder, name))
