/**
 * Notes the drop rules in DOCKER-USER that pod traffic bypasses. The agent guesses whether each rule is meant for pods,
 * so operators should see the result. Pure.
 */
import { subnetOf } from '../../../cluster/state/leases/lease.ts';
import { skippedDrops } from '../../../dataplane/firewall/inspection/skipped-drops.ts';
import {
  DOCKER_USER,
  memberAccepts,
  type Pods,
} from '../../../dataplane/firewall/rules/iptables/pod-chain.ts';
import { bridgeRanges } from '../../../lib/net/bridges.ts';
import { type ChainTable, IPTABLES } from '../../../linux/firewall/iptables/iptables-text.ts';
import { type HostRecord, isUnknown } from '../host-record.ts';

/** The most drops that are named for each address family. */
const NAMED_MAX = 20;

export function podNotes({ firewall, kernel, snapshot }: HostRecord): readonly string[] {
  if (isUnknown(firewall) || isUnknown(kernel) || snapshot?.own == null) return [];
  const { config, own } = snapshot;
  return firewall.value.iptables.flatMap(({ family, filter }) => {
    const network = family === 4 ? config.Network : config.IPv6Network;
    const subnet = subnetOf(own, family);
    if (network === undefined || subnet === null) return [];
    const bridges = bridgeRanges(kernel.value.state, [subnet]).map(({ bridge }) => bridge);
    return tableNotes(new Map(Object.entries(filter)), { ranges: [network], bridges }, IPTABLES[family]);
  });
}

function tableNotes(table: ChainTable, pods: Pods, tool: string): readonly string[] {
  const drops = skippedDrops(table, pods, NAMED_MAX + 1);
  if (drops.length === 0) return [];
  const notes = drops
    .slice(0, NAMED_MAX)
    .map((rules) => `Traffic between pods skips a drop (${tool} ${rules.join(', then ')}).`);
  if (drops.length > NAMED_MAX) notes.push(`It also skips further drops of ${tool}, which are not listed.`);
  notes.push(
    `If a skipped drop is meant for pods, insert a drop for just the unwanted connections, with the pods' addresses: "${tool} -I ${DOCKER_USER} -s SOURCE -d POD -p tcp --dport PORT -j DROP".`,
  );
  if (memberAccepts(table, pods)?.skippedFilter === null)
    notes.push(
      `Members and allowed sources skip the final drop of ${DOCKER_USER} in ${tool}. To keep them from a pod, add the drop with "${tool} -I ${DOCKER_USER}".`,
    );
  return notes;
}
