/**
 * Parses the table `docker-bridges` of Docker's nftables backend (29 and later), as far as it affects packets to this
 * host's subnet. Our accept rules cannot override that table. Docker accepts packets that carry the mark set in its
 * `bridge-accept-fwmark`, and only its option `allow-direct-routing` removes its drops in raw-PREROUTING. Text that is
 * not understood is ignored. Pure.
 */

import { type Cidr, hostCidr, parseCidr } from '../../../lib/net/cidr.ts';
import { parseIp } from '../../../lib/net/ip.ts';
import { MARKS, type Mark } from '../../../linux/firewall/marks.ts';
import type { NftChain } from '../../../linux/firewall/nft/nft-chains.ts';
import { DOCKER_BRIDGES } from '../../../runtime/names.ts';
import type { DockerBridges } from '../rules/foreign/kernel-rules.ts';

export const DOCKER_TABLE = 'docker-bridges';
/** The prefix of the chains for packets that go into a bridge. The bridge's name follows. */
const IN_CHAIN = 'filter-forward-in__';
const IFACE = /^[^\s"/]{1,15}$/;

/**
 * Guesses the state of Docker's table if nft cannot list it, from its family's chains without their rules.
 * The table may accept any sender, so all its bridges get the ingress filter. Its mark is taken to be the one last
 * seen, or else the advised one.
 */
export function assumeDockerBridges(chains: readonly NftChain[], lastMark: Mark | null): DockerBridges {
  const named = parseDockerBridges(chains)?.bridges ?? [];
  return {
    bridges: [...new Set([...DOCKER_BRIDGES, ...named])],
    acceptMark: lastMark ?? MARKS.dockerAccepts,
    dropsUnpublished: false,
    unprotected: DOCKER_BRIDGES,
    directDrops: [],
  };
}

/** Parses the chains of Docker's table; null if there are none. */
export function parseDockerBridges(chains: readonly NftChain[]): DockerBridges | null {
  if (chains.length === 0) return null;
  const raw = chains.find(({ name }) => name === 'raw-PREROUTING')?.rules ?? [];
  const inbound = chains
    .filter(({ name }) => name.startsWith(IN_CHAIN))
    .map(({ name, rules }) => ({ bridge: name.slice(IN_CHAIN.length), rules, last: rules.at(-1) ?? '' }))
    .filter(({ bridge }) => IFACE.test(bridge));
  const marks = inbound.flatMap(({ rules }) => rules).map(parseAcceptMark);
  return {
    bridges: inbound.map(({ bridge }) => bridge),
    acceptMark: marks.find((mark) => mark !== null) ?? null,
    dropsUnpublished: inbound.some(({ last }) => /^(counter (packets \d+ bytes \d+ )?)?drop\b/.test(last)),
    unprotected: inbound
      .filter(({ last }) => /comment "UNPROTECTED"$/.test(last))
      .map(({ bridge }) => bridge),
    directDrops: raw.flatMap((rule) => parseDirectDrop(rule) ?? []),
  };
}

/** Whether a rule leads to Docker's chains for a bridge, whose drops `parseDockerBridges` finds. */
export function isBridgeDispatch(table: string, rule: string): boolean {
  return table === DOCKER_TABLE && /^[io]ifname vmap @/.test(rule);
}

function parseAcceptMark(rule: string): Mark | null {
  const [, masked, value] =
    /^meta mark (?:& (0x[0-9a-f]{8}) == )?(0x[0-9a-f]{8}) .*\baccept\b/.exec(rule) ?? [];
  if (value === undefined) return null;
  return { value: Number(value), mask: masked === undefined ? 0xffff_ffff : Number(masked) };
}

function parseDirectDrop(rule: string): Cidr | undefined {
  const [, text = ''] = /^ip6? daddr (\S+) iifname != .*\bdrop\b/.exec(rule) ?? [];
  const ip = parseIp(text);
  return ip === undefined ? parseCidr(text) : hostCidr(ip);
}
