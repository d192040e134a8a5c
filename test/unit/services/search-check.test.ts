/** Which search domains keep containers on docker0 from short names, against a simulated upstream resolver. */
import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { toIp } from '../../../src/lib/net/ip.ts';
import { parseResolverSettings } from '../../../src/runtime/containers/resolver-settings.ts';
import { type Answer, readQuestion, writeAnswer } from '../../../src/services/dns/resolve/message.ts';
import { SearchCheck, searchOf } from '../../../src/services/dns/upstream/search-check.ts';
import type { Resolver } from '../../../src/services/dns/upstream/upstream.ts';

const WORKING = toIp('192.0.2.1');
const SILENT = toIp('192.0.2.2');
const CLOSED = toIp('192.0.2.3');
/** The host's rules for OUTPUT drop the agent's queries to it. */
const DROPPED = toIp('192.0.2.4');
const ZONES: Readonly<Record<string, Answer>> = {
  empty: { kind: 'addresses', addresses: [] },
  wildcard: { kind: 'addresses', addresses: [WORKING] },
  broken: { kind: 'failure' },
};

let check: SearchCheck;
let queries: number;
let losses: number;

async function ask({ to }: Resolver, query: Buffer): Promise<Buffer | null> {
  queries += 1;
  if (to === SILENT || losses-- > 0) return await new Promise(() => {});
  const question = readQuestion(query);
  if (to !== WORKING || question === null) return null;
  return writeAnswer(query, question, ZONES[question.name.split('.')[1] ?? ''] ?? { kind: 'no such name' });
}

async function settled<T>(work: Promise<T>): Promise<T> {
  await vi.advanceTimersByTimeAsync(6_000);
  return await work;
}

beforeEach(() => {
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'performance'] });
  [check, queries, losses] = [new SearchCheck({ ask, obstacles: [[DROPPED, 'dropped']] }), 0, 0];
});
afterEach(() => void vi.useRealTimers());

test.for([
  [['lan'], [WORKING], null],
  [['lan', 'empty'], [WORKING], { domain: 'empty', cause: 'empty' }],
  [['wildcard', 'empty'], [WORKING], null],
  [['broken'], [WORKING], { domain: 'broken', cause: 'failing' }],
  [['lan'], [SILENT], { domain: 'lan', cause: 'failing' }],
  [['lan'], [CLOSED], { domain: 'lan', cause: 'unreachable' }],
  [['lan'], [CLOSED, SILENT, WORKING], null],
  [['lan'], [DROPPED], null],
  [['lan'], [toIp('127.0.0.1')], null],
  [['tsflannel.internal'], [SILENT], null],
  [[], [SILENT], null],
] as const)('the search domains %j at %j have the fault %j', async ([domains, resolvers, fault]) => {
  expect(await settled(check.faultOf({ domains, resolvers }, 'db'))).toEqual(fault);
});

test('a resolver that denies the name after four seconds is no fault', async () => {
  const slow = async (resolver: Resolver, query: Buffer): Promise<Buffer | null> => {
    await new Promise((resolve) => setTimeout(resolve, 4_000));
    return await ask(resolver, query);
  };
  const search = { domains: ['lan'], resolvers: [WORKING] };
  expect(await settled(new SearchCheck({ ask: slow, obstacles: [] }).faultOf(search, 'db'))).toBe(null);
});

test('a job with settings of its own does not make the agent repeat its queries', async () => {
  const searches = [...'abcde'].map((domain) => ({ domains: [domain], resolvers: [WORKING] }));
  for (const start of [0, 1, 0, 1]) await settled(check.update(searches.slice(start)));
  expect(queries).toBe(5);
});

test('one lost packet is no fault', async () => {
  losses = 1;
  expect(await settled(check.faultOf({ domains: ['lan'], resolvers: [WORKING] }, 'db'))).toBe(null);
});

test('a failed resolver is queried again after 30 seconds, and a working one is not', async () => {
  const search = { domains: ['lan'], resolvers: [WORKING] };
  const update = async (): Promise<readonly number[]> => {
    await settled(check.update([search, { ...search }]));
    return [check.faults.length, queries];
  };
  losses = 2;
  expect([await update(), await update()]).toEqual([
    [1, 2],
    [1, 2],
  ]);
  for (const _ of [1, 2]) {
    await vi.advanceTimersByTimeAsync(30_000);
    expect(await update()).toEqual([0, 3]);
  }
});

test.for([
  [{}, ['lan'], [WORKING]],
  [{ dnsSearch: ['.'] }, [], [WORKING]],
  [{ dnsOptions: ['ndots:0'] }, [], [WORKING]],
  [{ dnsSearch: ['Corp.example.'], dnsServers: [SILENT] }, ['corp.example'], [SILENT]],
] as const)("a container's settings %j replace the host's", ([own, domains, resolvers]) => {
  const container = { dnsServers: [], dnsSearch: [], dnsOptions: [], ...own };
  const settings = parseResolverSettings('search lan', '');
  expect(searchOf(container as never, settings, [WORKING])).toEqual({ domains, resolvers });
});
