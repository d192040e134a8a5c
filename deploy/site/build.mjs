// Builds the manual as a site in out/site: npm run site. Fails on a dead link.
//
// It works in out/site-build, so that neither its packages nor its copies of the pages end up in a test or a release.
import { spawnSync } from 'node:child_process';
import { cpSync, mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { deadLinks } from './dead-links.mjs';
import { BASE, OUTPUT, REPOSITORY, SOURCES, WORK } from './layout.mjs';

install();
copyPages();
run('node_modules/.bin/vitepress', 'build', 'pages');

const dead = deadLinks(OUTPUT, BASE);
if (dead.length > 0) fail(dead.map(({ page, link }) => `Dead link in ${page}: ${link}`).join('\n'));
process.stdout.write('The site is in out/site. To view it, run:\n\n  npm --prefix out/site-build run preview\n');

function install() {
  mkdirSync(WORK, { recursive: true });
  for (const name of ['package.json', 'package-lock.json'])
    cpSync(join(REPOSITORY, 'deploy/site', name), join(WORK, name));
  run('npm', 'ci', '--include=dev', '--ignore-scripts', '--no-audit', '--no-fund', '--prefer-offline');
}

function copyPages() {
  const pages = join(WORK, 'pages');
  rmSync(pages, { recursive: true, force: true });
  for (const path of SOURCES) cpSync(join(REPOSITORY, path), join(pages, path), { recursive: true });
  mkdirSync(join(pages, '.vitepress'));
  const config = JSON.stringify(join(REPOSITORY, 'deploy/site/config.mjs'));
  writeFileSync(join(pages, '.vitepress/config.mjs'), `export { config as default } from ${config};\n`);
}

function run(program, ...words) {
  const { status, error } = spawnSync(program, words, { cwd: WORK, stdio: 'inherit' });
  if (status !== 0) fail(error?.message ?? `"${program} ${words[0]}" failed.`);
}

function fail(message) {
  rmSync(OUTPUT, { recursive: true, force: true });
  process.stderr.write(`${message}\n`);
  process.exit(1);
}
