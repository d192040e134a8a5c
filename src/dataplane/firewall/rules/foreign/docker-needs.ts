/**
 * Decides which rules are needed with this host's Docker, from what Docker reports and from its rules in the
 * kernel. While Docker is not responding, the rules alone decide. Pure.
 *
 *   Docker up to 27, or none     We accept in DOCKER-USER.
 *   28 and later with iptables   We also accept in the table raw: from members, or from anybody if nobody masquerades.
 *   29 and later with nftables   We set the mark that Docker was configured to accept.
 *   a nat-unprotected network    We block external hosts from this host's subnet, because Docker does not. Docker writes
 *                                no drops in raw for it, so we accept there only if that table exists anyway.
 */

import { problem } from '../../../../api/problems/catalogue.ts';
import { ACCEPT_MARK_OPTION, DIRECT_ROUTING_OPTION } from '../../../../api/problems/docker-nftables.ts';
import type { Problem } from '../../../../api/status.ts';
import { type Cidr, cidrFamily, cidrsOverlap, parseCidr } from '../../../../lib/net/cidr.ts';
import { hasDockerRules } from '../../../../linux/firewall/iptables/iptables-variant.ts';
import { MARKS } from '../../../../linux/firewall/marks.ts';
import { NETWORK_DEVICE } from '../../../../runtime/names.ts';
import {
  containerSubnets,
  type FirewallConfig,
  type FirewallEngine,
  type FirewallFamily,
} from '../config.ts';
import { unprotectedBridges } from '../iptables/iptables-filter.ts';
import { type RawAccepts, rawDrops } from '../iptables/iptables-raw.ts';
import type { TableNeeds } from '../main/main-table.ts';
import { isNetworkBridge } from '../networks/bridge-filter.ts';
import type { DockerBridges, IptablesTables, KernelRules } from './kernel-rules.ts';
import { isPlainRule, type SourceNat } from './source-nat.ts';

/** The first major version of Docker that drops packets to containers in iptables' `raw` table. */
const RAW_DROP_MAJOR = 28;

export interface DockerNeeds extends TableNeeds {
  /** The senders that need an accept rule in iptables' `raw` table; null if none do. */
  readonly raw: RawAccepts | null;
  readonly problems: readonly Problem[];
}

/** The rules that are needed with this Docker. `turnedOn` is true if tsflannel turned forwarding on, also in an earlier boot. */
export function dockerNeeds(
  { engine, forwardRules, ipMasq }: FirewallConfig,
  family: FirewallFamily,
  { tables, docker, opened, sourceNat }: KernelRules,
  turnedOn: boolean,
): DockerNeeds {
  const subnets = containerSubnets(family);
  const isNftables = engine === null ? docker !== null : engine.firewallBackend === 'nftables';
  const isOpen =
    engine === null
      ? [...unprotectedBridges(tables.filter), ...(docker?.unprotected ?? [])].some(
          (bridge) => !isNetworkBridge(bridge),
        )
      : subnets.some((subnet) => isUnprotected(engine, subnet));
  const dropped = subnets.filter((subnet) => rawDrops(tables.raw, subnet));
  const dropsSlice = family.named?.local.some(({ slice }) => rawDrops(tables.raw, slice)) === true;
  const mayDrop =
    dropped.length > 0 || dropsSlice || (engine !== null && isRawWorthwhile(engine, family, tables));
  // Without masquerading, replies from outside are addressed to the container itself. The `raw` table runs before
  // conntrack and cannot recognise replies, so it must then accept any sender.
  const isDirect =
    !ipMasq && dropped.some((subnet) => !sourceNat.rules.some((rule) => masquerades(rule, subnet)));
  const raw = isDirect ? 'anybody' : 'members';
  const usesRaw = forwardRules && !isNftables && mayDrop;
  return {
    raw: usesRaw ? raw : null,
    filterSubnet: turnedOn || isOpen || (usesRaw && isDirect),
    openBridges: [...opened, ...(engine === null && !isNftables ? [NETWORK_DEVICE] : directlyRouted(docker))],
    acceptMark: isNftables && forwardRules ? (docker?.acceptMark ?? null) : null,
    problems:
      isNftables && forwardRules && !isOpen
        ? subnets.flatMap((subnet) => problems(engine, subnet, docker))
        : [],
  };
}

/** Whether a rule masquerades `subnet` in the way that Docker does. Any other may leave some connections untranslated. */
function masquerades(rule: SourceNat, subnet: Cidr): boolean {
  const { action, conditions, text } = rule;
  const isLikeDocker = isPlainRule(rule, ['src', 'out', '!out']) && !text.includes(' -m ');
  if (!isLikeDocker || action.kind !== 'snat' || !action.isMasquerade) return false;

  const source = parseCidr(conditions.find(({ field }) => field === 'src')?.values?.[0] ?? '');
  return source === undefined || cidrsOverlap(source, subnet);
}

/**
 * Whether tsflannel's chain in `raw` is needed now, or may become needed while no agent runs. It is avoided
 * otherwise, because a table `raw` that only tsflannel uses costs every packet of the host about 2 %.
 */
function isRawWorthwhile(engine: FirewallEngine, family: FirewallFamily, tables: IptablesTables): boolean {
  if (majorOf(engine) < RAW_DROP_MAJOR) return false;
  const existsAnyway =
    (tables.raw.size > 0 && !tables.ownsRaw) || tables.unreadable?.includes('raw') === true;
  const hasNamedNetworks = (family.named?.local.length ?? 0) > 0;
  // A subnet that Docker does not have yet may become that of docker0.
  const mayBeProtected = containerSubnets(family).some((subnet) => !isUnprotected(engine, subnet));
  return existsAnyway || hasNamedNetworks || mayBeProtected;
}

/** Whether Docker writes a drop into `raw` for each container of a protected network. */
export function dropsDirectAccess(engine: FirewallEngine | null, { filter }: IptablesTables): boolean {
  // If Docker is not responding, infer its version from DOCKER-FORWARD, which was also added in version 28.
  if (engine === null) return filter.has('DOCKER-FORWARD');
  return majorOf(engine) >= RAW_DROP_MAJOR && hasDockerRules(filter);
}

/** The bridges that the ingress filter must protect once all our other rules are removed. */
export function bridgesLeftOpen({ tables, docker, opened }: KernelRules): readonly string[] {
  const unprotected = [...unprotectedBridges(tables.filter), ...(docker?.unprotected ?? [])];
  return [...opened, ...directlyRouted(docker), ...unprotected.filter((bridge) => bridge === NETWORK_DEVICE)];
}

/**
 * The bridges that are assumed to be open to direct routing: Docker's bridges, if it uses the nftables backend with
 * an accept mark. We advise that mark together with `allow-direct-routing`, which lets any host reach published ports
 * at a container's own address, even ports that are published on 127.0.0.1.
 */
function directlyRouted(docker: DockerBridges | null): readonly string[] {
  // The bridges of named networks have rules of their own.
  return docker === null || docker.acceptMark === null
    ? []
    : docker.bridges.filter((bridge) => !isNetworkBridge(bridge));
}

/**
 * Whether the options of Docker's nftables backend let other hosts into a named network's slice, even if the network is
 * protected. The packets of named networks have only tsflannel's own mark, so Docker has to accept that one.
 */
export function admitsSlice(docker: DockerBridges | null | undefined, slice: Cidr): boolean {
  if (!docker?.acceptMark) return false;
  const { value, mask } = docker.acceptMark;
  const isDropped = docker.directDrops.some((dst) => cidrsOverlap(dst, slice));
  return (MARKS.sameNetwork.value & mask) === value && !isDropped;
}

function problems(
  engine: FirewallEngine | null,
  subnet: Cidr,
  docker: DockerBridges | null,
): readonly Problem[] {
  const usesSubnet = engine?.networks.some(({ subnets }) => subnets.includes(subnet)) === true;
  const needsMark = usesSubnet && docker?.dropsUnpublished === true && docker.acceptMark === null;
  const needsRouting = docker?.directDrops.some((dst) => cidrsOverlap(dst, subnet)) === true;
  if (!needsMark && !needsRouting) return [];
  const options = [...(docker.acceptMark === null ? [ACCEPT_MARK_OPTION] : []), DIRECT_ROUTING_OPTION];
  return [problem('docker-nftables-drops', { subnet, options })];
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
