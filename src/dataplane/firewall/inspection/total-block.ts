/**
 * Finds foreign rules that block every TCP and UDP connection between this host's containers and those of all
 * peers, on all ports and in both directions. Pings do not count. Each sample packet represents whole subnets, so
 * nothing is reported if a rule may admit even one container. The same search shows that a chain passes all of TCP. Pure.
 */
import { groupBy } from '../../../lib/collections/group-by.ts';
import { type Cidr, cidrBase, cidrLast } from '../../../lib/net/cidr.ts';
import { type Ip, sortedByIp } from '../../../lib/net/ip.ts';
import type { BaseChain } from './base-chains.ts';
import { certainlyPasses, type Drop, findDrops, type Ruleset, undecidedRules } from './evaluator.ts';
import { type Packet, parsePorts } from './packet-match.ts';
import { FORWARDING_HOOKS, type ScopedDrop } from './peer-drops.ts';

/** The client's port in sample packets. It represents Linux's ephemeral ports. */
const CLIENT_PORT = 49_151;
const PORT_MAX = 65_535;
/** The most connections that one search tries. Each costs a few passes over the rules. Beyond it, nothing is reported. */
const CONNECTIONS_MAX = 512;

/** A host's subnet, and the interface of this host that leads there; null if that is not known. */
export interface Side {
  readonly subnet: Cidr;
  readonly iface: string | null;
}

/** All addresses from `first` to `last` behind one interface. */
interface Span {
  readonly first: Ip;
  readonly last: Ip;
  readonly iface: string | null;
}

export type Marks = Pick<Packet, 'mark' | 'unsetMark'>;

interface Search {
  readonly rules: Ruleset;
  readonly marks: Marks;
  readonly local: Span;
  readonly protocols: readonly Connection['protocol'][];
  /** What must be true of the packets of each connection. */
  readonly holds: (packets: readonly Packet[]) => boolean;
  connectionsLeft: number;
}

interface Connection {
  readonly client: Span;
  readonly server: Span;
  readonly protocol: 'tcp' | 'udp';
}

/** The drops that together stop every connection, with the earliest rule first. None if any connection may pass. */
export function totalBlock(
  rules: Ruleset,
  local: Side,
  peers: readonly Side[],
  marks: Marks = {},
): readonly ScopedDrop[] {
  const drops = new Map<string, Drop>();
  const isDropped = (packet: Packet): boolean => {
    const drop = findDrops(rules, FORWARDING_HOOKS, packet).find(({ isCertain }) => isCertain);
    if (drop !== undefined) drops.set(drop.rule, drop);
    return drop !== undefined;
  };
  const holds: Search['holds'] = (packets) => packets.some(isDropped);
  if (!holdsForAll({ rules, marks, protocols: ['tcp', 'udp'], holds }, local, peers)) return [];

  const position = ({ place }: Drop): number => place.index ?? Number.MAX_SAFE_INTEGER;
  const sorted = [...drops.values()].toSorted((a, b) => position(a) - position(b));
  return sorted.map((drop) => ({ ...drop, scope: 'all' }));
}

/** Whether one base chain of `rules` certainly passes every TCP connection with all peers, in both directions. */
export function passesAllTcp(
  rules: Ruleset,
  base: BaseChain,
  local: Side,
  peers: readonly Side[],
  marks: Marks = {},
): boolean {
  const holds: Search['holds'] = (packets) =>
    packets.every((packet) => certainlyPasses(base, { ...packet, isForHost: false }));
  return holdsForAll({ rules, marks, protocols: ['tcp'], holds }, local, peers);
}

function holdsForAll(
  claim: Omit<Search, 'local' | 'connectionsLeft'>,
  local: Side,
  peers: readonly Side[],
): boolean {
  const search: Search = { ...claim, local: spanOf(local, local), connectionsLeft: CONNECTIONS_MAX };
  // On most hosts the first connection disproves the claim, which spares sorting the peers.
  if (!holdsForPeers(search, peers.slice(0, 1))) return false;

  const sorted = sortedByIp(peers, ({ subnet }) => cidrBase(subnet));
  return [...groupBy(sorted, ({ iface }) => iface).values()].every((behind) => holdsForPeers(search, behind));
}

/** Tests these sorted peers as one address span, which is split in half if the claim may be false for it. */
function holdsForPeers(search: Search, peers: readonly Side[]): boolean {
  const [first] = peers;
  if (first === undefined) return false;
  if (holdsForSpan(search, spanOf(first, peers.at(-1) ?? first))) return true;
  if (peers.length === 1) return false;

  const half = Math.floor(peers.length / 2);
  return holdsForPeers(search, peers.slice(0, half)) && holdsForPeers(search, peers.slice(half));
}

function holdsForSpan(search: Search, remote: Span): boolean {
  const { local, protocols } = search;
  return protocols.every(
    (protocol) =>
      holdsForPorts(search, { protocol, client: local, server: remote }) &&
      holdsForPorts(search, { protocol, client: remote, server: local }),
  );
}

function holdsForPorts(search: Search, connection: Connection): boolean {
  const holds = (port: number | null): boolean => {
    search.connectionsLeft -= 1;
    return search.connectionsLeft >= 0 && search.holds(packetsOf(connection, port, search.marks));
  };
  // Two shortcuts avoid trying each port range: usually the first port tried disproves the claim, or it holds
  // whatever the packet's port (null).
  return holds(PORT_MAX) && (holds(null) || distinctPorts(search, connection).every(holds));
}

/** One server port for each range of ports that the rules treat alike. */
function distinctPorts({ rules, marks }: Search, connection: Connection): readonly number[] {
  const ranges = packetsOf(connection, null, marks)
    .flatMap((packet) => undecidedRules(rules, FORWARDING_HOOKS, packet))
    .flatMap(({ conditions }) => conditions)
    .filter(({ field }) => field === 'port' || field === 'sourcePort')
    .flatMap(({ values }) => values ?? [])
    .flatMap((value) => parsePorts(value) ?? []);
  const starts = new Set([1, ...ranges.flatMap(({ first, last }) => [first, last + 1])]);
  return [...starts].filter((port) => port >= 1 && port < PORT_MAX);
}

/** The packets that a connection needs: the request, the reply, and for TCP the end of the handshake. */
function packetsOf(
  { client, server, protocol }: Connection,
  port: number | null,
  marks: Marks,
): readonly Packet[] {
  const common = { ...marks, protocol };
  const toServer = { ...common, ...between(client, server), port, sourcePort: CLIENT_PORT };
  const toClient = {
    ...common,
    ...between(server, client),
    port: CLIENT_PORT,
    ...(port !== null && { sourcePort: port }),
  };
  const exchange: readonly Packet[] = [
    { ...toServer, state: 'new' },
    { ...toClient, state: 'established' },
  ];
  return protocol === 'udp' ? exchange : [...exchange, { ...toServer, state: 'established' }];
}

function between(from: Span, to: Span): Pick<Packet, 'src' | 'srcLast' | 'dst' | 'dstLast' | 'in' | 'out'> {
  return {
    src: from.first,
    srcLast: from.last,
    in: from.iface,
    dst: to.first,
    dstLast: to.last,
    out: to.iface,
  };
}

function spanOf(first: Side, last: Side): Span {
  return { first: cidrBase(first.subnet), last: cidrLast(last.subnet), iface: first.iface };
}
