/**
 * Takes this host over from flannel: finds flannel's devices and its WireGuard key, and refuses while flanneld runs
 * or if the encryption would end. src/dataplane/kernel/flannel.ts recognises flannel's devices and routes; this file
 * combines that with the configuration and the leases.
 */

import { join } from 'node:path';
import { publicKeyOf, readKeyFile } from '../../cluster/certificates/wireguard-keys.ts';
import { awaitedAddress, type FormerHost } from '../../cluster/state/leases/flannel-host.ts';
import { type Lease, subnetsOf } from '../../cluster/state/leases/lease.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { isFlannelDevice } from '../../dataplane/kernel/flannel.ts';
import { hasVxlan, vxlanDeviceName } from '../../dataplane/tunnels/vxlan.ts';
import { EXIT, messageOf, TsflannelError } from '../../lib/errors.ts';
import { type Cidr, cidrCovers } from '../../lib/net/cidr.ts';
import { FAMILIES, type Family } from '../../lib/net/ip.ts';
import type { Link } from '../../lib/net/link.ts';
import type { HostFiles } from '../../linux/foreign-files.ts';
import { runningFlanneld, runningK3s } from '../../linux/proc/flanneld.ts';
import type { System } from '../../linux/system.ts';

/** The `reqid` of the IPsec policies of flannel's backend `ipsec`. */
const FLANNEL_IPSEC_REQUEST_ID = 11;

/** Where flanneld keeps its WireGuard key. The file outlasts flanneld and its device, but not a reboot. */
export function flannelKeyPath({ environment, root }: Pick<System, 'environment' | 'root'>): string {
  return environment['WIREGUARD_KEY_FILE'] || join(root, '/run/flannel/wgkey');
}

/** flannel's devices on this host, by family. */
export function flannelDevices(
  { Backend: backend }: NetworkConfig,
  links: readonly Link[],
): ReadonlyMap<Family, Link> {
  const found = new Map<Family, Link>();
  if (!hasVxlan(backend)) return found;
  const { VNI: vni, Port: port } = backend;
  for (const family of FAMILIES) {
    const name = vxlanDeviceName(vni, family);
    const device = links.find((link) => isFlannelDevice(link, { name, vni, port }));
    if (device !== undefined) found.set(family, device);
  }
  return found;
}

/** The subnets that this host takes over with their pods. None while k3s runs, which may have its own flannel. */
export async function flannelSubnets(
  leases: readonly Lease[],
  { publicIp, publicIpv6, subnets }: FormerHost,
  files: HostFiles,
): Promise<readonly Cidr[]> {
  if ((await runningK3s(files)) !== null) return [];
  const addresses = [publicIp, publicIpv6].filter((ip) => ip !== null);
  const imported = leases.filter((lease) => addresses.some((ip) => ip === awaitedAddress(lease)));
  return [...subnets, ...imported.flatMap(subnetsOf)];
}

/** Throws TsflannelError (exit 7) if flanneld still runs on this host. */
export async function requireNoFlanneld(files: HostFiles): Promise<void> {
  const pid = await runningFlanneld(files);
  if (pid === null) return;
  throw TsflannelError.of(
    'flanneld-runs',
    EXIT.conflict,
    `flanneld is running on this host (process ${pid}) and would undo the takeover.`,
    'Stop it permanently, for example with "systemctl disable --now flanneld". Containers stay connected, ' +
      'unless "systemctl cat docker" shows "Requires=flanneld.service": remove that line first.',
  );
}

/**
 * Throws TsflannelError (exit 7) if flannel encrypted traffic on this host, and `config` does not encrypt all traffic.
 * The evidence is flannel's key file or its IPsec policies. Skipped with `AllowUnencrypted`, if this host has a lease
 * already, or if the cluster has leases imported from flannel.
 */
export async function requireKeptEncryption(
  system: System,
  config: NetworkConfig,
  nodeId: NodeId,
  leases: readonly Lease[],
): Promise<void> {
  if (config.Encryption === 'wireguard' || config.AllowUnencrypted) return;
  if (leases.some((lease) => lease.nodeId === nodeId || awaitedAddress(lease) !== null)) return;
  const path = flannelKeyPath(system);
  if ((await readKeyFile(path)) !== null)
    throw encryptionWouldEnd(
      `WireGuard on this host, as its key in ${path} shows`,
      ', or move that file away.',
    );
  if (await hasFlannelIpsec(system, config))
    throw encryptionWouldEnd(
      'IPsec on this host, as "ip xfrm policy" shows',
      ". In both cases reboot this host once it is a member, because flannel's IPsec policies would block the traffic.",
    );
}

/** Whether the kernel has flannel's IPsec policies. They outlast flanneld, and end with a reboot. */
async function hasFlannelIpsec(system: System, { Network: network }: NetworkConfig): Promise<boolean> {
  if (network === undefined) return false;
  const policies = await system.readIpsecPolicies().catch((error: unknown) => {
    throw encryptionUnknown(error);
  });
  // Check both ends of a policy: a VPN may have the same `reqid`, but only one of its ends is in the network.
  return policies.some(
    ({ src, dst, requestId }) =>
      requestId === FLANNEL_IPSEC_REQUEST_ID && cidrCovers(network, src) && cidrCovers(network, dst),
  );
}

function encryptionUnknown(cause: unknown): TsflannelError {
  return TsflannelError.of(
    'encryption-would-end',
    EXIT.conflict,
    `Cannot read this host's IPsec policies to see whether flannel has encrypted its traffic: ${messageOf(cause)}.`,
    'If flannel has not, set AllowUnencrypted to true in the network configuration. Otherwise use the encryption "wireguard".',
  );
}

function encryptionWouldEnd(evidence: string, endOfFix: string): TsflannelError {
  return TsflannelError.of(
    'encryption-would-end',
    EXIT.conflict,
    `flannel has used ${evidence}, but this network does not encrypt all traffic.`,
    'Add "--encryption wireguard" to init, or before a join run "tsflannel config set Encryption=wireguard" on a voter. ' +
      `To accept unencrypted traffic instead, set AllowUnencrypted to true in the network configuration${endOfFix}`,
  );
}

/**
 * The WireGuard private key that flannel used on this host, which the hosts still running flannel expect. Null if no
 * such host is left, or flannel had no key for this address. Throws TsflannelError (exit 7) if the key is needed but
 * missing.
 */
export async function flannelKey(
  leases: readonly Lease[],
  { publicIp, publicIpv6 }: Pick<FormerHost, 'publicIp' | 'publicIpv6'>,
  path: string,
): Promise<string | null> {
  const awaited = leases.filter((lease) => awaitedAddress(lease) !== null);
  const own = awaited.find((lease) => [publicIp, publicIpv6].includes(awaitedAddress(lease)));
  const known = own?.attributes.wireguard?.publicKey;
  if (known === undefined || awaited.length === 1) return null;
  const key = await readKeyFile(path);
  if (key !== null && publicKeyOf(key) === known) return key;
  throw TsflannelError.of(
    'flannel-key-missing',
    EXIT.conflict,
    `The flannel hosts expect the WireGuard key ${known} for this host, but ` +
      `${path} does not contain the matching private key.`,
    "Set WIREGUARD_KEY_FILE to flanneld's key file. If the key is lost, migrate this host last.",
  );
}
