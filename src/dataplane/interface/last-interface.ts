/**
 * Remembers the interface that was detected for a host whose options name none. Only `init` and `join` can detect it,
 * because only they are given an address of the cluster. The host's earlier addresses come from its own lease.
 */
import { join } from 'node:path';
import type { Lease, LeaseSnapshot } from '../../cluster/state/leases/lease.ts';
import type { AgentOptions } from '../../config/agent-options.ts';
import { readFileBounded, writeFileAtomic } from '../../lib/files/atomic-file.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { LastInterface } from './interface-selection.ts';

/** The file in the data directory that holds the interface's name. */
export const INTERFACE_FILE = 'interface';
/** The kernel's limit for an interface name. */
const NAME_BYTES_MAX = 15;

type InterfaceOptions = Pick<
  AgentOptions,
  'iface' | 'ifaceRegex' | 'ifaceCanReach' | 'publicIp' | 'publicIpv6'
>;

/** Reads the interface and addresses that this host used before. `leases` come from the cache on disk. */
export async function readLastInterface(
  dataDir: string,
  options: InterfaceOptions,
  leases: Pick<LeaseSnapshot<unknown>, 'own' | 'peers'> | null,
): Promise<LastInterface> {
  const { publicIp = null, publicIpv6 = null, interfaceIp = null, behindNat } = leases?.own?.attributes ?? {};
  const bytes = namesInterface(options)
    ? undefined
    : await readFileBounded(join(dataDir, INTERFACE_FILE), NAME_BYTES_MAX);
  return {
    iface: bytes === undefined ? (options.iface[0] ?? null) : Buffer.from(bytes).toString(),
    addresses: [interfaceIp, behindNat ? null : publicIp, publicIpv6].filter((ip) => ip !== null),
    peers: peerAddresses(leases?.peers ?? []),
  };
}

/** The addresses to which this host sends the packets for these leases. */
export function peerAddresses(peers: readonly Lease[]): readonly Ip[] {
  return peers
    .flatMap(({ attributes }) => [attributes.publicIp, attributes.publicIpv6])
    .filter((ip) => ip !== null);
}

/** Stores the interface's name, unless options give it. */
export async function saveInterface(
  dataDir: string,
  options: InterfaceOptions,
  iface: string,
): Promise<void> {
  if (!namesInterface(options)) await writeFileAtomic(join(dataDir, INTERFACE_FILE), iface, { mode: 0o600 });
}

function namesInterface(options: InterfaceOptions): boolean {
  const { iface, ifaceRegex, ifaceCanReach, publicIp, publicIpv6 } = options;
  return iface.length + ifaceRegex.length > 0 || (ifaceCanReach ?? publicIp ?? publicIpv6) !== null;
}
