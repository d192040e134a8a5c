/** Batches and lists that span many datagrams. The benchmark `route-programming` measures how long they take. */
import { setImmediate } from 'node:timers/promises';
import { expect, test } from 'vitest';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { localMac } from '../../../src/lib/net/mac.ts';
import { NOTHING_DESIRED } from '../../../src/linux/desired-state.ts';
import type { Op } from '../../../src/linux/kernel.ts';
import { until } from '../../support/eventually.ts';
import { ReconciledHost } from '../../support/lab/damaged-host.ts';
import { kernelOf, loneHost } from '../../support/lab/kernel-hosts.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { NODE_ID, route, unreachable } from '../../support/samples/kernel.ts';

const routes = Array.from({ length: 10_000 }, (_, i) => route(`10.${32 + (i >> 8)}.${i & 0xff}.0/24`));

let lab: Lab;
useLab(async (made) => {
  lab = made;
});

test('10,000 routes are installed beside as many foreign ones, and a resync changes nothing', async () => {
  const foreign = routes.map(({ dst }) => `route add ${dst.replace('10.', '20.')} via 10.99.1.99 proto bgp`);
  await using host = new ReconciledHost(await loneHost(await lab.namespace('a'), foreign), NODE_ID);
  await host.apply({ ...NOTHING_DESIRED, routes: [...routes, unreachable('10.0.0.0/8')] });
  for (let resyncs = 0; resyncs < 3; resyncs++) await host.reconciler.sync();
  expect(host.reconciler.stats).toMatchObject({
    installed: routes.length,
    repaired: 0,
    foreign: [],
    problems: [],
  });
  const before = new Set((await host.kernel.read()).routes);
  expect(before.size).toBe(routes.length + 1);

  // A new first route shifts the whole dump, but no other route is decoded again.
  await host.kernel.apply([{ kind: 'route-add', route: route('10.31.0.0/24') }]);
  const decoded = (await host.kernel.read()).routes.filter((found) => !before.has(found));
  expect(decoded.map(({ dst }) => dst)).toEqual(['10.31.0.0/24']);
});

test('a rejected route gets its own error and does not block the other routes', async () => {
  await using kernel = kernelOf(await loneHost(await lab.namespace('b')));
  const ops = routes.map(
    (one, i): Op => ({ kind: 'route-add', route: i % 1000 === 7 ? { ...one, via: toIp('192.0.2.9') } : one }),
  );
  const refused = ops.filter((_, i) => i % 1000 === 7);
  expect(await kernel.apply(ops)).toEqual(
    refused.map((op) => ({ op, code: 'ENETUNREACH', text: 'Nexthop has invalid gateway' })),
  );
  expect((await kernel.read()).routes).toHaveLength(routes.length - refused.length);
});

test('the event loop runs while a long list is read', async () => {
  const commands = routes.map(({ dst }) => `route add ${dst} via 10.99.1.99 proto bgp`);
  await using kernel = kernelOf(await loneHost(await lab.namespace('d'), commands));
  const listed = kernel.foreignRoutes(toCidr('10.32.0.0/11'));
  expect(await Promise.race([listed, setImmediate('a turn')])).toBe('a turn');
  expect(await listed).toHaveLength(32 * 256);
});

test("tsflannel's own FDB entry causes no event, and another program's changes to the entry do", async () => {
  const host = await loneHost(await lab.namespace('c'), ['link add vx type vxlan id 1 dstport 8472']);
  await using kernel = kernelOf(host);
  const events: string[] = [];
  kernel.onEvent(({ kind }) => {
    if (kind === 'neighbour' || kind === 'rule') events.push(kind);
  });
  const entry = { iface: 'vx', mac: localMac(new Uint8Array(6)), dst: toIp('10.99.1.12') };
  expect(await kernel.apply([{ kind: 'fdb-set', entry }])).toEqual([]);
  await host.ip('rule add table 7');
  for (const dst of ['10.99.1.13', entry.dst])
    await host.run(['bridge', 'fdb', 'replace', entry.mac, 'dev', 'vx', 'dst', dst]);
  await until('the events have arrived', () => events.length >= 3);
  expect(events).toEqual(['rule', 'neighbour', 'neighbour']);
});
