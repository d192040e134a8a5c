/** Which lookups of names outside the cluster count as failed, and what the agent sends to find that out. */
import { setImmediate } from 'node:timers/promises';
import { expect, test } from 'vitest';
import { toIp } from '../../../src/lib/net/ip.ts';
import { readQuestion, writeAnswer } from '../../../src/services/dns/resolve/message.ts';
import { UnknownNames } from '../../../src/services/dns/unknown-names.ts';
import { locals } from '../../support/samples/services.ts';

const RESOLVER = { to: toIp('192.0.2.53'), interfaceIndex: 0 };
const ZONE = ['printer', 'nas.lan', 'wiki.corp'];

/** The failed names and the agent's queries, after a container's lookups and two polls. */
async function after(
  lookups: readonly string[],
  dnsSearch: readonly string[] = [],
  resolvers = [RESOLVER.to],
) {
  const queries: string[] = [];
  const names = new UnknownNames({
    async ask(_resolver, query) {
      const question = readQuestion(query);
      if (question === null || question.name === 'slow') return null;
      queries.push(question.name);
      const isKnown = ZONE.includes(question.name);
      return writeAnswer(
        query,
        question,
        isKnown ? { kind: 'addresses', addresses: [RESOLVER.to] } : { kind: 'no such name' },
      );
    },
  });
  for (const client of locals({ name: 'web', details: { dnsSearch } }))
    for (const name of lookups) names.note(client, name, RESOLVER);
  expect(queries).toEqual([]);
  names.poll(resolvers, ['lan']);
  await setImmediate();
  return { failed: names.poll(resolvers, ['lan']).map(({ name }) => name), queries };
}

test('a repeated name is checked once, and a single lookup not at all', async () => {
  expect(await after(['bakend', 'wpad', 'bakend'])).toEqual({
    failed: ['bakend'],
    queries: ['bakend', 'bakend.lan'],
  });
});

test.for(['printer', 'nas', 'slow'])(
  '%s is not listed, because the resolver does not deny it',
  async (name) => {
    expect((await after([name, name])).failed).toEqual([]);
  },
);

test("a container's own search domains replace those of the host", async () => {
  expect((await after(['wiki', 'wiki', 'nas', 'nas'], ['corp.'])).failed).toEqual(['nas']);
});

test('no query is repeated to a resolver that nobody has configured', async () => {
  expect(await after(['secret', 'secret'], [], [])).toEqual({ failed: [], queries: [] });
});
