/** What the recorded attempts on a network with a policy come to. */

import { describe, expect, test } from 'vitest';
import { DENIALS_MAX } from '../../../../src/config/limits.ts';
import { AttemptLog, type RecordedAttempt } from '../../../../src/services/policy/attempt-log.ts';
import { DENIAL_RULES, departures, describeDenials } from '../../../../src/services/policy/denials.ts';
import { stillUnconfirmed, unconfirmedDenial } from '../../../../src/services/policy/denials-unconfirmed.ts';
import { type PolicyNetwork, policyNetworks } from '../../../../src/services/policy/policy-networks.ts';
import { attempt, attribute, catalogWith, member, remote, stillDenied, withUnconfirmed } from './samples.ts';

const DB = '10.6.1.2';
const DUMP = '10.6.1.3';
const UNKNOWN = '10.6.1.9';
const LATER_MS = 10_000;

const networksWith = (...words: Parameters<typeof catalogWith>) => policyNetworks(catalogWith(...words));
const networks = networksWith([member('shop/db', 2, 'api'), member('ops/dump', 3)]);

function shown(attempts: readonly RecordedAttempt[], nowMs: number, on: readonly PolicyNetwork[] = networks) {
  return describeDenials(stillDenied(attribute(attempts, on), on, nowMs), on, nowMs);
}

test('attempts between two services add up, and name the entry that would permit them', () => {
  const attempts = [{ ...attempt(DUMP, DB, 5432), packets: 2 }, attempt(DUMP, DB, 5432, 2_500)];
  expect(shown(attempts, LATER_MS)).toEqual([
    {
      ...{ network: 'shop', enforced: true, client: 'ops/dump', server: 'shop/db', from: DUMP, to: DB },
      ...{ protocol: 'tcp', port: 5432, packets: 3, ageSeconds: 7 },
      entries: ['api'],
      missingEntry: 'ops/dump:5432',
    },
  ]);
});

test('denials are listed by port, the latest first, and an audit does not call them enforced', () => {
  const audited = networksWith([member('shop/db', 2), member('ops/dump', 3)], {
    options: { policy: 'audit' },
  });
  expect(shown([attempt(DUMP, DB, 80, 1), attempt(DUMP, DB, 81, 2)], LATER_MS, audited)).toMatchObject([
    { port: 81, enforced: false },
    { port: 80, enforced: false },
  ]);
});

test.each([
  [
    'a broadcast',
    DUMP,
    '10.6.255.255',
    LATER_MS,
    { server: '10.6.255.255', entries: [], missingEntry: null },
  ],
  ['a multicast', DUMP, '224.0.0.251', LATER_MS, { server: '224.0.0.251' }],
  ['an old attempt by an unknown client', UNKNOWN, DB, LATER_MS, { client: UNKNOWN, missingEntry: null }],
  ['a new attempt by an unknown client', UNKNOWN, DB, 0, null],
  ['a new attempt at a free address', DUMP, UNKNOWN, 0, null],
  ['an attempt from another network', '10.7.1.2', DB, LATER_MS, null],
])('%s is shown as %5$j', (_, from, to, nowMs, denial) => {
  expect(shown([attempt(from, to, 80)], nowMs)).toMatchObject(denial === null ? [] : [denial]);
});

test('an attempt at a free address is kept only while its server may still appear', () => {
  const records = attribute([attempt(DUMP, UNKNOWN, 80)], networks);
  expect([4_999, 5_000].map((nowMs) => stillDenied(records, networks, nowMs).length)).toEqual([1, 0]);
});

test('a denial stays while one replica of the server denies it, and after the last has gone', () => {
  const records = attribute([attempt(DUMP, DB, 80)], networks);
  const replicas = networksWith([member('shop/db', 4, 'ops/dump')], {
    remotes: [remote('shop/db', 2, 'web')],
  });
  expect(stillDenied(records, replicas, LATER_MS)).toMatchObject([{ server: { allowFrom: ['web'] } }]);
  expect(stillDenied(records, networksWith([]), LATER_MS)).toEqual(records);
  expect(stillDenied(records, [], LATER_MS)).toEqual([]);
});

test('the list counts as full at the limit for one client, and at the limit for all', () => {
  const scan = (from: string, ports: number) =>
    Array.from({ length: ports }, (_, at) => attempt(from, DB, at + 1));
  const crowd = Array.from({ length: DENIALS_MAX / 64 + 1 }, (_, at) => scan(`10.6.3.${at}`, 64)).flat();
  const log = new AttemptLog(DENIAL_RULES);
  log.add([], { networks, departed: [] }, 0);
  const reports = [scan(DUMP, 127), scan(DUMP, 200), crowd].map((attempts) => log.report(attempts, 0));
  expect(reports.map(({ records }) => records.length)).toEqual([127, 128, DENIALS_MAX]);
  expect(reports.map(({ isComplete }) => isComplete)).toEqual([true, false, false]);
});

describe('after an address has changed hands', () => {
  const GONE_MS = 1_000_000;
  const api = member('shop/api', 3);
  const before = networksWith([member('shop/db', 2), api, member('ops/dump', 4)]);
  const after = networksWith([member('blog/db', 2), api, member('ops/dump', 4)]);
  const departed = departures([], before, after, GONE_MS);

  test.each([
    ['long before', '10.6.1.3', -5_000, 1],
    ['just before', '10.6.1.3', -4_999, 0],
    ['soon after', '10.6.1.3', 119_999, 0],
    ['long after', '10.6.1.3', 120_000, 1],
    ['by a client that the last owner denied too', '10.6.1.4', 0, 1],
    ['by an unknown client', UNKNOWN, 0, 1],
  ])('an attempt %s (from %s, at %i ms) leaves %i records', (_, from, offsetMs, count) => {
    const records = attribute([attempt(from, DB, 80, GONE_MS + offsetMs)], after);
    expect(stillDenied(records, after, GONE_MS, departed)).toHaveLength(count);
  });

  test('an attempt that was meant for the last owner names it, and suggests no entry', () => {
    const records = attribute([attempt('10.6.1.3', DB, 80, GONE_MS)], after);
    expect(describeDenials(records, after, GONE_MS, departed)).toMatchObject([
      { server: 'blog/db', formerServer: 'shop/db', missingEntry: null },
    ]);
  });

  test('a new container of the same service is what the client meant', () => {
    const stricter = networksWith([{ ...member('shop/db', 2, 'none'), name: 'successor' }, api]);
    const records = attribute([attempt('10.6.1.3', DB, 80, GONE_MS)], stricter);
    expect(stillDenied(records, stricter, GONE_MS, departures([], before, stricter, GONE_MS))).toEqual(
      records,
    );
  });

  test('owners on other hosts count too, and are forgotten after two minutes', () => {
    const both = networksWith([], { remotes: [remote('shop/db', 2), remote('shop/api', 3)] });
    const one = networksWith([], { remotes: [remote('shop/api', 3)] });
    const known = departures([], both, one, 0);
    expect(known).toMatchObject([{ server: { name: 'shop-db-2' } }]);
    expect([119_999, 120_000].map((nowMs) => departures(known, one, one, nowMs).length)).toEqual([1, 0]);
  });
});

describe('while another host has not confirmed an address', () => {
  const catalog = catalogWith([member('shop/db', 2), member('shop/api', 3)], {
    remotes: [remote('shop/api', 2)],
  });
  const closed = policyNetworks(withUnconfirmed(catalog, [DB]));

  test("a dropped attempt names that host, and not the remote container's outdated identity", () => {
    expect(unconfirmedDenial(attempt('10.6.2.2', DB, 80, 500), closed, 3_000)).toEqual({
      ...{ network: 'shop', enforced: true, client: '10.6.2.2', server: 'shop/db', from: '10.6.2.2', to: DB },
      ...{ protocol: 'tcp', port: 80, packets: 1, ageSeconds: 2, entries: [], missingEntry: null },
      unconfirmedBy: catalog.hosts.find(({ isOwn }) => !isOwn)?.memberName,
    });
  });

  test('its latest attempt outlasts a write of the rules, until the address is confirmed', () => {
    const [latest, earlier] = [attempt('10.6.2.2', DB, 80, 900), attempt('10.6.2.2', DB, 80, 500)];
    const attempts = [latest, earlier, attempt('10.6.2.2', '10.6.1.3', 80)];
    expect(stillUnconfirmed(attempts, closed, closed)).toEqual([latest]);
    expect(stillUnconfirmed(attempts, closed, policyNetworks(catalog))).toEqual([]);
  });

  test('attempts at other addresses, and at port 0, are not blamed on it', () => {
    const others = [attempt('10.6.2.2', '10.6.1.3', 80), attempt('10.6.2.2', DB, 0)];
    expect(others.map((each) => unconfirmedDenial(each, closed, 0))).toEqual([null, null]);
  });
});
