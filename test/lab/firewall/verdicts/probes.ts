/** The packets whose verdicts are compared: from every sender to every address, with true and with forged sources. Pure. */
import { FAMILIES, type Family, type Ip, ipFromBytes } from '../../../../src/lib/net/ip.ts';
import {
  isIpv6,
  PROTOCOL,
  protocolOf,
  TCP_FLAG,
  tcpPacket,
  udpPacket,
} from '../../../support/lab/crafted-packets.ts';
import {
  addressIn,
  containersOf,
  type Endpoint,
  EXTERNAL,
  GATEWAY,
  HOST,
  LATE,
  type Layout,
  LOOPBACK,
  MEMBER,
  NAMED_NETWORKS,
  REMOTE,
  REMOTE_BACK,
  REMOTE_FRONT,
  REPLICA,
  UNHELD,
  UNLEASED,
} from './layout.ts';

/** Every probe and reply has this DSCP value, and the agents' own packets do not. */
export const PROBE_DSCP = 42;
export const TUNNEL_PORT = 8472;
const TAG_BYTES = 8;
const TAG_START = 'prob';
const SEQUENCE = 1_000;

interface Kind {
  readonly name: string;
  readonly port: number;
  /** The TCP flags of the probe, and of the reply if there is one. Left out for UDP. */
  readonly tcp?: { readonly flags: number; readonly reply: number | null };
  /** The name in a DNS query. */
  readonly query?: string;
}

const { syn, ack, rst } = TCP_FLAG;
const DATAGRAM: Kind = { name: 'datagram', port: 80 };
const CLUSTER_QUERY: Kind = { name: 'cluster query', port: 53, query: 'peer.tsflannel.internal' };
const KINDS: readonly Kind[] = [
  DATAGRAM,
  CLUSTER_QUERY,
  { name: 'other query', port: 53, query: 'www.example.org' },
  { name: 'connection', port: 80, tcp: { flags: syn, reply: syn | ack } },
  { name: 'refused connection', port: 81, tcp: { flags: syn, reply: rst | ack } },
  { name: 'DNS connection', port: 53, tcp: { flags: syn, reply: syn | ack } },
  { name: 'stray reset', port: 80, tcp: { flags: rst, reply: null } },
];
/** The tunnel bypass must not open this port of containers. */
const TO_TUNNEL_PORT: Kind = { name: 'datagram to port 8472', port: TUNNEL_PORT };
const FORGED_KINDS: readonly Kind[] = [DATAGRAM, CLUSTER_QUERY];

export interface Probe {
  /** Such as `IPv4 datagram from web to remote`, or `... from external as web to remote`. */
  readonly name: string;
  /** Probes of one class have the same sort of sender, and the same family. */
  readonly class: string;
  readonly link: string;
  /** Whether it is sent inside a VXLAN packet to the host, from the link's own address. */
  readonly isTunnelled: boolean;
  readonly from: Ip;
  readonly to: Ip;
  readonly kind: Kind;
}

/** The addresses and ports of a packet as it has arrived. */
export interface Flow {
  readonly from: Ip;
  readonly to: Ip;
  readonly ports: readonly [from: number, to: number];
}

interface Sender {
  readonly name: string;
  readonly class: string;
  readonly link: string;
  readonly isTunnelled: boolean;
  readonly source: Endpoint;
  readonly kinds: readonly Kind[];
}

export function probesOf(layout: Layout, services: readonly Endpoint[]): readonly Probe[] {
  const containers = containersOf(layout);
  const ifNamed = (...endpoints: readonly Endpoint[]): readonly Endpoint[] =>
    layout.hasNamedNetworks ? endpoints : [];
  const hasTunnel = layout.path === 'vxlan';
  const remote = [REMOTE, ...ifNamed(REMOTE_FRONT, REMOTE_BACK)];
  const real = [...containers, MEMBER, EXTERNAL, ...remote];
  const targets = [...real, HOST, GATEWAY, LOOPBACK, UNLEASED, ...services];
  const honest = real.map((source): Sender => {
    return {
      name: source.name,
      class: classOf(source, layout),
      link: source.link ?? '',
      isTunnelled: hasTunnel && remote.includes(source),
      source,
      kinds: hasTunnel ? [...KINDS, TO_TUNNEL_PORT] : KINDS,
    };
  });
  // One container of each bridge is enough to forge, and to be impersonated.
  const distinct = real.filter((one) => one !== LATE && one !== REPLICA);
  const forged = [...new Set(distinct.flatMap(({ link }) => link ?? []))].flatMap((link) =>
    [...distinct, UNLEASED, ...ifNamed(...UNHELD)]
      .filter((source) => source.link !== link)
      .map((source) => ({
        name: `${link} as ${source.name}`,
        class: 'forged',
        link,
        isTunnelled: false,
        source,
        kinds: FORGED_KINDS,
      })),
  );
  // The peer may forge any inner source. For the others, it is enough to pose as the peer's containers.
  const forgedInTunnel = forged
    .filter(({ link, source }) => hasTunnel && (link === 'peer' || remote.includes(source)))
    .map((sender) => ({ ...sender, name: `${sender.name} in VXLAN`, isTunnelled: true }));
  return FAMILIES.flatMap((family) =>
    [...honest, ...forged, ...forgedInTunnel].flatMap((sender) =>
      targets.flatMap((target) => probesBetween(sender, target, family)),
    ),
  );
}

function classOf(source: Endpoint, layout: Layout): string {
  const network = containersOf(layout).find((one) => one === source)?.network;
  if (network === undefined) return source.name;
  return NAMED_NETWORKS.includes(network) ? 'named network' : `${network} network`;
}

function probesBetween(sender: Sender, target: Endpoint, family: Family): readonly Probe[] {
  const [from, to] = [addressIn(sender.source, family), addressIn(target, family)];
  if (from === undefined || to === undefined || from === to) return [];
  return sender.kinds.map((kind) => ({
    name: `IPv${family} ${kind.name} from ${sender.name} to ${target.name}`,
    class: `IPv${family} ${sender.class}`,
    link: sender.link,
    isTunnelled: sender.isTunnelled,
    from,
    to,
    kind,
  }));
}

/** The packet of a probe. It ends with `tag`, which no NAT changes. */
export function requestPacket({ from, to, kind }: Probe, sourcePort: number, tag: number): Buffer {
  const header = { from, to, tos: PROBE_DSCP << 2 };
  const ports = [sourcePort, kind.port] as const;
  if (kind.tcp !== undefined)
    return tcpPacket(
      header,
      { ports, sequence: SEQUENCE, acknowledged: 0, flags: kind.tcp.flags },
      tagBytes(tag),
    );
  const query = kind.query === undefined ? [] : [paddedQuery(kind.query)];
  return udpPacket(header, ports, Buffer.concat([...query, tagBytes(tag)]));
}

/** What the receiver of a probe replies; null if nothing. */
export function replyPacket({ kind }: Probe, arrived: Flow, tag: number): Buffer | null {
  const header = { from: arrived.to, to: arrived.from, tos: PROBE_DSCP << 2 };
  const ports = [arrived.ports[1], arrived.ports[0]] as const;
  if (kind.tcp === undefined)
    return kind.query === undefined ? udpPacket(header, ports, tagBytes(tag)) : null;
  if (kind.tcp.reply === null) return null;
  // The kernel's refusals have the sequence number 0, by which the agent's rules know them.
  return tcpPacket(
    header,
    { ports, sequence: 0, acknowledged: SEQUENCE + 1, flags: kind.tcp.reply },
    tagBytes(tag),
  );
}

/** The tag at the end of a packet, or of its payload; null if it has none. */
export function tagOf(bytes: Buffer): number | null {
  const at = bytes.length - TAG_BYTES;
  const isTagged = at >= 0 && bytes.toString('latin1', at, at + TAG_START.length) === TAG_START;
  return isTagged ? bytes.readUInt32BE(at + TAG_START.length) : null;
}

/** Null for other packets than TCP and UDP, such as an ICMP error that quotes a probe. */
export function flowOf(packet: Buffer): Flow | null {
  const protocol = protocolOf(packet);
  if (protocol !== PROTOCOL.tcp && protocol !== PROTOCOL.udp) return null;
  const [at, length] = isIpv6(packet) ? [8, 16] : [12, 4];
  const end = at + 2 * length;
  return {
    from: ipFromBytes(packet, at, at + length),
    to: ipFromBytes(packet, at + length, end),
    ports: [packet.readUInt16BE(end), packet.readUInt16BE(end + 2)],
  };
}

function tagBytes(tag: number): Buffer {
  const bytes = Buffer.alloc(TAG_BYTES, TAG_START);
  bytes.writeUInt32BE(tag, TAG_START.length);
  return bytes;
}

/** A query for an IPv4 address, up to the content of an EDNS padding option that has room for the tag. */
function paddedQuery(name: string): Buffer {
  const header = [0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1];
  const labels = name.split('.').flatMap((label) => [label.length, ...Buffer.from(label)]);
  const question = [...labels, 0, 0, 1, 0, 1];
  const options = [0, 0, 41, 4, 0, 0, 0, 0, 0, 0, 4 + TAG_BYTES, 0, 12, 0, TAG_BYTES];
  return Buffer.from([...header, ...question, ...options]);
}
