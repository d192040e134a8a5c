/**
 * Follows sample packets between this host's containers and those of its peers through foreign rules, and tells
 * a drop that cuts containers off from one that the administrator means. The agent and `doctor` both use it. Pure.
 */
import { problem } from '../../../api/problems/catalogue.ts';
import { isFirewalldRule } from '../../../api/problems/firewalld.ts';
import type { Problem } from '../../../api/status.ts';
import { groupBy } from '../../../lib/collections/group-by.ts';
import { hostCidr } from '../../../lib/net/cidr.ts';
import { type Ip, ipAdd, ipFamily } from '../../../lib/net/ip.ts';
import type { Field } from '../rules/foreign/foreign-rule.ts';
import { type Drop, findDrops, type Hook, type Ruleset } from './evaluator.ts';
import { includesAddress, type Packet } from './packet-match.ts';

/** The hooks that forwarded packets pass. */
export const FORWARDING_HOOKS: readonly Hook[] = ['prerouting', 'forward', 'postrouting'];
/** Stand for the ports that no rule names. With two, a rule for one range hides no later drop. */
const UNNAMED_PORTS: readonly number[] = [9, 49_151];
/** The most containers of a subnet that are tried as its sample. */
const CONTAINERS_MAX = 8;
const WARNINGS_MAX = 8;

/** A packet without its protocol. */
export type Sample = Omit<Packet, 'protocol' | 'port'>;

/** The way from a container of this host to one of a peer. */
export type Crossing = Omit<Sample, 'state'>;

export interface ScopedDrop extends Drop {
  /** `all` is a fault. The others are meant: the rule drops only pings, or names a peer's subnet. */
  readonly scope: 'all' | 'pings' | 'peer';
}

/**
 * The drops that a ping meets. If there is one, TCP and UDP tell whether it concerns only pings, and whether
 * it stands before a wider drop.
 */
export function sampleDrops(rules: Ruleset, hooks: readonly Hook[], sample: Sample): readonly ScopedDrop[] {
  const dropsOf = (protocol: Packet['protocol'], port: number | null): readonly Drop[] =>
    findDrops(rules, hooks, { ...sample, protocol, port });
  const ofPing = dropsOf(ipFamily(sample.dst) === 4 ? 'icmp' : 'icmpv6', null);
  if (ofPing.length === 0) return [];

  const ofTcp = UNNAMED_PORTS.map((port) => dropsOf('tcp', port));
  const ofUdp = UNNAMED_PORTS.flatMap((port) => dropsOf('udp', port));
  // Rules for ports, even by a named set, match no third protocol. So its packet shows what follows them.
  const ofOther = dropsOf('sctp', null).filter((drop) => !tests(drop, 'protocol'));
  const wider = [
    ...ofTcp.flat(),
    ...ofUdp.filter((drop) => !tests(drop, 'protocol')),
    ...(ofTcp.every((drops) => drops.length > 0) ? ofOther : []),
  ].filter((drop) => !tests(drop, 'port'));
  const ofPingOnly = ofPing.filter(({ rule }) => !wider.some((drop) => drop.rule === rule));

  const certain = [...ofPing, ...ofOther].filter(({ isCertain }) => isCertain);
  const isCertain = (drop: Drop): boolean => drop.isCertain || certain.some(({ rule }) => rule === drop.rule);
  return [
    ...wider.map((drop): ScopedDrop => ({ ...drop, isCertain: isCertain(drop), scope: 'all' })),
    ...ofPingOnly.map((drop): ScopedDrop => ({ ...drop, scope: 'pings' })),
  ];
}

/** The rules that certainly drop more of a sample than its pings. */
export function blockingRules(rules: Ruleset, hooks: readonly Hook[], sample: Sample): readonly string[] {
  return sampleDrops(rules, hooks, sample)
    .filter(({ scope, isCertain }) => scope === 'all' && isCertain)
    .map(({ rule }) => rule);
}

/** The drops of one peer's packets in both directions. A rule for a single container makes the next ones the sample. */
export function crossingDrops(
  rules: Ruleset,
  crossing: Crossing,
  states: readonly Packet['state'][],
  tries: number = CONTAINERS_MAX,
): readonly ScopedDrop[] {
  const { src, dst } = crossing;
  const drops = states
    .flatMap((state) => [reversed(crossing), crossing].map((way) => ({ ...way, state })))
    .flatMap((sample) => sampleDrops(rules, FORWARDING_HOOKS, sample));

  const ends = [src, dst, hostCidr(src), hostCidr(dst)];
  const namesContainer = ({ path }: Drop): boolean =>
    addressesOf(path).some((value) => ends.some((end) => end === value));
  if (tries > 1 && drops.some(namesContainer))
    return crossingDrops(rules, { ...crossing, src: ipAdd(src, 1), dst: ipAdd(dst, 1) }, states, tries - 1);

  return drops.map((drop) =>
    drop.scope === 'all' && namesPeer(drop, crossing) ? { ...drop, scope: 'peer' } : drop,
  );
}

/** The drops of several peers. Rules for single peers are a fault too if they leave no connection to any peer. */
export function peerDrops(
  rules: Ruleset,
  examined: ReadonlyMap<Crossing, readonly ScopedDrop[]>,
): readonly ScopedDrop[] {
  const drops = [...examined.values()].flat();
  const crossings = [...examined.keys()];
  if (![...examined.values()].every(isSingledOut)) return drops;

  if (!crossings.some((crossing) => passesSomePorts(rules, crossing)))
    return drops.map((drop) => (drop.scope === 'peer' ? { ...drop, scope: 'all' } : drop));
  return [...drops, ...crossings.slice(0, 1).flatMap((crossing) => dropsBehindPeerRules(rules, crossing))];
}

/** The policies and other drops without an address that the rules for peers stand before. None of those has our own subnet. */
function dropsBehindPeerRules(rules: Ruleset, crossing: Crossing): readonly ScopedDrop[] {
  return crossingDrops(rules, { ...crossing, dst: crossing.src }, ['new']).filter(
    (drop) => drop.scope === 'all' && !tests(drop, 'src') && !tests(drop, 'dst'),
  );
}

/** Whether a rule for this peer decides, so that its drops say nothing of other peers. */
export function isSingledOut(drops: readonly ScopedDrop[]): boolean {
  return drops.some(({ scope }) => scope === 'peer');
}

/** The advisory warnings for the drops that are meant. A rule that is a fault for other packets gets none. */
export function deliberateDrops(drops: readonly ScopedDrop[]): readonly Problem[] {
  const certain = drops.filter(({ isCertain }) => isCertain);
  return [...groupBy(certain, ({ rule }) => rule)]
    .filter(([, same]) => same.every(({ scope }) => scope !== 'all'))
    .slice(0, WARNINGS_MAX)
    .map(([rule, same]) =>
      problem('forwarding-limited', { rule, isForPings: same.every(({ scope }) => scope === 'pings') }),
    );
}

/** Whether the rule, or a jump that leads to it, has the peer's address without that of this host's container. */
function namesPeer({ rule, path }: Drop, { src: local, dst: remote }: Crossing): boolean {
  // A zone of firewalld rejects whatever our policy has not accepted, whichever sources lead to it.
  const deciding = isFirewalldRule(rule) ? path.slice(-1) : path;
  const has = (value: string, ip: Ip): boolean => includesAddress(value, [ip]) === true;
  return addressesOf(deciding).some((value) => has(value, remote) && !has(value, local));
}

/** The addresses and ranges that the rules require of either end. */
function addressesOf(rules: Drop['path']): readonly string[] {
  return rules
    .flatMap(({ conditions }) => conditions)
    .filter(({ field, isNegated }) => (field === 'src' || field === 'dst') && !isNegated)
    .flatMap(({ values }) => values ?? []);
}

/** Without a port, a drop is certain only if no accept for a port comes before it. */
function passesSomePorts(rules: Ruleset, crossing: Crossing): boolean {
  const passes = (way: Crossing, state: Packet['state']): boolean =>
    findDrops(rules, FORWARDING_HOOKS, { ...way, protocol: 'tcp', port: null, state }).every(
      ({ isCertain }) => !isCertain,
    );
  return [crossing, reversed(crossing)].some(
    (way) => passes(way, 'new') && passes(reversed(way), 'established'),
  );
}

function tests({ path }: Drop, wanted: Field): boolean {
  return path.some(({ conditions }) => conditions.some(({ field }) => field === wanted));
}

function reversed(way: Crossing): Crossing {
  return { ...way, src: way.dst, dst: way.src, in: way.out, out: way.in };
}
