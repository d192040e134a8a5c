/**
 * The iptables chains that accept the packets of the transit tunnel, which carries forwarded ports between
 * hosts. The tunnel's nftables table has already checked them. On the container's host, Docker's own rules
 * accept the connections. Pure.
 */
import { hostCidr } from '../../../../lib/net/cidr.ts';
import {
  type ChainTable,
  fill,
  jumpsTo,
  rulesOf,
  withdraw,
} from '../../../../linux/firewall/iptables/iptables-text.ts';
import type { FirewallTransit } from '../config.ts';

const FORWARD_CHAIN = 'TSFLANNEL-PORTS';
const INPUT_CHAIN = 'TSFLANNEL-TRANSIT';

/**
 * The iptables-restore lines for both chains; without `transit` they remove the chains. They insert by rule
 * number in `table`, so they must precede other changes.
 */
export function repairTransit(table: ChainTable, transit: FirewallTransit | undefined): readonly string[] {
  if (transit === undefined)
    return [...withdraw(table, 'FORWARD', FORWARD_CHAIN), ...withdraw(table, 'INPUT', INPUT_CHAIN)];
  const { device, range, port, local, peers } = transit;
  const forwarded = [`-d ${range} -o ${device} -j ACCEPT`, `-s ${range} -i ${device} -j ACCEPT`];
  // There is one ACCEPT rule per peer, so unrelated packets return first instead of traversing them all.
  const outer = [
    '! -p udp -j RETURN',
    `-p udp -m udp ! --dport ${port} -j RETURN`,
    ...peers.map(
      (peer) => `-s ${hostCidr(peer)} -d ${hostCidr(local)} -p udp -m udp --dport ${port} -j ACCEPT`,
    ),
  ];
  return [
    ...fillChain(table, FORWARD_CHAIN, forwarded),
    ...jumpAfterDocker(table),
    ...fillChain(table, INPUT_CHAIN, outer),
    ...(jumpsTo(table, 'INPUT', INPUT_CHAIN).length === 0 ? [`-I INPUT 1 -j ${INPUT_CHAIN}`] : []),
  ];
}

function fillChain(table: ChainTable, chain: string, bodies: readonly string[]): readonly string[] {
  const rules = bodies.map((body) => `-A ${chain} ${body}`);
  return fill(table, chain, rules);
}

/**
 * The lines that put the jump to TSFLANNEL-PORTS right after Docker's jumps. As for a published port, bans in
 * DOCKER-USER and the isolation of internal networks then apply, and a final REJECT in FORWARD does not.
 */
function jumpAfterDocker(table: ChainTable): readonly string[] {
  const jump = `-A FORWARD -j ${FORWARD_CHAIN}`;
  const isDockers = (rule: string): boolean => rule.includes(' -j DOCKER');
  const rules = rulesOf(table, 'FORWARD');
  if (rules.indexOf(jump) > rules.findLastIndex(isDockers)) return [];
  const position = rules.filter((rule) => rule !== jump).findLastIndex(isDockers) + 1;
  const deletions = jumpsTo(table, 'FORWARD', FORWARD_CHAIN).map(() => `-D FORWARD -j ${FORWARD_CHAIN}`);
  return [...deletions, `-I FORWARD ${position + 1} -j ${FORWARD_CHAIN}`];
}
