/**
 * Keeps the nftables table of the tunnel for forwarded ports up to date. VXLAN accepts any sender, so the tunnel's
 * device may exist only while that table filters its packets.
 */

import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { Lease } from '../../cluster/state/leases/lease.ts';
import { isPlaceholder } from '../../cluster/state/members/address-claims.ts';
import { subnetRange } from '../../config/network-config.ts';
import { messageOf } from '../../lib/errors.ts';
import { hostCidr } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { uplinksOf } from '../../lib/net/uplinks.ts';
import type { Table } from '../../linux/firewall/nft/nft-description.ts';
import type { NftTables, TableClaim } from '../../linux/firewall/nft/nft-tables.ts';
import type { HostState } from '../host-state.ts';
import { type TransitLayout, type TransitPeer, transitLayout } from './layout.ts';
import { TRANSIT_TABLE, type TransitRules, transitTable } from './transit-table.ts';

/** The bridges that the table's patterns cover. */
const USUAL_BRIDGE: RegExp = /^(docker0$|br-|tsfl|podman)/;
/** The sets and chains that decide which senders and ports the table admits. */
const ADMITTING: RegExp = /^tsf-(senders|entries|ports-\d+|unwrapped|outer-forward)$/;

export class TransitFilter {
  readonly #claim: TableClaim;
  #isInPlace = false;
  #isPrepared = false;

  /** Claims the table. `onWrite` is called after each write, including a successful retry of a refused table. */
  constructor(tables: Pick<NftTables, 'claim'>, onWrite: () => void) {
    this.#claim = tables.claim(TRANSIT_TABLE, ['ip'], onWrite);
  }

  /**
   * Whether the kernel has a table that protects the device. After a refused change the earlier table counts,
   * even that of an earlier agent, unless it admits other senders or ports.
   */
  get isInPlace(): boolean {
    return this.#isInPlace;
  }

  get problems(): readonly Problem[] {
    const { error } = this.#claim;
    return error === null ? [] : [problem('ports-not-forwarded', { reason: messageOf(error) })];
  }

  /**
   * Writes the table once, if the host needs a tunnel. Call it before the first routes are computed, which
   * would otherwise remove the previous agent's device.
   */
  async prepare(state: HostState): Promise<void> {
    if (!this.#isPrepared && transitLayout(state.leases) !== null) await this.apply(state);
    this.#isPrepared = true;
  }

  /** Writes or removes the table. Resolves to whether `isInPlace` has changed. */
  async apply(state: HostState): Promise<boolean> {
    const layout = transitLayout(state.leases);
    const table = layout && transitTable(transitRules(layout, state));
    await this.#claim.set(table === null ? [] : [table]);
    const wasInPlace = this.#isInPlace;
    this.#isInPlace = table !== null && (this.#claim.error === null || (await this.#admitsLike(table)));
    return this.#isInPlace !== wasInPlace;
  }

  async #admitsLike({ sets, chains }: Table): Promise<boolean> {
    const inKernel = await this.#claim.inspect();
    const parts = [...sets, ...chains].filter(({ name }) => ADMITTING.test(name));
    return inKernel.state === 'present' && parts.every((part) => inKernel.has(part));
  }
}

function transitRules(
  { device, peers }: TransitLayout,
  { leases, own, host, paths, engine, sourceRoutes = [] }: HostState,
): TransitRules {
  // Use the smallest MTU of all paths to the peer, so that a change of path causes no fragmentation.
  const pathMtu = ({ subnet }: TransitPeer): number =>
    Math.min(host.mtu, ...Object.values(paths.get(subnet)?.mtus ?? {}));
  const { publicIp } = own.attributes;
  const bridges = engine?.networks.flatMap((network) => network.device ?? []) ?? [];
  return {
    vxlan: device,
    peers: peers.map((peer) => ({ ...peer, pathMtu: pathMtu(peer) })),
    address: publicIp === null || isPlaceholder(publicIp) ? (host.address ?? device.local) : publicIp,
    network: subnetRange(leases.config, 4)?.network ?? hostCidr(device.local),
    targetAddresses: [
      ...new Set(peers.filter(({ isTarget }) => isTarget).flatMap(({ lease }) => ownAddresses(lease))),
    ],
    bridges: bridges.filter((name) => !USUAL_BRIDGE.test(name)).sort(),
    uplinks: uplinksOf(host),
    sourceRoutes,
  };
}

/**
 * The addresses of a lease's host itself. The public address of a host behind NAT is left out, because it is
 * the router's.
 */
function ownAddresses({ attributes: { interfaceIp, publicIp, behindNat } }: Lease): readonly Ip[] {
  return [interfaceIp, behindNat ? null : publicIp].filter((ip) => ip !== null);
}
