/**
 * What the engine of this host makes necessary, from what it says of itself and from what is in the kernel; the kernel
 * alone tells where no engine answers (it is stopped, or starts later). Pure.
 *
 *   Docker up to 27, or none          accepts in DOCKER-USER
 *   28 and later, with iptables       and an accept in the table raw; for anybody's packets where nobody masquerades
 *   29 and later, with nftables       the mark that the engine was told to accept; the rest only the engine can do
 *   a network that is nat-unprotected outsiders are kept from the lease by us
 */

import { NETWORK_DEVICE } from '../docker/names.ts';
import { type Cidr, cidrFamily, cidrsOverlap } from '../net/cidr.ts';
import type { DockerBridges } from './docker-bridges.ts';
import { dropsByPolicy, type FilterWanted, hasEngineRules, unprotectedBridges } from './filter-table.ts';
import {
  containerSubnets,
  type FirewallConfig,
  type FirewallEngine,
  type FirewallFamily,
  type FirewallProblem,
} from './firewall.ts';
import type { Guard } from './guard.ts';
import type { IptablesTables } from './iptables.ts';
import type { TableNeeds } from './nft-table.ts';
import { masquerades, type RawAccepts, rawDrops } from './raw-table.ts';

/** The mark that users are told to give the engine. Any other that it has serves as well. */
export const ACCEPT_MARK = '0x40000000/0x40000000';
/** The first Docker that drops in the table raw. */
const RAW_DROP_MAJOR = 28;
/** The first Docker that keeps rules in ip6tables by default. */
const IP6TABLES_MAJOR = 27;

export interface EngineNeeds extends TableNeeds {
  /** Whose packets to the lease need an accept in iptables' table raw. */
  readonly raw: RawAccepts | null;
  readonly policy: FilterWanted['policy'];
  readonly problems: readonly FirewallProblem[];
}

/** The rules of others that were found in the kernel. */
export interface Seen {
  readonly tables: IptablesTables;
  /** The table of Docker's nftables backend; null if that backend has made none. */
  readonly docker: DockerBridges | null;
  /** The bridges that our policy of firewalld opens to anybody. */
  readonly opened: readonly string[];
}

/** The rules that the engine makes necessary. `turnedOn`: this host forwards because of us. */
export function engineNeeds(
  { engine, forwardRules, ipMasq }: FirewallConfig,
  family: FirewallFamily,
  { tables, docker, opened }: Seen,
  turnedOn: boolean,
): EngineNeeds {
  const subnets = containerSubnets(family);
  const isNftables = engine === null ? docker !== null : engine.firewallBackend === 'nftables';
  const isOpen =
    engine === null
      ? unprotectedBridges(tables.filter).length > 0 || (docker?.unprotected ?? []).length > 0
      : subnets.some((subnet) => isUnprotected(engine, subnet));
  const dropped = subnets.filter((subnet) => rawDrops(tables.raw, subnet));
  const mayDrop = dropped.length > 0 || (engine !== null && majorOf(engine) >= RAW_DROP_MAJOR);
  // Without masquerading, outside replies go to the container's own address, and the table raw tracks no connections.
  const isDirect = !ipMasq && dropped.some((subnet) => !masquerades(tables.nat, subnet));
  const raw = isDirect ? 'anybody' : 'members';
  const usesRaw = forwardRules && !isNftables && mayDrop;
  const policyGuards = !isNftables && (engine === null || acceptsContainers(engine, family.subnet, tables));
  return {
    raw: usesRaw ? raw : null,
    policy: turnedOn ? (policyGuards ? 'DROP' : 'as-found') : null,
    guardLease: turnedOn || isOpen || (usesRaw && isDirect),
    openBridges: [...opened, ...(engine === null && !isNftables ? [NETWORK_DEVICE] : directlyRouted(docker))],
    guardsRouting: turnedOn && !policyGuards,
    acceptMark: isNftables && forwardRules ? (docker?.acceptMark ?? null) : null,
    problems:
      isNftables && forwardRules && !isOpen
        ? subnets.flatMap((subnet) => problems(engine, subnet, docker))
        : [],
  };
}

/** Whether the engine accepts in iptables what its containers send: a policy of DROP would keep them in otherwise. In
 *  IPv6 it does by itself since 27, and before that when it was told to. */
function acceptsContainers(engine: FirewallEngine, subnet: Cidr, { filter }: IptablesTables): boolean {
  return cidrFamily(subnet) === 4 || majorOf(engine) >= IP6TABLES_MAJOR || hasEngineRules(filter);
}

/** The guard that this host needs after everything else of ours was removed. `forwards`: forwarding stays on because of
 *  us. */
export function guardThatStays({ tables, docker, opened }: Seen, forwards: boolean): Guard {
  const unprotected = [...unprotectedBridges(tables.filter), ...(docker?.unprotected ?? [])];
  return {
    openBridges: [
      ...opened,
      ...directlyRouted(docker),
      ...unprotected.filter((bridge) => bridge === NETWORK_DEVICE),
    ],
    guardsRouting: forwards && !dropsByPolicy(tables.filter),
  };
}

/** The bridges of an engine that was told what we ask for with the nftables backend. `allow-direct-routing` lets anybody
 *  reach the published ports of containers by their own address, also those that are published on 127.0.0.1. */
function directlyRouted(docker: DockerBridges | null): readonly string[] {
  return docker === null || docker.acceptMark === null ? [] : docker.bridges;
}

function problems(
  engine: FirewallEngine | null,
  subnet: Cidr,
  docker: DockerBridges | null,
): readonly FirewallProblem[] {
  const holdsLease = engine?.networks.some(({ subnets }) => subnets.includes(subnet)) === true;
  const needsMark = holdsLease && docker?.dropsUnpublished === true && docker.acceptMark === null;
  const needsRouting = docker?.directDrops.some((dst) => cidrsOverlap(dst, subnet)) === true;
  if (!needsMark && !needsRouting) return [];
  const options = [
    ...(docker.acceptMark === null ? [`"bridge-accept-fwmark": "${ACCEPT_MARK}"`] : []),
    '"allow-direct-routing": true',
  ];
  return [
    {
      code: 'docker-nftables-drops',
      severity: 'error',
      text: `Docker's nftables backend drops what other hosts send to the containers in ${subnet}, and rules of others cannot open it.`,
      fix: `Set ${options.join(' and ')} in /etc/docker/daemon.json and restart Docker, or move the containers to the network that "tsflannel docker-opts --apply" makes.`,
    },
  ];
}

function isUnprotected({ networks }: FirewallEngine, subnet: Cidr): boolean {
  const mode = `com.docker.network.bridge.gateway_mode_ipv${cidrFamily(subnet)}`;
  return networks.some(
    ({ subnets, options }) => subnets.includes(subnet) && options[mode] === 'nat-unprotected',
  );
}

function majorOf({ version }: FirewallEngine): number {
  return Number(/^\d+/.exec(version)?.[0] ?? 0);
}
