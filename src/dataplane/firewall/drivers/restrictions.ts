/** Applies the tables of restriction-tables.ts, and makes neighbours send to each other through their host. */
import { isDeepStrictEqual } from 'node:util';
import { problem } from '../../../api/problems/catalogue.ts';
import type { Problem } from '../../../api/status.ts';
import { messageOf } from '../../../lib/errors.ts';
import { cidrBase, cidrOf, cidrSize, hostCidr } from '../../../lib/net/cidr.ts';
import { type Ip, ipAdd } from '../../../lib/net/ip.ts';
import type { Table } from '../../../linux/firewall/nft-description.ts';
import { type NftTables, setOrThrow, type TableClaim } from '../../../linux/firewall/nft-tables.ts';
import type { System } from '../../../linux/system.ts';
import type { HostInterfaces } from '../inspection/routing-zones.ts';
import {
  type FirewallConfig,
  type FirewallNetwork,
  localNetworks,
  type Surroundings,
} from '../rules/config.ts';
import {
  closedBridgeTables,
  isEnforced,
  isRestricted,
  RESTRICTION_TABLE,
  restrictionTables,
} from '../rules/restriction-tables.ts';
import type { Failures } from './failures.ts';
import { FrameTables } from './frame-tables.ts';

const LAN_OPEN = 'Until the rules load, the LAN is open to all containers that no earlier rules confine';

export interface Restricted {
  readonly wrote: boolean;
  /** The tables that the kernel has taken; null if it has refused those for packets. */
  readonly tables: readonly Table[] | null;
  /** The bridges of the networks whose restrictions are not in place, and why. */
  readonly unprotected: readonly string[];
  readonly failure: Problem | null;
}

export function surroundingsOf(
  { addresses }: HostInterfaces,
  memberIps: readonly Ip[],
  resolvers: readonly Ip[],
): Surroundings {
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

  async apply(config: FirewallConfig, failures: Failures): Promise<Restricted> {
    const networks = localNetworks(config).filter(isRestricted);
    const packetTables = restrictionTables(networks, config.surroundings ?? { nearby: [], resolvers: [] });
    this.#wanted = networks;
    const wrote = [
      await this.#packets.set(packetTables),
      await this.#frames.set((match) => closedBridgeTables(networks, match)),
    ].includes(true);

    const error = this.#packets.error ?? this.#frames.claim.error;
    if (error === null) {
      this.#inKernel = networks;
      const tables = [...packetTables, ...closedBridgeTables(networks, this.#frames.match)];
      return { wrote, tables, unprotected: [], failure: null };
    }
    // Only a policy needs the table of the `bridge` family.
    const affected = this.#packets.error === null ? networks.filter(isEnforced) : networks;
    const changed = affected.filter(
      (network) => !this.#inKernel.some((one) => isDeepStrictEqual(one, network)),
    );
    const effect = `Cannot update the rules of restricted networks (nftables table ${RESTRICTION_TABLE}), so new options have no effect on this host, and their networks are cut off from other hosts`;
    const isLanOpen = this.#packets.error !== null && networks.some(({ egress }) => egress === 'internet');
    const isUsed = networks.length + this.#inKernel.length > 0;
    const failure = isUsed ? failures.add(isLanOpen ? `${effect}. ${LAN_OPEN}` : effect, error) : null;
    const frameTables = closedBridgeTables(this.#inKernel, this.#frames.match);
    const tables = this.#packets.error === null ? [...packetTables, ...frameTables] : null;
    return { wrote, tables, unprotected: changed.map(({ bridge }) => bridge), failure };
  }

  /** Throws TsflannelError. */
  async remove(): Promise<void> {
    this.#wanted = [];
    this.#inKernel = [];
    for (const claim of [this.#packets, this.#frames.claim]) await setOrThrow(claim, []);
  }

  /** Containers that have learnt each other's MACs would otherwise keep sending there for up to a minute. */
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
