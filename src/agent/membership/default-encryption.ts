/** Decides whether a new cluster is encrypted, and describes this host for the leader's check of a join. */
import type { WireguardObstacle } from '../../api/problems/kernel.ts';
import { LINK_PREFIXES_MAX, type Uplink } from '../../cluster/rpc/rpc.ts';
import { inFamiliesOf } from '../../config/clear-text.ts';
import { WIREGUARD_PORT } from '../../config/limits.ts';
import { type NetworkConfig, networkConfigFromJson } from '../../config/network-config.ts';
import { isVpn } from '../../diagnose/peers/exposure.ts';
import { orThrow, TsflannelError, type UserError } from '../../lib/errors.ts';
import { cidrOf } from '../../lib/net/cidr.ts';
import { type Ip, ipFamily } from '../../lib/net/ip.ts';
import { endAt, LINK_PREFIX_LENGTH, publicAddressBetween } from '../../lib/net/public-path.ts';
import type { InitOptions } from '../control/local-api.ts';
import { checkWireguard, type WireguardCheck, wireguardUnavailable } from './host-conflicts.ts';
import type { HostResources } from './host-resources.ts';

/**
 * The addresses of this host's container traffic. Null if tsflannel need not protect it: a VPN encrypts it, or flannel
 * has carried it so far.
 */
export function unprotectedUplink({ watcher, options }: HostResources): Uplink | null {
  if (options.adoptFlannel || isVpn(watcher.link)) return null;
  const { host, publicIp, publicIpv6 } = watcher.require();
  const prefixes = watcher.interfaces.addresses
    .filter(({ iface, ip, scope }) => iface === host.iface && ipFamily(ip) === 6 && scope === 'global')
    // DHCPv6 assigns addresses as /128, whatever the link's prefix is.
    .map(({ ip, prefixLength }) => cidrOf(ip, prefixLength === 128 ? LINK_PREFIX_LENGTH : prefixLength));
  return { publicIp, publicIpv6, prefixes: [...new Set(prefixes)].slice(0, LINK_PREFIXES_MAX) };
}

/**
 * The configuration of a new cluster: encrypted if this host or a peer has a public address and the user has not named
 * the encryption. A backend is no such choice, because every flannel configuration has one. A choice of clear text is
 * recorded, so that hosts with public addresses may join. Throws TsflannelError (exit 7) if this host cannot have
 * WireGuard.
 */
export async function withDefaultEncryption(
  resources: HostResources,
  { network, transportChoice, peers, flannelHosts }: InitOptions,
): Promise<NetworkConfig> {
  // In a takeover, `AllowUnencrypted` would also permit the end of flannel's encryption.
  const isTakeover = resources.options.adoptFlannel || flannelHosts.length > 0;
  if (isTakeover || network.Encryption !== undefined || network.Backend.Type === 'alloc') return network;
  if (transportChoice === 'encryption') return { ...network, AllowUnencrypted: true };

  const uplink = unprotectedUplink(resources);
  if (uplink === null) return network;
  const own = inFamiliesOf(network, uplink);
  const others = peers.map(({ ip }) => inFamiliesOf(network, endAt(ip)));
  const address = [own, ...others].map((other) => publicAddressBetween(own, other)).find((ip) => ip !== null);
  if (address === undefined) return network;

  const { obstacle, ...use } = await checkWireguard(resources.system, resources.kernel, WIREGUARD_PORT);
  if (obstacle !== null) throw new TsflannelError(cannotEncrypt(address, obstacle, use));
  resources.start.log.warn(
    'encryption-chosen',
    `${address} is a public address, so the cluster is encrypted with WireGuard on UDP port ${WIREGUARD_PORT}.`,
  );
  // Not `sites`, which trusts the local link: a provider's customers share that.
  return orThrow(networkConfigFromJson({ ...network, Encryption: 'wireguard' })).config;
}

function cannotEncrypt(
  address: Ip,
  obstacle: WireguardObstacle,
  use: Omit<WireguardCheck, 'obstacle'>,
): UserError {
  const error = wireguardUnavailable(obstacle, 'this host', WIREGUARD_PORT, use);
  const fix =
    obstacle === 'port-in-use'
      ? `Choose another port: add "--encryption wireguard --wireguard-port ${use.freePort}".`
      : error.fix;
  return {
    ...error,
    text: `${address} is a public address, so container traffic must be encrypted. ${error.text}`,
    fix: `${fix} If you trust the network between the hosts, add "--encryption none" instead.`,
  };
}
