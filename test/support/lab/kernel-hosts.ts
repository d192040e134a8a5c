/** Hosts for the tests of the real kernel, and what these tests do to them. */
import { execFileSync } from 'node:child_process';
import { NetlinkKernel } from '../../../src/linux/netlink/routing/kernel.ts';
import { inNamespace } from './in-namespace.ts';
import type { Namespace } from './namespace.ts';

/** The commands for `ip` that give `eth0` its addresses and bring it up. */
export const ETH0_UP: readonly string[] = [
  'address add 10.99.1.11/24 dev eth0',
  'address add fd00:99:1::11/64 dev eth0 nodad',
  'link set peer0 up',
  'link set eth0 up',
];

/** Makes a namespace a dual stack host that is alone on its link, and runs further commands for `ip` there. */
export async function loneHost(host: Namespace, commands: readonly string[] = []): Promise<Namespace> {
  // Link-local addresses are switched off, because they would appear at some moment during a test.
  await host.sysctl('net.ipv6.conf.default.addr_gen_mode', 1);
  await host.configure(['link add eth0 type veth peer name peer0', ...ETH0_UP, ...commands]);
  return host;
}

export function kernelOf({ netns }: Namespace): NetlinkKernel {
  return inNamespace(netns, () => NetlinkKernel.open());
}

/** Runs commands for `ip` while the event loop stands still, so that no reconciler can act between them. */
export function configureAtOnce({ netns }: Namespace, commands: readonly string[]): void {
  execFileSync('ip', ['-netns', netns, '-batch', '-'], { input: `${commands.join('\n')}\n` });
}
