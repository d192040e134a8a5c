/** What a node inherits from kube-flannel at the start: devices and the WireGuard key. The data plane replaces routes and rules. */

import { randomBytes } from 'node:crypto';
import { publicKeyOf, readKeyFile } from '../../cluster/certificates/wireguard-keys.ts';
import { subnetsOf } from '../../cluster/state/leases/lease.ts';
import type { NodeLeases } from '../../cluster/state/leases/node-record.ts';
import { vtepMac } from '../../cluster/state/leases/vtep-mac.ts';
import { type NetworkConfig, networksOf } from '../../config/network-config.ts';
import { isFlannelRoute, NO_FLANNEL } from '../../dataplane/kernel/flannel.ts';
import { isVxlanDeviceName } from '../../dataplane/tunnels/vxlan.ts';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import { writeFileAtomic } from '../../lib/files/atomic-file.ts';
import { FAMILIES, type Family } from '../../lib/net/ip.ts';
import type { Link } from '../../lib/net/link.ts';
import { WIREGUARD_KEY_BYTES } from '../../lib/net/wireguard-key.ts';
import { WIREGUARD_DEVICE } from '../../linux/desired-state.ts';
import { HostFiles } from '../../linux/foreign-files.ts';
import { isAdoptable, isAdoptableWireguard } from '../../linux/ownership.ts';
import type { System } from '../../linux/system.ts';
import { flannelDevices, flannelKeyPath, requireNoFlanneld } from '../membership/flannel-takeover.ts';
import type { NetworkResources } from '../network/resources.ts';
import { nodeIdOfName } from './annotations.ts';

export interface KeyPair {
  readonly publicKey: string;
  readonly privateKey: string;
}

/**
 * The VXLAN devices to take over. Throws TsflannelError (exit 7) if flanneld runs (not detectable from inside a pod),
 * or if flannel has a device here and `--adopt-flannel` is off.
 */
export async function findFlannelDevices(
  { system, kernel, options }: NetworkResources,
  config: NetworkConfig,
): Promise<ReadonlyMap<Family, Link>> {
  await requireNoFlanneld(new HostFiles(system.root));
  const { links, wireguard } = await kernel.read();
  if (options.adoptFlannel) return flannelDevices(config, links);
  const ownMacs = FAMILIES.map((family) => vtepMac(nodeIdOfName(options.name), family));
  const foreign = links.find((link) =>
    link.name === WIREGUARD_DEVICE
      ? !isAdoptableWireguard(link, wireguard)
      : isVxlanDeviceName(link.name) && !ownMacs.some((mac) => isAdoptable(link, mac)),
  );
  if (foreign !== undefined) throw flannelFound(`This node has flannel's device ${foreign.name}`);
  return new Map();
}

/**
 * Whether flanneld has run since the leases were cached. The agent replaces flannel's routes to its peers, so a
 * flannel route to a cached peer must have been added since.
 */
export async function hasFlanneldReturned(
  kernel: NetworkResources['kernel'],
  { config, peers }: NodeLeases,
): Promise<boolean> {
  const subnets = new Set(peers.flatMap(({ lease }) => subnetsOf(lease)));
  for (const network of networksOf(config)) {
    const routes = await kernel.foreignRoutes(network);
    if (routes.some((route) => subnets.has(route.dst) && isFlannelRoute(route, NO_FLANNEL, true)))
      return true;
  }
  return false;
}

export function flannelFound(evidence: string): TsflannelError {
  return TsflannelError.of(
    'flannel-on-node',
    EXIT.conflict,
    `${evidence}, and two daemons must not manage one node's network. Nothing was changed.`,
    'To replace flannel, delete this DaemonSet and follow docs/guides/kube-flannel.md. If flannel no longer runs, set TSFLANNEL_ADOPT_FLANNEL=true in this DaemonSet.',
  );
}

/**
 * Reads the WireGuard key from flannel's file, or creates it there. The node thus keeps its key in a takeover and when
 * it returns to flannel.
 */
export async function loadKeyPair(system: System): Promise<KeyPair> {
  const path = flannelKeyPath(system);
  let privateKey = await readKeyFile(path);
  if (privateKey === null) {
    privateKey = randomBytes(WIREGUARD_KEY_BYTES).toString('base64');
    await writeFileAtomic(path, privateKey, { mode: 0o400, parentMode: 0o755 });
  }
  return { privateKey, publicKey: publicKeyOf(privateKey) };
}
