/** Documents, messages and shipped files name only what exists: files, and the headings that they link to. */
import { existsSync, readdirSync, readFileSync, statSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { expect, test } from 'vitest';

const root = fileURLToPath(new URL('../../', import.meta.url));

function read(path: string): string {
  return readFileSync(join(root, path), 'utf8');
}

const documents = [
  'README.md',
  'CHANGELOG.md',
  'deploy/README.md',
  'deploy/host/README.md',
  'raft/README.md',
  ...readdirSync(join(root, 'docs'), { recursive: true, encoding: 'utf8' })
    .filter((name) => name.endsWith('.md'))
    .map((name) => `docs/${name}`),
];

const LINK = /\]\(([^)#:]*)(?:#([^)]*))?\)/g;

test.each(documents)('%s links only to existing files and headings', (document) => {
  const missing = [...read(document).matchAll(LINK)].filter(([, link = '', anchor]) => {
    const path = link === '' ? document : join(dirname(document), link);
    return !existsSync(join(root, path)) || (anchor !== undefined && !anchorsOf(path).includes(anchor));
  });
  expect(missing.map(([link]) => link)).toEqual([]);
});

/** The names by which GitHub links to the headings of a document. */
function anchorsOf(document: string): readonly string[] {
  return [...read(document).matchAll(/^#+ (.*)$/gm)].map(([, title = '']) =>
    title
      .toLowerCase()
      .replaceAll(/[^\w -]/g, '')
      .replaceAll(' ', '-'),
  );
}

/** `src/cluster/state/leases/lease.ts`, or `lease.ts` alone. */
const SOURCE = /`((?:(?:src|raft|test|deploy)\/[\w./-]*)|[\w-]+\.ts)`/g;

const names = new Set(
  ['src', 'raft', 'test', 'deploy'].flatMap((folder) =>
    readdirSync(join(root, folder), { recursive: true, encoding: 'utf8' }).map((file) => basename(file)),
  ),
);

test.each(documents)('%s refers only to existing source files', (document) => {
  const missing = [...read(document).matchAll(SOURCE)]
    .map(([, name = '']) => name)
    .filter((name) => (name.includes('/') ? !existsSync(join(root, name)) : !names.has(name)));
  expect(missing).toEqual([]);
});

test('guides and reference pages send nobody to a source file, which no release contains', () => {
  const cited = documents
    .filter((document) => /^docs\/(?!internals|architecture|CONTRIBUTING)/.test(document))
    .flatMap(
      (document) =>
        read(document)
          .match(/`[\w./-]+\.ts`/g)
          ?.map((name) => [document, name]) ?? [],
    );
  expect(cited).toEqual([]);
});

const shippedFiles = ['src', 'raft', 'deploy']
  .flatMap((folder) =>
    readdirSync(join(root, folder), { recursive: true, encoding: 'utf8' }).map((name) => join(folder, name)),
  )
  .filter((file) => statSync(join(root, file)).isFile())
  .map((file) => ({ file, text: read(file) }));

/** The constants that hold the path of a page, such as `LAN_GUIDE`. */
const pageConstants = new Map(
  shippedFiles.flatMap(({ text }) =>
    [...text.matchAll(/const (\w+) = '(docs\/[\w/-]+\.md)'/g)].map(([, name, page]) => [name, page]),
  ),
);

/** `PAGE`, `PAGE#anchor`, `"Heading" in PAGE` or `steps 3 and 6 of PAGE`. */
const CITATION =
  /(?:"([^"\\\n]+)\\?" in |steps? (\d+(?:(?:,| and| to) \d+)*) (?:of|in) )?\b(docs\/[\w/-]+\.md)(?:#([\w-]+))?/g;

const citations = shippedFiles.flatMap(({ file, text }) =>
  [
    ...text.replaceAll(/\$\{(\w+)\}/g, (whole, name) => pageConstants.get(name) ?? whole).matchAll(CITATION),
  ].map(([, heading, steps, page = '', anchor]) => ({ file, page, heading, anchor, steps })),
);

test('messages, comments and shipped files cite only existing pages, headings and anchors', () => {
  const missing = citations.filter(
    ({ page, heading, anchor }) =>
      !documents.includes(page) ||
      (heading !== undefined && !read(page).includes(`# ${heading}\n`)) ||
      (anchor !== undefined && !anchorsOf(page).includes(anchor)),
  );
  expect(missing).toEqual([]);
});

test('no source file assembles the path of a page, which would hide it from these checks', () => {
  const assembling = shippedFiles.filter(({ text }) =>
    /\bdocs\/(guides|reference|internals)\/\$\{/.test(text),
  );
  expect(assembling.map(({ file }) => file)).toEqual([]);
});

/** The text of each list item, heading or table row of a document that has this number. */
function stepsOf(document: string, number: string): readonly string[] {
  return read(document).match(new RegExp(`(?<=^(?:#+ |\\| )?${number}\\.? ).*`, 'gm')) ?? [];
}

test('the steps that messages cite by number are still the intended ones', () => {
  const cited = citations.flatMap(({ page, steps }) =>
    (steps?.match(/\d+/g) ?? []).map((number) => stepsOf(page, number)),
  );
  expect(cited).toEqual([
    [expect.stringContaining('Detach Docker from flanneld')],
    [expect.stringContaining('drop-in for Docker')],
  ]);
});

test.each(documents)('%s refers only to its own numbered steps', (document) => {
  const withoutLinks = read(document).replaceAll(/\[[^\]]*\]\([^)#][^)]*\)/g, '');
  const numbers =
    (withoutLinks.match(/\bsteps? \d+(?:(?:,| and| to) \d+)*/gi) ?? []).join().match(/\d+/g) ?? [];
  expect(numbers.filter((number) => stepsOf(document, number).length === 0)).toEqual([]);
});

test('every failure case in docs/guides/operations.md has an effect and advice', () => {
  const [, section = ''] = read('docs/guides/operations.md').split(/^## What happens when$/m);
  const [, , ...rows] = (section.split(/^#/m)[0] ?? '').split('\n').filter((line) => line.startsWith('|'));
  expect(rows.length).toBeGreaterThan(17);
  for (const row of rows) {
    const [, , seen = '', toDo = ''] = row.split('|').map((cell) => cell.trim());
    expect([row, seen !== '', toDo !== '']).toEqual([row, true, true]);
  }
});

test('docs/reference/labels.md lists every label that the source uses', () => {
  const labels = readdirSync(join(root, 'src'), { recursive: true, encoding: 'utf8' })
    // The examples of problems have misspelled labels.
    .filter((name) => name.endsWith('.ts') && !name.startsWith('api/problems/'))
    .flatMap((name) => read(join('src', name)).match(/(?<=')io\.tsflannel\.[a-z-]+(?=')/g) ?? []);
  const listed = read('docs/reference/labels.md').match(/(?<=`)io\.tsflannel\.[a-z-]+(?=`)/g);
  expect(new Set(listed)).toEqual(new Set(labels));
});

test('the index links to every page', () => {
  const linked = [...read('docs/README.md').matchAll(LINK)].map(([, link = '']) => join('docs', link));
  const unlisted = documents.filter((page) => page.startsWith('docs/') && !linked.includes(page));
  expect(unlisted).toEqual(['docs/README.md']);
});
