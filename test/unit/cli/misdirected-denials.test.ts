/** Which denials `connections --suggest` leaves out. */
import { expect, test } from 'vitest';
import type { Container, Denial } from '../../../src/api/applications.ts';
import { withoutMisdirected } from '../../../src/cli/misdirected-denials.ts';

const context = Object({ ask: async () => ({ hosts: [] }) });
const denial: Denial = Object({
  network: 'web',
  client: 'blog/app',
  server: 'wiki/db',
  missingEntry: 'blog/app:80',
});

function db(project: string, state: Container['state'], network: string): Container {
  return Object({
    name: `${project}-db-1`,
    project,
    service: 'db',
    state,
    networks: [{ name: network, kind: 'named' }],
  });
}

test.for([
  ['has stopped', db('blog', 'stopped', 'web')],
  ['is on another network', db('blog', 'running', 'data')],
] as const)("another project's database is not opened while the client's own %s", async ([, own]) => {
  expect(await withoutMisdirected(context, [denial], [own])).toEqual({
    intended: [],
    warnings: [expect.stringContaining('blog/app may mean blog-db-1')],
  });
});

test.for([
  ['runs beside it', db('blog', 'running', 'web')],
  ['does not exist', db('shop', 'stopped', 'web')],
] as const)("the entry is suggested if the client's own database %s", async ([, other]) => {
  expect(await withoutMisdirected(context, [denial], [other])).toEqual({ intended: [denial], warnings: [] });
});
