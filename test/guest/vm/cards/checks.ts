/**
 * The fast path through VXLAN between two hosts, one with the guest's virtio card and one with its e1000 card. The checks
 * use Node's own test runner, because Vitest would take minutes to start under emulation.
 */
import assert from 'node:assert/strict';
import { readdirSync, readlinkSync } from 'node:fs';
import { after, test } from 'node:test';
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
import { type Host, Lab } from '../../../support/lab/lab.ts';
import { checksumErrors } from '../../../support/lab/wire.ts';
import { unpackReleasedBuild } from '../../../support/releases/build.ts';
import { OLDEST_SUPPORTED } from '../../../support/releases/releases.ts';

const STREAM_BYTES = 2 << 20;

const lab = await Lab.createPlain();
// The machine's files are gone once it is off, so a failure prints the agents' logs.
process.prependListener('exit', (code) => {
  if (code !== 0) process.stdout.write(`${lab.report()}\n`);
});
after(() => lab[Symbol.asyncDispose]());

const l2 = await lab.l2('unused');
const a = new ServiceAgent(await hostWithCard('a', 'virtio_net', '10.99.1.11/24'));
const b = new ServiceAgent(await hostWithCard('b', 'e1000', '10.99.1.12/24'));
const { token } = await a.init(['--backend', 'vxlan', '--iface', 'eth0', '--fast-path']);
await b.join(token, [a.host.address], ['--iface', 'eth0', '--fast-path']);
await routed([a, b]);
const box = await containers(lab, [a, b]);

/** A host whose eth0 is the card with this driver. */
async function hostWithCard(name: string, driver: string, address: string): Promise<Host> {
  const host = await lab.host(name, { l2, address });
  const card = readdirSync('/sys/class/net').find(
    (device) =>
      device.startsWith('eth') && readlinkSync(`/sys/class/net/${device}/device/driver`).endsWith(driver),
  );
  await host.ip('link delete eth0');
  await host.run([
    'nsenter',
    `--net=/proc/${process.pid}/ns/net`,
    'ip',
    'link',
    'set',
    `${card}`,
    'netns',
    host.netns,
    'name',
    'eth0',
  ]);
  await host.configure([`address add ${address} dev eth0`, 'link set eth0 up']);
  await until('the card has a link', async () => (await host.ip('link show eth0')).includes('LOWER_UP'));
  return host;
}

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

for (const state of ['off', 'on'])
  test(`both cards carry requests and streams with their offloads ${state}`, async () => {
    const features = ['tx', 'sg', 'tso', 'gso', 'gro'].flatMap((feature) => [feature, state]);
    for (const { host } of [a, b]) await host.run(['ethtool', '--offload', 'eth0', ...features]);
    await b.host.run(['ethtool', '--offload', 'eth0', 'rx', state]);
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

test('the kernel has logged no warning', async () => {
  assert.doesNotMatch(await a.host.run(['dmesg']), /WARNING:|BUG:|hw csum failure/);
});
