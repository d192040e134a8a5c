/** Describes the nftables table with which an entry sends new connections to the transit address of a target. Pure. */

import { numbersText, type PortRange } from '../../config/ports.ts';
import {
  REFUSAL,
  REFUSE_CHAIN,
  RETRY_CHAIN,
  RETRY_SETS,
} from '../../dataplane/firewall/rules/shared/resets.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { TRANSIT_DEVICE } from '../../linux/desired-state.ts';
import { OUTPUT, PREROUTING } from '../../linux/firewall/hooks.ts';
import { nftName } from '../../linux/firewall/interface-names.ts';
import { baseChain, type Chain, regularChain, type Table } from '../../linux/firewall/nft-description.ts';

export const PORTS_TABLE = 'tsflannel-ports';

export interface Forward extends PortRange {
  /** Null if the port keeps its number. */
  readonly targetPort: number | null;
  /** Whether a container of this host comes first. `addresses` then take over when Docker's rule is gone, also without an agent. */
  readonly isLocal: boolean;
  /** The transit addresses that get new connections, in a fixed order. */
  readonly addresses: readonly Ip[];
  /** Whether a refused connection may succeed when it is tried again. */
  readonly isRetried: boolean;
}

const DEVICE = nftName(TRANSIT_DEVICE);

/** `bases` are this host's base addresses, at which the cluster's probes and relayed packets arrive. */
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
    chosen: readonly Forward[],
  ): readonly Chain[] => [
    regularChain(`tsf-${name}`, [...exemptions, ...chosen.map(forwardRule)]),
    baseChain(`tsf-${name}-prerouting`, PREROUTING[stage], [`goto tsf-${name}`]),
    baseChain(`tsf-${name}-output`, OUTPUT[stage], [`goto tsf-${name}`]),
  ];
  const remote = forwards.filter(({ isLocal }) => !isLocal);
  const fallbacks = forwards.filter(({ isLocal, addresses }) => isLocal && addresses.length > 0);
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
  return [{ family: 'ip', sets: RETRY_SETS, chains }];
}

function retryRule(forward: Forward): string {
  const rule = `meta l4proto tcp ct original proto-dst ${numbersText(forward)} goto tsf-retry`;
  return forward.isLocal ? rule : `iifname ${DEVICE} ${rule}`;
}

/** The hash keeps all connections of one client on one target, which games and FTP rely on. */
function forwardRule(forward: Forward): string {
  const { protocol, addresses, targetPort } = forward;
  const match = `${protocol} dport ${numbersText(forward)}`;
  if (addresses.length === 0) return `${match} goto tsf-refuse`;
  const port = targetPort === null ? '' : `:${targetPort}`;
  if (addresses.length === 1) return `${match} dnat to ${addresses[0]}${port}`;
  const map = addresses.map((ip, index) => `${index} : ${ip}`).join(', ');
  return `${match} dnat to jhash ip saddr mod ${addresses.length} seed 0x1 map { ${map} }${port}`;
}
