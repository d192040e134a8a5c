/** What the checks share inside the guest, which has a virtio and an e1000 card. */
import assert from 'node:assert/strict';
import { readdirSync, readlinkSync } from 'node:fs';
import { basename } from 'node:path';
import { after } from 'node:test';
import { until } from '../../../support/eventually.ts';
import { type Host, type HostOptions, Lab } from '../../../support/lab/lab.ts';

/** The cards' interfaces by driver, read before any has moved to a host. */
const CARDS: ReadonlyMap<string, string> = new Map(
  readdirSync('/sys/class/net')
    .filter((name) => name.startsWith('eth'))
    .map((name) => [basename(readlinkSync(`/sys/class/net/${name}/device/driver`)), name]),
);

/** A lab that lasts until the checks end. */
export async function guestLab(): Promise<Lab> {
  const lab = await Lab.createPlain();
  // The machine's files are gone once it is off, so a failure prints the agents' logs.
  process.prependListener('exit', (code) => {
    if (code !== 0) process.stdout.write(`${lab.report()}\n`);
  });
  after(() => lab[Symbol.asyncDispose]());
  return lab;
}

/** A host whose eth0 is the card with this driver. */
export async function hostWithCard(
  lab: Lab,
  driver: 'virtio_net' | 'e1000',
  name: string,
  options: HostOptions,
): Promise<Host> {
  const host = await lab.host(name, options);
  await host.ip('link delete eth0');
  const move = `link set ${CARDS.get(driver)} netns ${host.netns} name eth0`;
  await host.run(['nsenter', `--net=/proc/${process.pid}/ns/net`, 'ip', ...move.split(' ')]);
  await host.configure([`address add ${options.address} dev eth0`, 'link set eth0 up']);
  await until('the card has a link', async () => (await host.ip('link show eth0')).includes('LOWER_UP'));
  return host;
}

/** Turns the offloads of both cards on or off. That of received checksums is fixed on virtio. */
export async function setOffloads(virtio: Host, e1000: Host, state: 'on' | 'off'): Promise<void> {
  const features = ['tx', 'sg', 'tso', 'gso', 'gro'].flatMap((feature) => [feature, state]);
  for (const host of [virtio, e1000]) await host.run(['ethtool', '--offload', 'eth0', ...features]);
  await e1000.run(['ethtool', '--offload', 'eth0', 'rx', state]);
}

export async function assertNoKernelWarning(host: Host): Promise<void> {
  assert.doesNotMatch(await host.run(['dmesg']), /WARNING:|BUG:|hw csum failure/);
}
