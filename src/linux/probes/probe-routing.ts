/** The values by which routes, routing rules, sockets and the firewall tell the probes of each path apart. Pure. */

import { DEFAULT_PORT } from '../../config/limits.ts';
import { MARKS } from '../firewall/marks.ts';

/** What sends a probe, and the kernel's reply to it, along one path. */
export interface ProbeRouting {
  /**
   * The type of service that selects the path in IPv4, where routes in the local table match it. That needs
   * no routing rule, which would slow down every route lookup of the host.
   */
  readonly tos: number;
  /**
   * The mark that selects the path in IPv6, whose routes cannot match a type of service. A routing rule with
   * the nominal `priority` leads such packets to `table`.
   */
  readonly mark: number;
  readonly table: number;
  readonly priority: number;
  /**
   * The UDP port of the probes between agents, and of their replies. The direct path uses a port that nobody opens
   * specifically, so that a cloud security group passes the probes only if it passes all container traffic. A security
   * group cannot look into a tunnel, so the tunnel uses the agents' port, which a host that filters its output allows.
   */
  readonly port: number;
}

/**
 * The source port and nflog group of agent probes. The source port differs from every path's `port`, so that no
 * stateful firewall takes a probe for a reply.
 */
export const AGENT_PROBES = { sourcePort: 61_000, logGroup: 6475 } as const;
const DISCARD_PORT = 9;

/** The bits of a packet's mark that tsflannel uses for IPv6 probes. */
export const PROBE_MARK_MASK: number = MARKS.directProbe.mask;
/**
 * The routing of each path's probes. A route compares only the three low bits of the DSCP. The DSCPs here are
 * 7 and 3, whose low bits match no standard class.
 */
export const PROBE_ROUTING = {
  direct: { tos: 0x1c, mark: MARKS.directProbe.value, table: 6473, priority: 64, port: DISCARD_PORT },
  tunnel: { tos: 0x0c, mark: MARKS.tunnelProbe.value, table: 6474, priority: 65, port: DEFAULT_PORT },
} as const satisfies Record<string, ProbeRouting>;
