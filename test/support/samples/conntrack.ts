/** Conntrack entries, for the tests of the features that delete them. */
import { toIp } from '../../../src/lib/net/ip.ts';
import {
  type ConntrackEntry,
  CT_STATUS,
  IP_PROTOCOL,
} from '../../../src/linux/netlink/conntrack/conntrack.ts';

const CLIENT_PORT = 40_000;

export interface FlowOptions {
  /** The `ADDRESS:PORT` to which NAT has sent the flow. */
  readonly natTo?: string;
  readonly from?: string;
  readonly hasReply?: boolean;
}

/** A client's flow to `ADDRESS:PORT`. By default it has no NAT, and has seen a reply. */
export function flow(
  protocolName: 'tcp' | 'udp',
  to: string,
  { natTo = to, from = '203.0.113.5', hasReply = true }: FlowOptions = {},
): ConntrackEntry {
  const protocol = IP_PROTOCOL[protocolName];
  const client = toIp(from);
  const [dst, dstPort] = split(to);
  const [server, serverPort] = split(natTo);
  return {
    original: { protocol, src: client, srcPort: CLIENT_PORT, dst: toIp(dst), dstPort },
    reply: { protocol, src: toIp(server), srcPort: serverPort, dst: client, dstPort: CLIENT_PORT },
    status: (hasReply ? CT_STATUS.seenReply : 0) | (natTo === to ? 0 : CT_STATUS.dstNat),
    timeout: 120,
    tcpState: null,
  };
}

function split(endpoint: string): readonly [address: string, port: number] {
  const colon = endpoint.lastIndexOf(':');
  return [endpoint.slice(0, colon), Number(endpoint.slice(colon + 1))];
}
