/** The problem of a host firewall that drops the host's own outgoing packets, and all advice on how to allow them. */
import { groupBy } from '../../lib/collections/group-by.ts';
import { type Cidr, toCidr } from '../../lib/net/cidr.ts';
import type { Family } from '../../lib/net/ip.ts';
import type { Problem } from '../status.ts';
import { define, list } from './definition.ts';
import { isFirewalldRule } from './firewalld.ts';
import { iptablesPosition, keepAdvice, nftPosition, type RulePlace } from './rule-place.ts';

/** The packets that one accept rule lets out. */
export interface Accept {
  readonly family: Family;
  /** The destinations; null for any. */
  readonly to: Cidr | null;
  readonly protocol: 'ping' | 'tcp' | 'udp';
  readonly sourcePort?: number;
  readonly port?: number;
  /** The packet mark, in hex. */
  readonly mark?: string;
}

/** A rule or policy that drops outgoing packets, with the accept rule that would let them out. */
export interface OutgoingDrop {
  readonly rule: string;
  readonly place: RulePlace;
  /**
   * Which part of ufw drops the packets: its default policy, a rule added with the `ufw` command, or a rule in its
   * files. Null without ufw.
   */
  readonly ufw: 'default' | 'command' | 'file' | null;
  readonly accept: Accept;
}

/** The purposes of the packets that an agent sends to other hosts, with their words in messages. */
const PURPOSES = {
  probes: 'the probes that verify paths',
  tunnel: "the tunnel's packets",
  agent: "the agent's connections",
} as const;
export type Purpose = keyof typeof PURPOSES;

export interface ClosedOutput {
  readonly names: readonly string[];
  readonly drops: readonly (OutgoingDrop & { readonly purpose: Purpose })[];
}

/** The most commands in one piece of advice. The rest are shown once the user has run these. */
const COMMANDS_MAX = 16;

const DROPPED_PINGS = {
  purpose: 'probes',
  rule: 'iptables -t filter -P OUTPUT DROP',
  place: { tool: 'iptables', table: 'filter', chain: 'OUTPUT', index: null },
  ufw: null,
  accept: { family: 4, to: toCidr('10.5.0.0/16'), protocol: 'ping' },
} as const;

export const CLOSED_OUTPUT_PROBLEMS = {
  // Advisory, because the errors for a lost path or quorum are problems of their own.
  'host-firewall-limits-output': define<ClosedOutput>({
    title: 'Host firewall drops packets that this host sends',
    severity: 'warning',
    isAdvisory: true,
    check: 'D04',
    examples: [{ names: ['db-1'], drops: [DROPPED_PINGS] }],
    peers: ({ names }) => names,
    traits: ({ drops }) => ({ purposes: [...new Set(drops.map(({ purpose }) => purpose))] }),
    text: closedText,
    fix: ({ drops }) => acceptAdvice(drops),
  }),
};

function closedText({ names, drops }: ClosedOutput): string {
  const purposes = [...new Set(drops.map(({ purpose }) => purpose))];
  const packets = purposes.map((purpose) => PURPOSES[purpose]).join(', and ');
  const effect = purposes.includes('probes')
    ? ' Containers do not need the probes, but without them the agent cannot choose a path that works.'
    : '';
  return `A firewall rule on this host (${drops[0]?.rule}) drops new outgoing packets to ${list(names)}: ${packets}.${effect}`;
}

/** The peers to which this host's firewall drops the packets of `purpose`, according to `problems`. */
export function peersWithDrops(problems: readonly Problem[], purpose: Purpose): readonly string[] {
  return problems.flatMap(({ traits, peers = [] }) => (traits?.purposes?.includes(purpose) ? peers : []));
}

/** The commands that insert accept rules before the dropping rules, and how to make those rules survive a reboot. */
export function acceptAdvice(drops: readonly OutgoingDrop[]): string {
  if (drops.some(({ rule }) => isFirewalldRule(rule))) {
    const packets = [...new Set(drops.map(({ accept }) => acceptInWords(accept)))];
    return `In firewalld's policy for outgoing traffic, accept ${list(packets)}.`;
  }

  const commands = [...groupBy(drops, (drop) => ufwCommand(drop) ?? ruleCommand(drop))].slice(
    0,
    COMMANDS_MAX,
  );
  const temporary = commands.map(([, [drop]]) => drop).filter((drop) => ufwCommand(drop) === null);
  const keep = temporary.map((drop) => (drop.ufw === null ? keepAdvice(drop.place) : keepInUfw(drop.accept)));
  return [`Run ${commands.map(([command]) => `"${command}"`).join(', ')}.`, ...new Set(keep)].join(' ');
}

function acceptInWords({ to, protocol, sourcePort, port }: Accept): string {
  const packets = protocol === 'ping' ? 'pings' : protocol.toUpperCase();
  const from = sourcePort === undefined ? '' : ` from port ${sourcePort}`;
  return `${packets}${from}${to === null ? '' : ` to ${to}`}${port === undefined ? '' : ` on port ${port}`}`;
}

/** The `ufw` command that allows the dropped packets; null if there is none, as for pings and marks. */
function ufwCommand({ ufw, accept: { to, protocol, sourcePort, port } }: OutgoingDrop): string | null {
  if (ufw === null || ufw === 'file' || port === undefined) return null;
  const allow = ufw === 'command' ? 'prepend allow' : 'allow';
  const from = sourcePort === undefined ? '' : ` from any port ${sourcePort}`;
  return `ufw ${allow} out${from} to ${to ?? 'any'} port ${port} proto ${protocol}`;
}

function keepInUfw({ family }: Accept): string {
  const [tool, chain, file] =
    family === 4
      ? ['iptables', 'ufw-before-output', 'before.rules']
      : ['ip6tables', 'ufw6-before-output', 'before6.rules'];
  return `To keep a rule of ${tool}, add it to ${chain} in /etc/ufw/${file}.`;
}

function ruleCommand({ place, accept }: OutgoingDrop): string {
  const words =
    place.tool === 'nft'
      ? [nftPosition(place), ...nftMatches(accept), 'accept']
      : [iptablesPosition(place), ...iptablesMatches(accept), '-j ACCEPT'];
  return words.join(' ');
}

function nftMatches({ family, to, protocol, sourcePort, port, mark }: Accept): readonly string[] {
  return [
    ...(to === null ? [] : [`${family === 4 ? 'ip' : 'ip6'} daddr ${to}`]),
    ...(protocol === 'ping' ? [`${family === 4 ? 'icmp' : 'icmpv6'} type echo-request`] : []),
    ...(sourcePort === undefined ? [] : [`${protocol} sport ${sourcePort}`]),
    ...(port === undefined ? [] : [`${protocol} dport ${port}`]),
    ...(mark === undefined ? [] : [`meta mark ${mark}`]),
  ];
}

function iptablesMatches({ family, to, protocol, sourcePort, port, mark }: Accept): readonly string[] {
  const icmp = family === 4 ? 'icmp' : 'icmpv6';
  return [
    ...(to === null ? [] : [`-d ${to}`]),
    protocol === 'ping' ? `-p ${icmp} --${icmp}-type echo-request` : `-p ${protocol}`,
    ...(sourcePort === undefined ? [] : [`--sport ${sourcePort}`]),
    ...(port === undefined ? [] : [`--dport ${port}`]),
    ...(mark === undefined ? [] : [`-m mark --mark ${mark}`]),
  ];
}
