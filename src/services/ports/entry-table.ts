/**
 * Describes the nftables table with which an entry host, where outside clients connect to a forwarded port, sends new
 * connections on to a target host. A transit address is a target's address in the tunnel between the two. Pure.
 */

import { numbersText, type PortRange } from '../../config/ports.ts';
import {
  REFUSAL,
  REFUSE_CHAIN,
  RETRY_CHAIN,
  RETRY_SETS,
} from '../../dataplane/firewall/rules/common/resets.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { TRANSIT_DEVICE } from '../../linux/desired-state.ts';
import { OUTPUT, PREROUTING } from '../../linux/firewall/hooks.ts';
import { nftName } from '../../linux/firewall/interface-names.ts';
import { baseChain, type Chain, regularChain, type Table } from '../../linux/firewall/nft/nft-description.ts';
import { hashedDnat, type RuleWithSets } from '../../linux/firewall/nft/nft-text.ts';

export const PORTS_TABLE = 'tsflannel-ports';

export interface Forward extends PortRange {
  /** The port on the target; null if the port keeps its number. */
  readonly targetPort: number | null;
  /**
   * Whether a local container gets the connections. `addresses` are then a fallback, which takes over when Docker's
   * NAT rule is gone, even if no agent runs.
   */
  readonly isLocal: boolean;
  /** The transit addresses that get new connections, in a fixed order. */
  readonly addresses: readonly Ip[];
  /** Whether a refused connection may succeed when it is tried again. */
  readonly isRetried: boolean;
}

const DEVICE = nftName(TRANSIT_DEVICE);

/**
 * The table for these forwards. `bases` are the base addresses of this host's subnets. UDP to them is not
 * forwarded, because the cluster's probes and relayed packets arrive there.
 */
export function entryTables(forwards: readonly Forward[], bases: readonly Ip[]): readonly Table[] {
  if (forwards.length === 0) return [];
  const exemptions = [
    `iifname ${DEVICE} accept`,
    'ip daddr 127.0.0.0/8 accept',
    'fib daddr type != local accept',
    ...bases.map((base) => `ip daddr ${base} meta l4proto udp accept`),
  ];
  const natChains = (
    name: string,
    stage: 'forwardedPorts' | 'portFallbacks',
    chosen: readonly RuleWithSets[],
  ): readonly Chain[] => [
    regularChain(`tsf-${name}`, [...exemptions, ...chosen.map(({ rule }) => rule)]),
    baseChain(`tsf-${name}-prerouting`, PREROUTING[stage], [`goto tsf-${name}`]),
    baseChain(`tsf-${name}-output`, OUTPUT[stage], [`goto tsf-${name}`]),
  ];
  const remote = forwards.filter(({ isLocal }) => !isLocal).map(forwardRule);
  const fallbacks = forwards
    .filter(({ isLocal, addresses }) => isLocal && addresses.length > 0)
    .map(forwardRule);
  const retries = forwards
    .filter(({ protocol, isRetried }) => protocol === 'tcp' && isRetried)
    .map(retryRule);
  const chains = [
    REFUSE_CHAIN,
    ...natChains('before-docker', 'forwardedPorts', remote),
    ...natChains('after-docker', 'portFallbacks', fallbacks),
    RETRY_CHAIN,
    regularChain('tsf-refusals', retries),
    baseChain('tsf-replies', PREROUTING.resets, [`${REFUSAL} goto tsf-refusals`]),
  ];
  const maps = [...remote, ...fallbacks].flatMap(({ sets }) => sets);
  return [{ family: 'ip', sets: [...RETRY_SETS, ...maps], chains }];
}

function retryRule(forward: Forward): string {
  const rule = `meta l4proto tcp ct original proto-dst ${numbersText(forward)} goto tsf-retry`;
  return forward.isLocal ? rule : `iifname ${DEVICE} ${rule}`;
}

/**
 * The rule that sends a port's connections to its targets. The hash keeps all connections of one client on
 * one target, which games and FTP rely on.
 */
function forwardRule(forward: Forward): RuleWithSets {
  const { protocol, first, addresses, targetPort } = forward;
  const match = `${protocol} dport ${numbersText(forward)}`;
  if (addresses.length === 0) return { sets: [], rule: `${match} goto tsf-refuse` };
  const { sets, rule } = hashedDnat(`tsf-targets-${protocol}-${first}`, 'ip saddr', addresses);
  const port = targetPort === null ? '' : `:${targetPort}`;
  return { sets, rule: `${match} ${rule}${port}` };
}
