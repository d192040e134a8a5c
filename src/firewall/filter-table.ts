/**
 * The filter table of iptables, and what to feed iptables-restore to bring our part of it to what is wanted. Pure. Ours
 * are the chain TSFLANNEL-FORWARD and the jump to it at the head of DOCKER-USER, which is the one place that Docker
 * leaves to others and evaluates before its own rules; and, only where they were missing, DOCKER-USER itself, the jump
 * to it, and a FORWARD policy of DROP.
 */
import { type Cidr, hostCidr } from '../net/cidr.ts';
import { containerSubnets, type FirewallFamily, memberAddresses } from './firewall.ts';
import { type ChainTable, fill, jumpFirst, jumpsTo, rulesOf, withdraw } from './iptables-save.ts';

/** Docker leaves this chain to others, and asks it before its own rules. */
const DOCKER_USER = 'DOCKER-USER';
/** Our chain, in the table filter of iptables and ip6tables. */
export const FORWARD_CHAIN = 'TSFLANNEL-FORWARD';

/** Docker makes these chains at its start, the second since version 28, and never removes them. */
const ENGINE_CHAINS = ['DOCKER', 'DOCKER-FORWARD'];

const USER_JUMP = `FORWARD -j ${DOCKER_USER}`;
/** A rule of Docker in FORWARD, of any version. */
const ENGINE_RULE = / -j DOCKER(?!-USER$)| (-[io] docker0|--match-set docker-)/;

/** The parts of the table that were missing or different before our first change. `restoreFound` puts them back. */
export interface FilterFound {
  readonly dockerUserMissing: boolean;
  readonly userJumpMissing: boolean;
  readonly forwardPolicyAccept: boolean;
}

/** A table in which nothing of ours has changed anything. */
export const NOTHING_MISSING: FilterFound = {
  dockerUserMissing: false,
  userJumpMissing: false,
  forwardPolicyAccept: false,
};

export interface FilterWanted {
  /** The rules of our chain; null if there is to be no such chain. */
  readonly rules: readonly string[] | null;
  /** The policy of FORWARD: `DROP`; `as-found` takes back a DROP of ours, and never an administrator's; null leaves it
   *  alone. */
  readonly policy: 'DROP' | 'as-found' | null;
}

/**
 * What our chain accepts, in the spelling in which iptables prints it back: traffic between the lease and the network,
 * and new connections from the members' own addresses. Only these last rules grow with the cluster, and only new
 * connections that neither end of the network takes part in get that far. The third and fourth rule let answers through
 * where no engine does: those of connections to the lease, and what comes back to our containers, such as the ICMP
 * errors of a router on the way.
 */
export function forwardChainRules(family: FirewallFamily, former: readonly Cidr[] = []): readonly string[] {
  const { network } = family;
  const subnets = containerSubnets(family);
  return [
    ...subnets.flatMap((subnet) => [
      `-s ${subnet} -d ${network} -j ACCEPT`,
      `-s ${network} -d ${subnet} -j ACCEPT`,
      `-m conntrack --ctstate RELATED,ESTABLISHED --ctorigdst ${subnet} -j ACCEPT`,
      `-d ${subnet} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT`,
    ]),
    ...new Set(
      subnets.flatMap((subnet) =>
        former.flatMap((other) => [
          `-s ${subnet} -d ${other} -j ACCEPT`,
          `-s ${other} -d ${subnet} -j ACCEPT`,
        ]),
      ),
    ),
    '-m conntrack ! --ctstate NEW -j RETURN',
    ...subnets.flatMap((subnet) =>
      memberAddresses(family).map((member) => `-s ${hostCidr(member)} -d ${subnet} -j ACCEPT`),
    ),
  ].map((rule) => `-A ${FORWARD_CHAIN} ${rule}`);
}

/** Whether Docker keeps rules in this table, and so accepts here what its containers send. */
export function hasEngineRules(table: ChainTable): boolean {
  return ENGINE_CHAINS.some((name) => table.has(name));
}

/** The bridges that take packets for any port from anybody: networks with the gateway mode nat-unprotected. */
export function unprotectedBridges(table: ChainTable): readonly string[] {
  return rulesOf(table, 'DOCKER').flatMap(
    (rule) => /^-A DOCKER ! -i (\S+) -o \1 -j ACCEPT$/.exec(rule)?.[1] ?? [],
  );
}

/** What was missing or different before our first change: what earlier passes have seen, and what the table shows. A
 *  policy that is not DROP is nothing that we could have set. */
export function lookAround(table: ChainTable, wanted: FilterWanted, before: FilterFound): FilterFound {
  const accepts = wanted.rules !== null;
  return {
    dockerUserMissing: before.dockerUserMissing || (accepts && !table.has(DOCKER_USER)),
    userJumpMissing: before.userJumpMissing || (accepts && !hasUserJump(table)),
    forwardPolicyAccept: dropsByPolicy(table) ? before.forwardPolicyAccept : wanted.policy === 'DROP',
  };
}

/** The lines between `*filter` and `COMMIT` that bring our part of the table to `wanted`; none if it is right. */
export function repair(
  table: ChainTable,
  wanted: FilterWanted,
  found: FilterFound = NOTHING_MISSING,
): readonly string[] {
  const lines = wanted.rules === null ? withdrawn(table) : accepts(table, wanted.rules);
  return [...lines, ...repairPolicy(table, wanted.policy, found)];
}

function repairPolicy(
  table: ChainTable,
  policy: FilterWanted['policy'],
  { forwardPolicyAccept }: FilterFound,
): readonly string[] {
  if (policy === 'DROP' && !dropsByPolicy(table)) return ['-P FORWARD DROP'];
  const isOurs = forwardPolicyAccept && dropsByPolicy(table);
  return policy === 'as-found' && isOurs ? ['-P FORWARD ACCEPT'] : [];
}

function accepts(table: ChainTable, rules: readonly string[]): readonly string[] {
  return [
    ...fill(table, FORWARD_CHAIN, rules),
    // Creates DOCKER-USER with -N, because declaring the chain would flush rules added since we looked.
    ...(table.has(DOCKER_USER) ? [] : [`-N ${DOCKER_USER}`]),
    ...jumpFirst(table, DOCKER_USER, FORWARD_CHAIN),
    ...userJump(table),
  ];
}

/** Lines that put FORWARD's jump to DOCKER-USER before the engine's rules. Rules of others may come before the jump. */
function userJump(table: ChainTable): readonly string[] {
  const rules = rulesOf(table, 'FORWARD');
  const at = rules.indexOf(`-A ${USER_JUMP}`);
  const engineAt = rules.findIndex((rule) => ENGINE_RULE.test(rule));
  if (at < 0 || (engineAt >= 0 && engineAt < at)) return userJumpAt(table, 0);
  return hasEngineRules(table) ? withoutExtraJumps(table) : [];
}

/**
 * Lines that leave only FORWARD's first jump to DOCKER-USER. Docker moves that jump by deleting and inserting it, and a
 * repair of ours between those two steps makes a second one.
 */
function withoutExtraJumps(table: ChainTable): readonly string[] {
  if (jumpsTo(table, 'FORWARD', DOCKER_USER).length < 2) return [];
  return userJumpAt(table, rulesOf(table, 'FORWARD').indexOf(`-A ${USER_JUMP}`));
}

/** Lines that replace FORWARD's jumps to DOCKER-USER by one at this index. */
function userJumpAt(table: ChainTable, index: number): readonly string[] {
  const deletions = jumpsTo(table, 'FORWARD', DOCKER_USER).map(() => `-D ${USER_JUMP}`);
  return [...deletions, `-I FORWARD ${index + 1} -j ${DOCKER_USER}`];
}

function withdrawn(table: ChainTable): readonly string[] {
  return withdraw(table, DOCKER_USER, FORWARD_CHAIN);
}

/**
 * Lines that take everything of ours away and put back what was found. An engine that came after us goes on using
 * DOCKER-USER. `forwards`: forwarding stays on, and so does the policy that guards it.
 */
export function restoreFound(table: ChainTable, found: FilterFound, forwards: boolean): readonly string[] {
  const lines = [...withdrawn(table), ...(forwards ? [] : repairPolicy(table, 'as-found', found))];
  if (hasEngineRules(table)) return [...lines, ...withoutExtraJumps(table)];
  const jumpGoes = found.userJumpMissing && hasUserJump(table);
  if (jumpGoes) lines.push(`-D ${USER_JUMP}`);
  if (found.dockerUserMissing && table.has(DOCKER_USER) && isUnused(table, jumpGoes))
    lines.push(`-X ${DOCKER_USER}`);
  return lines;
}

/** Whether DOCKER-USER holds nothing but our jump, and nothing but perhaps our own jump leads to it. */
function isUnused(table: ChainTable, jumpGoes: boolean): boolean {
  if (rulesOf(table, DOCKER_USER).length > jumpsTo(table, DOCKER_USER, FORWARD_CHAIN).length) return false;
  const references = [...table.values()]
    .flatMap(({ rules }) => rules)
    .filter((rule) => new RegExp(`-[jg] ${DOCKER_USER}$`).test(rule));
  return references.length === (jumpGoes ? 1 : 0);
}

function hasUserJump(table: ChainTable): boolean {
  return rulesOf(table, 'FORWARD').includes(`-A ${USER_JUMP}`);
}

/** Whether the policy of FORWARD drops each packet that no rule accepts. */
export function dropsByPolicy(table: ChainTable): boolean {
  return table.get('FORWARD')?.policy === 'DROP';
}
