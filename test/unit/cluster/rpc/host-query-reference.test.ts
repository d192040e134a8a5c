import { readFileSync } from 'node:fs';
import { expect, test } from 'vitest';
import { HOST_QUERIES } from '../../../../src/cluster/rpc/queries/registry.ts';

test('docs/internals/formats.md lists every host query with its callers', () => {
  const page = readFileSync(new URL('../../../../docs/internals/formats.md', import.meta.url), 'utf8');
  const section = page.split(/^### /m).find((text) => text.startsWith('Host queries\n')) ?? '';
  const rows = [...section.matchAll(/^\| `(.+?)` \| (member|voter)s \|/gm)];
  const listed = rows.flatMap(([, methods = '', caller]) =>
    methods.split('`, `').map((name) => [name, caller]),
  );
  const declared = Object.entries(HOST_QUERIES).map(([name, { allowed }]) => [name, allowed]);
  expect(Object.fromEntries(listed)).toEqual(Object.fromEntries(declared));
});
