/** The check of links that ends `npm run site`. The build itself needs other packages, and runs in site.yml. */
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { repository } from '../support/repository.ts';
import { temporaryDirectory } from '../support/temporary-directory.ts';

const { deadLinks } = await import(join(repository, 'deploy/site/dead-links.mjs'));

test('the site reports links to missing pages and headings, and links outside its base path', () => {
  const working = ['/base/', '/base/docs/page.html', '#own', '../index.html#top', 'https://example.org/none'];
  const dead = [
    'none.html',
    '#top',
    '../index.html#own',
    '../../index.html',
    '/docs/page.html',
    '../src/a.ts',
  ];
  const links = [...working, ...dead].map((link) => `<a class="link" href="${link}">text</a>`);

  const site = temporaryDirectory();
  mkdirSync(join(site, 'docs'));
  writeFileSync(join(site, 'index.html'), '<h1 id="top">Top</h1>');
  writeFileSync(join(site, 'docs/page.html'), `<h1 id="own">Own</h1>${links.join('')}`);

  expect(deadLinks(site, '/base/')).toEqual(dead.map((link) => ({ page: 'docs/page.html', link })));
});
