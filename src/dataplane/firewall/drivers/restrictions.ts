/**
 * Applies the tables of restriction-tables.ts, and makes the containers of a bridge with an enforced policy
 * send to each other through the host.
 */

import { isDeepStrictEqual } from 'node:util';
import { problem } from '../../../api/problems/catalogue.ts';
import type { Problem } from '../../../api/status.ts';
import { messageOf } from '../../../lib/errors.ts';
import { cidrBase, cidrOf, cidrSize, hostCidr } from '../../../lib/net/cidr.ts';
import { type Ip, ipAdd } from '../../../lib/net/ip.ts';
import type { ObjectName, Table } from '../../../linux/firewall/nft/nft-description.ts';
import { type NftTables, setOrThrow, type TableClaim } from '../../../linux/firewall/nft/nft-tables.ts';
import type { TableContent } from '../../../linux/firewall/nft/table-content.ts';
import { combine, type Outcome } from '../../../linux/firewall/outcome.ts';
import type { System } from '../../../linux/system.ts';
import type { NetworkNeeds } from '../firewall.ts';
import type { HostInterfaces } from '../inspection/routing-zones.ts';
import type { FirewallConfig, FirewallNetwork, NetworkEnvironment } from '../rules/config.ts';
import {
  closedBridgeTables,
  isEnforced,
  RESTRICTION_TABLE,
  restrictedNetworks,
  restrictionTables,
} from '../rules/restricted/restriction-tables.ts';
import type { Failures } from './failures.ts';
import { FrameTables } from './frame-tables.ts';

const NOT_UPDATED = `Cannot update the rules of restricted networks (nftables table ${RESTRICTION_TABLE}), so new options have no effect on this host, and their networks are cut off from other hosts`;
const LAN_OPEN = 'Until the rules load, the LAN is open to all containers that no earlier rules confine';

export interface Restricted {
  readonly outcome: Outcome;
  /** The tables that the kernel has accepted; null if it has refused the `ip` and `ip6` tables. */
  readonly tables: readonly Table[] | null;
  /** The bridges of the networks whose restrictions are not in place, and why. */
  readonly unprotected: readonly string[];
  readonly failure: Problem | null;
}

export function environmentOf(
  { addresses }: HostInterfaces,
  memberIps: readonly Ip[],
  resolvers: readonly Ip[],
): NetworkEnvironment {
  const onLink = addresses.map(({ ip, prefixLength }) => cidrOf(ip, prefixLength));
  return { nearby: [...onLink, ...memberIps.map(hostCidr)], resolvers };
}

export class RestrictionDriver {
  readonly #system: Pick<System, 'broadcastArp'>;
  readonly #packets: TableClaim;
  readonly #frames: FrameTables;
  #wanted: readonly FirewallNetwork[] = [];
  /** The networks of the last tables that the kernel has taken. */
  #inKernel: readonly FirewallNetwork[] = [];
  /** The bridges that the tables of an earlier agent restrict, until the first `apply`. */
  #inherited: readonly string[] = [];
  #problems: readonly Problem[] = [];

  constructor(tables: NftTables, system: Pick<System, 'broadcastArp'>) {
    this.#system = system;
    this.#packets = tables.claim(RESTRICTION_TABLE, ['ip', 'ip6']);
    this.#frames = new FrameTables(
      tables.claim(RESTRICTION_TABLE, ['bridge'], () => this.#attractNeighbours()),
    );
  }

  get problems(): readonly Problem[] {
    return this.#problems;
  }

  /** Returns the networks that need no restrictions, or that an earlier agent's tables already restrict. */
  async inherit(networks: readonly NetworkNeeds[]): Promise<readonly NetworkNeeds[]> {
    const lacking = await this.#lackingTables(networks);
    const inherited = networks.filter((network) => !lacking.includes(network));
    this.#inherited = inherited.map(({ bridge }) => bridge);
    return inherited;
  }

  async apply(config: FirewallConfig, failures: Failures): Promise<Restricted> {
    const networks = restrictedNetworks(config);
    const packetTables = restrictionTables(networks, config.environment ?? { nearby: [], resolvers: [] });
    this.#wanted = networks.filter((network) => !config.formerNetworks?.includes(network));
    this.#adoptInherited(networks);

    const outcome = combine(
      await this.#packets.set(packetTables),
      await this.#frames.set((match) => closedBridgeTables(networks, match)),
    );

    const error = this.#packets.error ?? this.#frames.claim.error;
    if (error === null) {
      this.#inKernel = networks;
      const tables = [...packetTables, ...closedBridgeTables(networks, this.#frames.match)];
      return { outcome, tables, unprotected: [], failure: null };
    }

    const unprotected = await this.#findUnprotected(networks);
    const failure = await this.#report(error, networks, failures);
    const frameTables = closedBridgeTables(this.#inKernel, this.#frames.match);
    const tables = this.#packets.error === null ? [...packetTables, ...frameTables] : null;
    return { outcome, tables, unprotected, failure };
  }

  /**
   * Treats an earlier agent's tables as up to date. They are assumed to match the networks' options at the
   * first `apply`.
   */
  #adoptInherited(networks: readonly FirewallNetwork[]): void {
    const inherited = networks.filter(({ bridge }) => this.#inherited.includes(bridge));
    this.#inKernel = [...this.#inKernel, ...inherited];
    this.#inherited = [];
  }

  /** After a refused update: the bridges of the networks whose restrictions are outdated or missing. */
  async #findUnprotected(networks: readonly FirewallNetwork[]): Promise<readonly string[]> {
    // Only a policy needs the table of the `bridge` family.
    const affected = this.#packets.error === null ? networks.filter(isEnforced) : networks;
    const outdated = affected.filter(
      (network) => !this.#inKernel.some((one) => isDeepStrictEqual(one, network)),
    );
    const lacking = await this.#lackingTables(affected);
    return [...new Set([...outdated, ...lacking].map(({ bridge }) => bridge))];
  }

  /**
   * Adds a refused update to `failures`, and returns its problem. Does nothing and returns null on a host that
   * neither has nor needs the tables.
   */
  async #report(
    error: unknown,
    networks: readonly FirewallNetwork[],
    failures: Failures,
  ): Promise<Problem | null> {
    const isLanOpen = this.#packets.error !== null && networks.some(({ egress }) => egress === 'internet');
    const isUsed =
      networks.length + this.#inKernel.length > 0 || (await this.#packets.inspect()).state !== 'missing';
    return isUsed ? failures.add(isLanOpen ? `${NOT_UPDATED}. ${LAN_OPEN}` : NOT_UPDATED, error) : null;
  }

  /** Removes the tables of the restrictions. Throws TsflannelError. */
  async remove(): Promise<void> {
    this.#wanted = [];
    this.#inKernel = [];
    for (const claim of [this.#packets, this.#frames.claim]) await setOrThrow(claim, []);
  }

  /** The networks for which a required table is missing from the kernel, or does not cover their bridge. */
  async #lackingTables(networks: readonly NetworkNeeds[]): Promise<readonly NetworkNeeds[]> {
    const enforced = networks.filter(isEnforced);
    const confined = networks.filter(({ egress }) => egress === 'internet');
    if (enforced.length + confined.length === 0) return [];

    const packets = await this.#packets.inspect();
    const frames = await this.#frames.claim.inspect();
    const hasFrames = frames.state !== 'missing';
    return [
      ...enforced.filter(
        ({ bridge }) => !(hasFrames && restricts(packets, 'forward', 'tsf-enforced', bridge)),
      ),
      ...confined.filter(({ bridge }) => !restricts(packets, 'prerouting', 'tsf-confined', bridge)),
    ];
  }

  /**
   * Announces the host's MAC for all addresses of enforced networks. Containers that have learnt each other's MACs
   * would otherwise keep bypassing the host for up to a minute.
   */
  #attractNeighbours(): void {
    try {
      for (const { bridge, slice } of this.#wanted.filter(isEnforced)) {
        const addresses = Array.from({ length: Number(cidrSize(slice)) }, (_, at) =>
          ipAdd(cidrBase(slice), at),
        );
        this.#system.broadcastArp(
          bridge,
          addresses.map((ip) => ({ sender: ip, target: ip })),
        );
      }
      this.#problems = [];
    } catch (error) {
      this.#problems = [problem('arp-not-sent', { reason: messageOf(error) })];
    }
  }
}

/** Whether the table filters the bridge at this hook. A table that nft cannot list counts as doing so. */
function restricts(table: TableContent, hook: string, set: ObjectName, bridge: string): boolean {
  return table.state === 'unknown' || (table.filtersAt(hook) && table.interfaces(set).has(bridge));
}
