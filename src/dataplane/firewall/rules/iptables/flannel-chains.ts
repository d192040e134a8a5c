/**
 * flanneld's two iptables chains, which the agent maintains with `--flannel-rules`. They keep their names, comments
 * and positions, so a takeover changes no rule, the administrator's earlier rules still win, and a returning
 * flanneld finds its own rules. Pure.
 */
import { isDeepStrictEqual } from 'node:util';
import {
  type ChainTable,
  FLANNEL_NAT_CHAIN,
  rulesOf,
  transaction,
} from '../../../../linux/firewall/iptables/iptables-text.ts';
import { KUBE_PROXY_MASQUERADE } from '../../../../linux/firewall/marks.ts';
import { type FirewallConfig, type FirewallFamily, familyOf, MULTICAST } from '../config.ts';
import { canMasquerade, type VariantTables } from '../foreign/kernel-rules.ts';

export const MASQUERADE = {
  table: 'nat',
  parent: 'POSTROUTING',
  chain: FLANNEL_NAT_CHAIN,
  comment: 'flanneld masq',
} as const;
const FORWARD = {
  table: 'filter',
  parent: 'FORWARD',
  chain: 'FLANNEL-FWD',
  comment: 'flanneld forward',
} as const;
export const FLANNEL_CHAINS = [MASQUERADE, FORWARD] as const;

/**
 * Matches the rules that do not count as an administrator's exemption from masquerading: MASQUERADE itself, and
 * jumps to the chains of flannel, kube-proxy and the CNI plugins.
 */
const NO_EXEMPTION = / -j (MASQUERADE|FLANNEL-|KUBE-|CNI-)/;

type Place = (typeof FLANNEL_CHAINS)[number];
type Rule = readonly [match: string, target: string];

/** The iptables-restore input that repairs the chains which this host supports; empty if they need no repair. */
export function repairFlannelChains(
  tables: Pick<VariantTables, 'nat' | 'filter' | 'lacks' | 'nativeTables'>,
  config: FirewallConfig,
  family: FirewallFamily,
): string {
  const accepts = config.forwardRules && config.flannelRules?.acceptsInIptables && !tables.lacks;
  const translates = masquerades(config) && canMasquerade(tables);
  return (
    repairChain(tables.nat, MASQUERADE, translates ? masqueradeRules(config, family) : []) +
    repairChain(tables.filter, FORWARD, accepts ? forwardRules(family) : [])
  );
}

/**
 * Whether flannel's nftables tables have to stay until the next boot. They masquerade even traffic that the
 * administrator's iptables rules exempt, so removing them changes source addresses. That change is acceptable in a
 * takeover from flannel, but not in an upgrade of tsflannel. An upgrade is recognised by the iptables masquerade
 * chain being in place already.
 */
export function needsFlannelTables(natAtStart: ChainTable, config: FirewallConfig): boolean {
  const inChain = rulesOf(natAtStart, MASQUERADE.chain);
  const isInPlace = inChain.some((rule) => rule.includes(MASQUERADE.comment));
  if (!masquerades(config) || !isInPlace) return false;
  const rules = [...rulesOf(natAtStart, MASQUERADE.parent), ...inChain];
  return rules.some((rule) => !rule.includes(MASQUERADE.comment) && !NO_EXEMPTION.test(rule));
}

export function masquerades(config: FirewallConfig): boolean {
  return config.ipMasq || config.masqueradesPods === true;
}

function forwardRules({ network }: FirewallFamily): readonly Rule[] {
  return [
    [`-s ${network}`, 'ACCEPT'],
    [`-d ${network}`, 'ACCEPT'],
  ];
}

function masqueradeRules({ randomFully }: FirewallConfig, family: FirewallFamily): readonly Rule[] {
  const { network, subnet } = family;
  const bit = `0x${KUBE_PROXY_MASQUERADE.value.toString(16)}`;
  const masquerade = randomFully ? 'MASQUERADE --random-fully' : 'MASQUERADE';
  return [
    // Do not masquerade packets that kube-proxy will masquerade, traffic between pods, or traffic to this node's
    // pods.
    [`-m mark --mark ${bit}/${bit}`, 'RETURN'],
    [`-s ${subnet} -d ${network}`, 'RETURN'],
    [`-s ${network} -d ${subnet}`, 'RETURN'],
    [`! -s ${network} -d ${subnet}`, 'RETURN'],
    // Masquerade traffic that leaves the pod network, or enters it for a pod of another node.
    [`-s ${network} ! -d ${MULTICAST[familyOf(family)]}`, masquerade],
    [`! -s ${network} -d ${network}`, masquerade],
  ];
}

/**
 * The input for iptables-restore that repairs one chain. Rules without flanneld's comment are the
 * administrator's, and stay.
 */
function repairChain(
  found: ChainTable,
  { table, parent, chain, comment }: Place,
  rules: readonly Rule[],
): string {
  const label = `-m comment --comment "${comment}"`;
  const wanted = rules.map(([match, target]) => `-A ${chain} ${match} ${label} -j ${target}`);
  const present = rulesOf(found, chain).filter((rule) => rule.includes(label));
  const hasJump = rulesOf(found, parent).some((rule) => rule.endsWith(` -j ${chain}`));
  const lines: string[] = [];
  // Create the chain with -N: a `:CHAIN` declaration would flush a chain that has appeared since the table was
  // read.
  if (wanted.length > 0 && !found.has(chain)) lines.push(`-N ${chain}`);
  if (!isDeepStrictEqual(present, wanted))
    lines.push(...present.map((rule) => rule.replace(/^-A/, '-D')), ...wanted);
  if (wanted.length > 0 && !hasJump) lines.push(`-A ${parent} ${label} -j ${chain}`);
  return transaction(table, lines);
}
