/**
 * The part of the policy table that sets a firewall mark on packets which an `--egress` exception of their project
 * permits. It belongs in that table because on a named network only the source address tells the project, and that
 * table binds each address to its container. Pure.
 */

import { bridgeOf } from '../../../cluster/state/networks/named-network.ts';
import { exceptedProjects, limitsEgress } from '../../../config/restrictions.ts';
import { exceptionRules, IS_QUERY } from '../../../dataplane/firewall/rules/restricted/egress.ts';
import { PREROUTING } from '../../../linux/firewall/hooks.ts';
import { nftName } from '../../../linux/firewall/interface-names.ts';
import { clearMark, MARKS, setMark } from '../../../linux/firewall/marks.ts';
import {
  baseChain,
  type Chain,
  regularChain,
  type Table,
} from '../../../linux/firewall/nft/nft-description.ts';
import { anyOf, verdictMap } from '../../../linux/firewall/nft/nft-text.ts';
import type { PolicyNetwork } from '../policy-networks.ts';

const MARK = setMark(MARKS.excepted);
const UNMARK = clearMark(MARKS.excepted);

export function exceptionMarks(all: readonly PolicyNetwork[]): Omit<Table, 'family'> {
  const networks = all.filter((network) => limitsEgress(network) && exceptedProjects(network).length > 0);
  if (networks.length === 0) return { sets: [], chains: [] };
  const projects = networks.flatMap(projectsOf);
  const fromBridges = `iifname ${anyOf(networks.map(bridgeOf))}`;
  const lookUp = 'iifname . ip saddr vmap @tsf-excepted';
  return {
    sets: [
      verdictMap(
        'tsf-excepted',
        'ifname . ipv4_addr',
        projects.flatMap(({ senders }) => senders),
      ),
    ],
    chains: [
      ...projects.map(({ chain }) => chain),
      baseChain('tsf-mark-queries', PREROUTING.queryExceptions, [`${IS_QUERY} ${lookUp}`]),
      baseChain('tsf-mark', PREROUTING.egressExceptions, [`${fromBridges} ${UNMARK} ${lookUp}`]),
      // Clear the mark again, because to later chains the same bit means that a policy permits the packet.
      baseChain('tsf-unmark', PREROUTING.egressDone, [`${fromBridges} ${UNMARK}`]),
    ],
  };
}

function projectsOf(network: PolicyNetwork): readonly { chain: Chain; senders: readonly string[] }[] {
  const bridge = nftName(bridgeOf(network));
  return exceptedProjects(network).map((project, place) => {
    const chain = regularChain(`tsf-except-${network.id}-${place}`, exceptionRules(network, project, MARK));
    const members = network.local.filter((container) => container.project === project);
    return { chain, senders: members.map(({ address }) => `${bridge} . ${address} : goto ${chain.name}`) };
  });
}
