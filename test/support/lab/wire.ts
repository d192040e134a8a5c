/**
 * Makes the links of a lab behave like wires. A plain veth passes a packet unsegmented and with an unfinished checksum, which
 * the receiver trusts. That hides every fault that only a network card would bring out.
 */
import { existsSync, readFileSync } from 'node:fs';
import { Ethtool } from '../../../src/linux/netlink/devices/ethtool.ts';
import { inNamespace } from './in-namespace.ts';
import type { Namespace } from './namespace.ts';

/**
 * Has a port of a switch or router finish checksums and segment, in place of the sender's card. Hosts keep their offloads, as
 * real hosts do. The kernel turns segmentation offload off together with checksum offload.
 */
export function makeWire(owner: Namespace, port: string): void {
  using ethtool = inNamespace(owner.netns, () => Ethtool.open());
  if (!ethtool.setChecksumOffload(port, false))
    throw new Error(`cannot turn off the checksum offload of ${port} in ${owner.name}`);
}

/** Lists the namespace's counters of wrong checksums that are not zero, such as `b: UdpInCsumErrors 3`. */
export function checksumErrors({ name, netns }: Namespace): readonly string[] {
  if (!existsSync(`/run/netns/${netns}`)) return [];
  const counters = inNamespace(netns, () => [
    ...inColumns('snmp'),
    ...inColumns('netstat'),
    ...inRows('snmp6'),
  ]);
  return counters
    .filter(({ key, count }) => key.endsWith('CsumErrors') && count > 0)
    .map(({ key, count }) => `${name}: ${key} ${count}`);
}

interface Counter {
  readonly key: string;
  readonly count: number;
}

/** Reads a file that has two lines for each protocol: the names of its counters, and their values. */
function inColumns(file: string): readonly Counter[] {
  const lines = readWords(file);
  const counters: Counter[] = [];
  for (let at = 0; at < lines.length; at += 2) {
    const [heading = '', ...names] = lines[at] ?? [];
    const [, ...values] = lines[at + 1] ?? [];
    const protocol = heading.replace(':', '');
    counters.push(...names.map((name, column) => ({ key: protocol + name, count: Number(values[column]) })));
  }
  return counters;
}

/** Reads a file that has a line for each counter. */
function inRows(file: string): readonly Counter[] {
  return readWords(file).map(([key = '', value]) => ({ key, count: Number(value) }));
}

/** The words of each line of a file in this thread's /proc/net. A kernel without IPv6 has no `snmp6`. */
function readWords(file: string): readonly (readonly string[])[] {
  const path = `/proc/thread-self/net/${file}`;
  const lines = existsSync(path) ? readFileSync(path, 'utf8').split('\n') : [];
  return lines.map((line) => line.split(/\s+/));
}
