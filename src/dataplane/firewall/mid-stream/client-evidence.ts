/**
 * Decides which end of an open TCP connection is the client, by a recorded SYN or by the sockets, and which
 * conntrack entry the connection needs. Pure.
 */
import type { Ip } from '../../../lib/net/ip.ts';
import { CONNECTION_MARKS } from '../../../linux/firewall/marks.ts';
import {
  type ConntrackEntry,
  isTranslated,
  reversed,
  type Tuple,
} from '../../../linux/netlink/conntrack/conntrack.ts';
import type { TcpSockets } from '../../../linux/proc/tcp-sockets.ts';
import { CLIENT_PORT_MIN } from '../rules/common/mid-stream.ts';

/** The sockets behind the addresses of this host and its containers. */
export type SocketsByAddress = ReadonlyMap<Ip, TcpSockets>;

/** A packet from the middle of a connection for which conntrack had no entry. */
export interface MidStreamPacket {
  readonly packet: Tuple;
  /** Whether a policy checks every packet of the connection, on the hosts of both ends. */
  readonly isUnderPolicy: boolean;
  /** The end whose SYN for this very connection the rules have recorded. It is the client, whatever the sockets suggest. */
  readonly opener: Side | null;
}

/** The end of a packet that is the client. */
export type Side = 'sender' | 'recipient';

/**
 * What the sockets show of one end. `connected`: it has the connection, and does not listen on its port. That is a
 * client, or a server that has closed its listening socket. `absent`: it has no such socket. `unseen`: its sockets
 * cannot be read, as on another machine.
 */
type EndState = 'listening' | 'connected' | 'absent' | 'unseen';

/** Whether a packet's sender is the client. The sockets decide where they can, and otherwise the ports. */
export function isFromClient(packet: Tuple, sockets: SocketsByAddress): boolean {
  // A forbidden client can listen on its own port. That alone must not turn its remote server into the client.
  if (hasUsualPorts(reversed(packet)) && senderState(packet, sockets) === 'unseen') return false;
  const client = provenClient(packet, sockets);
  return client === null ? hasUsualPorts(packet) : client === 'sender';
}

function hasUsualPorts({ srcPort, dstPort }: Tuple): boolean {
  return srcPort >= CLIENT_PORT_MIN && dstPort < CLIENT_PORT_MIN;
}

/** The client, if exactly one end is seen to listen on its port. Otherwise null. */
function provenClient(packet: Tuple, sockets: SocketsByAddress): Side | null {
  const sender = senderState(packet, sockets);
  const recipient = senderState(reversed(packet), sockets);
  if (recipient === 'listening' && mayBeClient(sender)) return 'sender';
  if (sender === 'listening' && mayBeClient(recipient)) return 'recipient';
  return null;
}

/**
 * The conntrack entry that the agent has to write, as the tuple from client to server; null if conntrack
 * needs no change. `entry` is the connection's present entry, or null if the rules have dropped the packet.
 */
export function neededEntry(
  midStream: MidStreamPacket,
  entry: ConntrackEntry | null,
  sockets: SocketsByAddress,
): Tuple | null {
  const { packet, isUnderPolicy, opener } = midStream;
  const client = opener ?? provenClient(packet, sockets);
  if (entry !== null) return correction(entry, directionOf(client, packet));
  if (isUnderPolicy) return directionOf(client ?? presumedClient(packet, sockets), packet);
  // Without a policy, packets that have a conntrack entry pass unchecked. So write an entry only for a client's packet:
  // an entry for a server's packet would let a forbidden connection continue.
  return client !== null && isFromClient(packet, sockets) ? packet : null;
}

/**
 * The tuple from client to server that must replace `entry`, if the rules have mistaken the server for the client;
 * otherwise null.
 */
function correction(entry: ConntrackEntry, fromClient: Tuple | null): Tuple | null {
  if (fromClient === null || isTranslated(entry)) return null;
  const { src, srcPort } = entry.original;
  const startsAtClient = src === fromClient.src && srcPort === fromClient.srcPort;
  const isMarkedReversed = ((entry.mark ?? 0) & CONNECTION_MARKS.reversed.mask) !== 0;
  return startsAtClient && !isMarkedReversed ? null : fromClient;
}

/**
 * Presumes that the local end of a connection to another host is the client, if that end does not listen. If it is a
 * server after all, the other host presumes that its own end is the client, and still drops a forbidden connection.
 */
function presumedClient(packet: Tuple, sockets: SocketsByAddress): Side | null {
  const sender = senderState(packet, sockets);
  const recipient = senderState(reversed(packet), sockets);
  if (sender === 'connected' && recipient === 'unseen') return 'sender';
  if (recipient === 'connected' && sender === 'unseen') return 'recipient';
  return null;
}

function senderState(packet: Tuple, sockets: SocketsByAddress): EndState {
  const own = sockets.get(packet.src);
  if (own === undefined) return 'unseen';
  if (own.listensOn(packet.src, packet.srcPort)) return 'listening';
  return own.sends(packet) ? 'connected' : 'absent';
}

function mayBeClient(state: EndState): boolean {
  return state === 'connected' || state === 'unseen';
}

function directionOf(client: Side | null, packet: Tuple): Tuple | null {
  if (client === null) return null;
  return client === 'sender' ? packet : reversed(packet);
}
