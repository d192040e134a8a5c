// Reads the manual's table of contents, docs/README.md, for the sidebar and the search.
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { pageOf, REPOSITORY } from './layout.mjs';

/** `- [Title](path): what it is for` */
const ENTRY = /^- \[(.+?)\]\((.+?)\)(.*)/gm;

const [, ...sections] = readFileSync(join(REPOSITORY, 'docs/README.md'), 'utf8').split(/^## /m);

/** One group for each `## ` heading. */
export const groups = sections.map((section) => ({
  title: section.split('\n')[0],
  pages: [...section.matchAll(ENTRY)].map(([, title, path, purpose]) => ({
    title: title.replaceAll('`', ''),
    path: join('/docs', pageOf(path)),
    purpose,
  })),
}));
