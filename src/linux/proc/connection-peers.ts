/**
 * Finds the IPv4 peers with which this host has open connections. Sockets show the host's own, even idle ones that predate
 * connection tracking. Conntrack adds those of containers, and those of unconnected UDP sockets such as a VPN's.
 */
import { open } from 'node:fs/promises';
import { endianness } from 'node:os';
import { deadline } from '../../lib/async/deadline.ts';
import { type Ip, ipFamily, ipFromBytes, maskIp } from '../../lib/net/ip.ts';
import { KernelError } from '../kernel.ts';
import { type ConntrackEntry, CT_STATUS, TCP_STATE } from '../netlink/conntrack/conntrack.ts';
import { scanConntrack } from '../netlink/conntrack/conntrack-table.ts';

const SOCKET_TABLES = ['/proc/net/tcp', '/proc/net/tcp6', '/proc/net/udp', '/proc/net/udp6'];
/** Matches an established socket whose addresses are IPv4 or IPv4-mapped, and captures both. */
const SOCKET = /^ *\d+: (?:0{16}(?:FFFF0000|0000FFFF))?(\w{8}):\w{4} (?:\w{24})?(\w{8}):\w{4} 01 /;
/**
 * A search ends with what it has found after this time, or after this many conntrack entries. `ENTRIES_MAX` also limits
 * the connections that are returned.
 */
const SEARCH_MS = 2_000;
const ENTRIES_MAX = 500_000;

export interface Connection {
  /** The address of this host. */
  readonly local: Ip;
  readonly peer: Ip;
}

/** One peer for each /24 that has one of the connections. */
export function peersOf(connections: readonly Connection[]): readonly Ip[] {
  return [...new Map(connections.map(({ peer }) => [maskIp(peer, 24), peer])).values()];
}

/**
 * The open connections whose local address is in `own` and that `isWanted` accepts, one for each pair of addresses.
 * The conntrack entries of removed containers have no address in `own`, and so are left out.
 */
export async function openConnections(
  own: ReadonlySet<Ip>,
  isWanted: (connection: Connection) => boolean = () => true,
): Promise<readonly Connection[]> {
  const found = new Map<string, Connection>();
  const note = (connection: Connection): void => {
    if (found.size < ENTRIES_MAX && own.has(connection.local) && isWanted(connection))
      found.set(`${connection.local} ${connection.peer}`, connection);
  };
  const signal = deadline(SEARCH_MS);
  const noteEntry = (entry: ConntrackEntry): void => connectionsOf(entry).forEach(note);
  // One table at a time: four slow reads would fill Node's thread pool, and hold up all other access to files.
  for (const path of SOCKET_TABLES) await scanSockets(path, note, signal);
  // Without the module nf_conntrack_netlink, the sockets have to do.
  await scanConntrack(noteEntry, ENTRIES_MAX, signal).catch((error: unknown) => {
    if (!(error instanceof KernelError)) throw error;
  });
  return [...found.values()];
}

/**
 * The two readings of a conntrack entry, with the addresses seen outside NAT: this host as the server, and this host
 * as the client. Empty unless the entry is an open IPv4 connection.
 */
function connectionsOf({ original, reply, status, tcpState }: ConntrackEntry): readonly Connection[] {
  const isOpen =
    (status & CT_STATUS.seenReply) !== 0 && (tcpState ?? TCP_STATE.established) === TCP_STATE.established;
  if (!isOpen || ipFamily(original.src) !== 4) return [];
  return [original, reply].map(({ src, dst }) => ({ local: dst, peer: src }));
}

async function scanSockets(
  path: string,
  visit: (connection: Connection) => void,
  signal: AbortSignal,
): Promise<void> {
  // The tables of IPv6 are missing on a host without it.
  await using file = await open(path).catch(() => null);
  for await (const line of file?.readLines({ autoClose: false }) ?? []) {
    if (signal.aborted) return;
    const [, local, peer] = SOCKET.exec(line) ?? [];
    if (local !== undefined && peer !== undefined) visit({ local: addressOf(local), peer: addressOf(peer) });
  }
}

/** Parses an address of /proc/net, which the kernel prints as a number in the host's byte order. */
function addressOf(hex: string): Ip {
  const bytes = Buffer.from(hex, 'hex');
  return ipFromBytes(endianness() === 'LE' ? bytes.reverse() : bytes);
}
