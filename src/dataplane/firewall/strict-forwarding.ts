/**
 * Reads what firewalld permits with `StrictForwardPorts=yes`. Pure.
 *
 * With that setting, firewalld rejects every connection with destination NAT before it consults any zone or policy,
 * unless one of its own forward ports has the connection's original port number. The protocol and addresses of that
 * forward port are ignored.
 */

import type { Permit } from '../../api/problems/firewalld.ts';
import { PORT_MAX } from '../../config/limits.ts';
import { PORT_PROTOCOLS, type PortRange, rangeText, subtractRanges } from '../../config/ports.ts';
import { cidrBase } from '../../lib/net/cidr.ts';
import { type Ip, parseIp } from '../../lib/net/ip.ts';
import type { NftChain } from '../../linux/firewall/nft/nft-chains.ts';
import { TRANSIT_RANGE } from '../transit/addressing.ts';
import { FIREWALLD_TABLE } from './rules/foreign/firewalld-policy.ts';

export interface StrictHook {
  readonly permitted: readonly Omit<PortRange, 'protocol'>[];
  /** The single addresses to which rich rules limit forward ports. */
  readonly destinations: readonly Ip[];
}

/**
 * What firewalld permits at each hook. A hook is null if firewalld does not reject such connections there, or
 * has a rule that is not understood.
 */
export interface StrictForwarding {
  /** The hook for containers and other machines. */
  readonly forward: StrictHook | null;
  /** The hook for the programs of this host. */
  readonly output: StrictHook | null;
}

export const NOT_STRICT: StrictForwarding = { forward: null, output: null };

const PERMISSION = /^ct original proto-dst (\d+)(?:-(\d+))? accept$/;
const LIMITED_FORWARD_PORT = /\bip daddr (\S+) .*\bdnat\b/;

export function strictForwarding(chains: readonly NftChain[]): StrictForwarding {
  const own = chains.filter(({ table }) => table === FIREWALLD_TABLE);
  return {
    forward: strictHook(own, 'filter_FORWARD_dnat', 'nat_PRE_'),
    output: strictHook(own, 'filter_OUTPUT_dnat', 'nat_OUT_'),
  };
}

function strictHook(chains: readonly NftChain[], filter: string, natPrefix: string): StrictHook | null {
  const rules = chains.find(({ name }) => name === filter)?.rules ?? [];
  if (!rules.at(-1)?.startsWith('reject')) return null;
  const permitted = [];
  for (const rule of rules.slice(0, -1)) {
    const [, first, last = first] = PERMISSION.exec(rule) ?? [];
    if (first === undefined) return null;
    permitted.push({ first: Number(first), last: Number(last) });
  }
  const natRules = chains.filter(({ name }) => name.startsWith(natPrefix)).flatMap((chain) => chain.rules);
  const destinations = natRules.flatMap((rule) => parseIp(LIMITED_FORWARD_PORT.exec(rule)?.[1] ?? '') ?? []);
  return { permitted, destinations };
}

/** The parts of a range of original ports that are rejected. */
export function rejectedPorts(hook: StrictHook | null, range: PortRange): readonly PortRange[] {
  if (hook === null) return [];
  const { protocol } = range;
  return subtractRanges(
    range,
    hook.permitted.map((numbers) => ({ ...numbers, protocol })),
  );
}

export function allRejectedPorts(hook: StrictHook | null): readonly PortRange[] {
  return PORT_PROTOCOLS.flatMap((protocol) => rejectedPorts(hook, { protocol, first: 1, last: PORT_MAX }));
}

/**
 * The parameters of the advice on making firewalld permit forwarded ports. The advised rule needs an unused address,
 * so it gets the first address of the transit range, which is never assigned to a host.
 */
export function portPermit(ranges: readonly PortRange[]): Permit {
  return { unused: cidrBase(TRANSIT_RANGE), ports: [...new Set(ranges.map(rangeText))], isForHost: false };
}
