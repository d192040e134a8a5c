/**
 * Finds foreign rules that block every TCP and UDP connection between this host's containers and those of all
 * peers, on all ports and in both directions. Pings do not count. Each sample packet represents whole subnets, so
 * nothing is reported if a rule may admit even one container. Pure.
 */
import { groupBy } from '../../../lib/collections/group-by.ts';
import { type Cidr, cidrBase, cidrLast } from '../../../lib/net/cidr.ts';
import { type Ip, sortedByIp } from '../../../lib/net/ip.ts';
import { type Drop, findDrops, type Ruleset, undecidedRules } from './evaluator.ts';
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
  /** The drops that have stopped the connections so far, by their rule. */
  readonly drops: Map<string, Drop>;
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
  const search: Search = {
    rules,
    marks,
    local: spanOf(local, local),
    drops: new Map(),
    connectionsLeft: CONNECTIONS_MAX,
  };
  // On most hosts the first connection passes, which spares sorting the peers.
  if (!blocksPeers(search, peers.slice(0, 1))) return [];

  const sorted = sortedByIp(peers, ({ subnet }) => cidrBase(subnet));
  const byInterface = [...groupBy(sorted, ({ iface }) => iface).values()];
  if (!byInterface.every((behind) => blocksPeers(search, behind))) return [];

  const position = ({ place }: Drop): number => place.index ?? Number.MAX_SAFE_INTEGER;
  const drops = [...search.drops.values()].toSorted((a, b) => position(a) - position(b));
  return drops.map((drop) => ({ ...drop, scope: 'all' }));
}

/**
 * Whether all connections with these sorted peers are blocked. The peers are tested as one address span, which is
 * split in half if a connection with it may pass.
 */
function blocksPeers(search: Search, peers: readonly Side[]): boolean {
  const [first] = peers;
  if (first === undefined) return false;
  if (blocksSpan(search, spanOf(first, peers.at(-1) ?? first))) return true;
  if (peers.length === 1) return false;

  const half = Math.floor(peers.length / 2);
  return blocksPeers(search, peers.slice(0, half)) && blocksPeers(search, peers.slice(half));
}

function blocksSpan(search: Search, remote: Span): boolean {
  const { local } = search;
  return (['tcp', 'udp'] as const).every(
    (protocol) =>
      blocksAllPorts(search, { protocol, client: local, server: remote }) &&
      blocksAllPorts(search, { protocol, client: remote, server: local }),
  );
}

function blocksAllPorts(search: Search, connection: Connection): boolean {
  const blocks = (port: number | null): boolean => blocksPort(search, connection, port);
  // Two shortcuts avoid trying each port range: on an open host, the first port tried passes, and on most closed
  // hosts, a packet is dropped whatever its port (null).
  return blocks(PORT_MAX) && (blocks(null) || distinctPorts(search, connection).every(blocks));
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

/** Whether one of the connection's packets is certainly dropped. Records that drop in the search. */
function blocksPort(search: Search, connection: Connection, port: number | null): boolean {
  search.connectionsLeft -= 1;
  if (search.connectionsLeft < 0) return false;

  for (const packet of packetsOf(connection, port, search.marks)) {
    const drop = findDrops(search.rules, FORWARDING_HOOKS, packet).find(({ isCertain }) => isCertain);
    if (drop === undefined) continue;
    search.drops.set(drop.rule, drop);
    return true;
  }
  return false;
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
