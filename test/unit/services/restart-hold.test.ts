/** Which changes of this host's containers reach the log while a container is in a crash loop. */
import { expect, test } from 'vitest';
import { EMPTY_LIST, type HostList } from '../../../src/cluster/state/containers/host-list.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { RestartHold } from '../../../src/services/announce/restart-hold.ts';
import type { Catalog } from '../../../src/services/catalog/catalog.ts';
import { host, locals, named } from '../../support/samples/services.ts';

const ADDRESS = toIp('10.5.1.3');
const WEB = named('web', '10.5.1.2');
const DOWN: HostList = { ...EMPTY_LIST, containers: [WEB] };
const UP = running('healthy');

/** A list that has the crashing container in every part. */
function running(health: 'starting' | 'healthy'): HostList {
  const container = { id: 'c'.repeat(64), name: 'loop', address: ADDRESS, health };
  return {
    ...EMPTY_LIST,
    containers: [WEB, named('loop', ADDRESS, health === 'healthy' ? {} : { healthy: false })],
    groups: [{ network: '00000000aa', labels: {}, ports: [], containers: [container] }],
    identities: [{ address: ADDRESS, name: 'loop' }],
    publications: [{ port: '80/tcp', state: health === 'healthy' ? 'ready' : 'unhealthy' }],
  } as unknown as HostList;
}

/** A host whose container has been away for a second, and has just returned. */
function afterOneRestart({ hosts = [host('b', [])], exchangesLists = true } = {}) {
  const hold = new RestartHold(() => exchangesLists);
  const settings = {};
  let nowMs = 0;
  /** Lets time pass, sets the list, and returns the list for the log. */
  function after(pauseMs: number, own: HostList, more: object = {}): HostList | null | undefined {
    nowMs += pauseMs;
    hold.take(nowMs);
    hold.update({ own, local: [], settings, hosts, ...more } as unknown as Catalog, nowMs);
    return hold.take(nowMs)?.catalog.own;
  }
  expect([after(0, UP), after(10_000, DOWN), after(1_000, UP)]).toEqual([UP, DOWN, UP]);
  return after;
}

test("further restarts leave the log alone, at each of Docker's growing pauses", () => {
  const after = afterOneRestart();
  for (const seconds of [1, 3, 7, 13, 26, 52, 61, 61, 61, 61, 61]) {
    expect(after(500, DOWN)).toBe(UP);
    expect(after(1_000 * seconds, running('starting'))).toBe(UP);
    expect(after(1_000, UP)).toBe(UP);
  }
});

test('a container that has run for five minutes leaves the log at once', () => {
  expect(afterOneRestart()(300_001, DOWN)).toBe(DOWN);
});

test.each<[string, HostList, object?]>([
  ['another container takes the address', { ...DOWN, containers: [WEB, named('db', ADDRESS)] }],
  [
    'a container without a record takes the address',
    DOWN,
    { local: locals({ name: 'db', address: ADDRESS }) },
  ],
  ['the container returns at another address', { ...DOWN, containers: [WEB, named('loop', '10.5.1.9')] }],
  ['another container stops', EMPTY_LIST],
  ['another container becomes unhealthy', { ...DOWN, containers: [{ ...WEB, healthy: false }] }],
  ['the networks change', DOWN, { settings: {} }],
])('the hold ends at once if %s', (_, list, more = {}) => {
  const after = afterOneRestart();
  expect(after(10_000, DOWN)).toBe(UP);
  expect(after(0, list, more)).toBe(list);
});

test.each([
  [7_000, 'all hosts exchange lists', {}],
  [7_000, 'a host is off', { hosts: [host('b', [], { liveness: 'lost' })], exchangesLists: false }],
  [1_500, 'a running host exchanges no lists', { exchangesLists: false }],
  [
    7_000,
    'many hosts are gone',
    { hosts: Array.from({ length: 33 }, () => host('b', [], { liveness: 'lost' })) },
  ],
])('a container that stays away leaves the log after %i ms if %s', (holdMs, _, cluster) => {
  const after = afterOneRestart(cluster);
  expect([after(10_000, DOWN), after(holdMs - 1, DOWN), after(1, DOWN)]).toEqual([UP, UP, DOWN]);
});
