/**
 * The fast path through VXLAN between two hosts, one with the guest's virtio card and one with its e1000 card. The checks
 * use Node's own test runner, because Vitest would take minutes to start under emulation.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { until } from '../../../support/eventually.ts';
import { containers, routed } from '../../../support/lab/cluster.ts';
import { connectPair, Echo } from '../../../support/lab/echo.ts';
import {
  deviceCounters,
  returnsToDevice,
  ServiceAgent,
  skipsDevice,
  transfer,
} from '../../../support/lab/fast-path.ts';
import type { Host } from '../../../support/lab/lab.ts';
import { checksumErrors } from '../../../support/lab/wire.ts';
import { unpackReleasedBuild } from '../../../support/releases/build.ts';
import { OLDEST_SUPPORTED } from '../../../support/releases/releases.ts';
import { assertNoKernelWarning, guestLab, hostWithCard, setOffloads } from './guest.ts';

const STREAM_BYTES = 2 << 20;

const lab = await guestLab();
const l2 = await lab.l2('unused');
const a = new ServiceAgent(await hostWithCard(lab, 'virtio_net', 'a', { l2, address: '10.99.1.11/24' }));
const b = new ServiceAgent(await hostWithCard(lab, 'e1000', 'b', { l2, address: '10.99.1.12/24' }));
const { token } = await a.init(['--backend', 'vxlan', '--iface', 'eth0', '--fast-path']);
await b.join(token, [a.host.address], ['--iface', 'eth0', '--fast-path']);
await routed([a, b]);
const box = await containers(lab, [a, b]);

/** Sends streams in both directions, until each of these hosts has wrapped most of one. */
async function stream(wrappers: readonly Host[]): Promise<void> {
  const { client, server } = await connectPair(box('a'), box('b'), box('b').address);
  const waiting = new Set(wrappers);
  await until('the streams are wrapped', async () => {
    const before = await Promise.all(wrappers.map(deviceCounters));
    await transfer(client, server, STREAM_BYTES);
    await transfer(server, client, STREAM_BYTES);
    for (const [index, host] of wrappers.entries())
      if ((await deviceCounters(host)).tx.bytes - (before[index]?.tx.bytes ?? 0) < STREAM_BYTES / 2)
        waiting.delete(host);
    return waiting.size === 0;
  });
  for (const socket of [client, server]) socket.destroy();
  assert.deepEqual([a.host, b.host, box('a'), box('b')].flatMap(checksumErrors), []);
}

const toB = (): Promise<Echo> => Echo.open(box('a'), box('b'), box('b').address);

for (const state of ['off', 'on'] as const)
  test(`both cards carry requests and streams with their offloads ${state}`, async () => {
    await setOffloads(a.host, b.host, state);
    using echo = await toB();
    for (const { host } of [a, b]) await skipsDevice(host, echo);
    await stream([a.host, b.host]);
  });

test('a host whose tunnel has its checksum offload off leaves the tunnel alone, and its peer need not', async () => {
  using echo = await toB();
  await a.host.run(['ethtool', '--offload', 'flannel.1', 'tx', 'off']);
  await returnsToDevice(a.host, echo);
  await skipsDevice(b.host, echo);
  await stream([b.host]);
  await a.host.run(['ethtool', '--offload', 'flannel.1', 'tx', 'on']);
});

test(`a peer with the fast path of ${OLDEST_SUPPORTED} gets and sends the same data`, async () => {
  b.executable = (await unpackReleasedBuild(OLDEST_SUPPORTED)).executable;
  await b.restart();
  using echo = await toB();
  await skipsDevice(a.host, echo);
  await returnsToDevice(b.host, echo);
  await stream([a.host]);
});

test('the kernel has logged no warning', () => assertNoKernelWarning(a.host));
