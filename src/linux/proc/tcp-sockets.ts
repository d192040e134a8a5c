/** Reads all TCP sockets of the host or of a container from /proc, to find out which end of a connection is the server. */
import { open } from 'node:fs/promises';
import { type Ip, ipFamily, ipFromBytes, ipToBytes, toIp } from '../../lib/net/ip.ts';
import { IP_PROTOCOL, type Tuple } from '../netlink/conntrack/conntrack.ts';
import { type ContainerProcess, isVisible } from './container-sockets.ts';

/** The most that is read of one table: about 100,000 sockets. The kernel lists the listening sockets first. */
const TABLE_BYTES_MAX: number = 16 << 20;
/** The local end, the remote end and the state. An IPv4 address in an IPv6 socket is captured without its prefix. */
const ROW: RegExp = /^ *\d+: (?:0{16}FFFF0000)?(\w+:\w{4}) (?:0{16}FFFF0000)?(\w+:\w{4}) (\w{2}) /;
const LISTEN = '0A';
/** ESTABLISHED, FIN_WAIT1, FIN_WAIT2, CLOSE_WAIT, LAST_ACK and CLOSING. */
const OPEN_STATES: readonly string[] = ['01', '04', '05', '08', '09', '0B'];
/** The addresses on which a socket accepts every connection of a family. */
const WILDCARDS = { 4: [toIp('0.0.0.0'), toIp('::')], 6: [toIp('::')] } as const;

/** The TCP sockets of one network namespace. Addresses stay unparsed, in /proc's notation, because few are looked up. */
export class TcpSockets {
  readonly #listeners = new Set<string>();
  readonly #connections = new Set<string>();

  /** Adds a line of /proc/net/tcp or /proc/net/tcp6. */
  add(line: string): void {
    const [, local = '', remote = '', state = ''] = ROW.exec(line) ?? [];
    if (state === LISTEN) this.#listeners.add(local);
    else if (OPEN_STATES.includes(state)) this.#connections.add(`${local} ${remote}`);
  }

  listensOn(address: Ip, port: number): boolean {
    const candidates = [address, ...WILDCARDS[ipFamily(address)]];
    return candidates.some((candidate) => this.#listeners.has(endText(candidate, port)));
  }

  /** The open connections of a local address, each in the direction in which its socket sends. */
  *openFrom(src: Ip): Generator<Tuple> {
    const own = endText(src, 0).split(':')[0];
    for (const connection of this.#connections) {
      const [local, srcPort = '', remote = '', dstPort = ''] = connection.split(/[: ]/);
      if (local !== own) continue;
      const dst = ipFromBytes(Buffer.from(remote, 'hex').swap32());
      const ports = { srcPort: Number.parseInt(srcPort, 16), dstPort: Number.parseInt(dstPort, 16) };
      yield { protocol: IP_PROTOCOL.tcp, src, dst, ...ports };
    }
  }

  /** Whether an open socket sends packets with these addresses and ports. */
  sends({ src, srcPort, dst, dstPort }: Tuple): boolean {
    return this.#connections.has(`${endText(src, srcPort)} ${endText(dst, dstPort)}`);
  }
}

/**
 * The TCP sockets of the host or of a container; null if the container's process is gone or cannot be seen.
 */
export async function readTcpSockets(owner: ContainerProcess | 'host'): Promise<TcpSockets | null> {
  if (owner !== 'host' && !isVisible(owner)) return null;
  const folder = `/proc/${owner === 'host' ? 'self' : owner.pid}/net`;
  const sockets = new TcpSockets();
  for (const table of ['tcp', 'tcp6']) {
    // The container may have ended, and the kernel may have no IPv6.
    await using file = await open(`${folder}/${table}`).catch(() => null);
    for await (const line of file?.readLines({ autoClose: false, end: TABLE_BYTES_MAX }) ?? [])
      sockets.add(line);
  }
  return sockets;
}

/** An address and a port as /proc has them. Each word of the address is little-endian. */
function endText(address: Ip, port: number): string {
  const words = Buffer.from(ipToBytes(address)).swap32();
  return `${words.toString('hex')}:${port.toString(16).padStart(4, '0')}`.toUpperCase();
}
