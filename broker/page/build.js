// Bundles the page into a directory. Usage: node build.js DIRECTORY
import { cp, mkdir, readFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import process from 'node:process'
import { fileURLToPath } from 'node:url'
import { build } from 'esbuild'

const sourceDir = dirname(fileURLToPath(import.meta.url))
const outputDir = process.argv[2]
await mkdir(outputDir, { recursive: true })
// The licences of the bundled packages must be distributed with them.
const bundled = ['lucide-preact', 'preact', 'uplot']
const licences = await Promise.all(
  bundled.map((name) => readFile(join(sourceDir, 'node_modules', name, 'LICENSE'), 'utf8')),
)
await build({
  footer: { js: bundled.map((name, index) => `/* ${name}\n${licences[index]}*/`).join('\n') },
  absWorkingDir: sourceDir,
  entryPoints: { page: 'src/main.tsx' },
  outdir: outputDir,
  bundle: true,
  minify: true,
  format: 'iife',
  target: 'es2022',
  jsx: 'automatic',
  jsxImportSource: 'preact',
  legalComments: 'eof',
  logLevel: 'warning',
})
for (const name of ['index.html', 'icon.svg']) await cp(join(sourceDir, 'src', name), join(outputDir, name))
