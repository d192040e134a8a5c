/** Reads the sockets of a container from /proc, which needs no capability. */
import { closeSync, openSync, readSync } from 'node:fs';
import { type Ip, ipFromBytes, toIp } from '../../lib/net/ip.ts';

export interface ContainerProcess {
  readonly id: string;
  /** The container's first process, in the runtime's pid namespace. */
  readonly pid: number;
}

export interface BoundSocket {
  readonly address: Ip;
  readonly port: number;
}

/** The most that is read of one table: about 7,000 sockets. */
const TABLE_BYTES_MAX: number = 1 << 20;
const PAGE_BYTES = 4_096;
/** The local address and port, and the state. */
const ROW: RegExp = /^ *\d+: ([0-9A-F]{8}|[0-9A-F]{32}):([0-9A-F]{4}) \S+ ([0-9A-F]{2}) /gm;
const TCP_LISTEN = '0A';
/**
 * Matches the row of a socket that is not listening. The kernel lists listening sockets first, so none
 * follows such a row.
 */
const CONNECTION_ROW: RegExp = /\n *\d+: \S+ \S+ 0[^A] /;
const MAPPED_IPV4 = '0000000000000000FFFF0000';
const DOCKER_DNS = toIp('127.0.0.11');

/** A container's listening TCP sockets, or its UDP sockets. Null if the process is gone or cannot be seen. */
export function boundSockets(
  { id, pid }: ContainerProcess,
  protocol: 'tcp' | 'udp',
): readonly BoundSocket[] | null {
  if (!isVisible({ id, pid })) return null;
  return parseSockets(readSocketTables(pid, protocol), protocol);
}

/** The tables of both address families in the network namespace of a process. */
export function readSocketTables(pid: number | 'thread-self', protocol: 'tcp' | 'udp'): string {
  const end = protocol === 'tcp' ? CONNECTION_ROW : null;
  return [protocol, `${protocol}6`].map((table) => readUntil(`/proc/${pid}/net/${table}`, end)).join('\n');
}

/** A file of the container's process in /proc, such as `net/route`; empty if the process is gone or cannot be seen. */
export function readProcessFile(container: ContainerProcess, name: string): string {
  return isVisible(container) ? readUntil(`/proc/${container.pid}/${name}`, null) : '';
}

/**
 * Whether `pid` is the container's process here. In another pid namespace than the runtime's, the number is
 * that of another process.
 */
export function isVisible({ id, pid }: ContainerProcess): boolean {
  return readUntil(`/proc/${pid}/cgroup`, null).includes(id);
}

/** Parses tables such as /proc/net/tcp, and leaves out Docker's embedded DNS server. Pure. */
export function parseSockets(tables: string, protocol: 'tcp' | 'udp'): readonly BoundSocket[] {
  const distinct = new Map<string, BoundSocket>();
  for (const [, hex = '', port = '', state] of tables.matchAll(ROW)) {
    if (protocol === 'tcp' && state !== TCP_LISTEN) continue;
    // Each word of an address is little-endian.
    const bytes = Buffer.from(
      hex.startsWith(MAPPED_IPV4) ? hex.slice(MAPPED_IPV4.length) : hex,
      'hex',
    ).swap32();
    const address = ipFromBytes(bytes, 0, bytes.length);
    if (address !== DOCKER_DNS)
      distinct.set(`${address} ${port}`, { address, port: Number.parseInt(port, 16) });
  }
  return [...distinct.values()];
}

/** Reads a file up to the page that matches `end`. */
function readUntil(path: string, end: RegExp | null): string {
  const page = Buffer.alloc(PAGE_BYTES);
  let text = '';
  let fd: number | null = null;
  try {
    fd = openSync(path, 'r');
    while (text.length < TABLE_BYTES_MAX) {
      const part = page.toString('latin1', 0, readSync(fd, page));
      text += part;
      if (part === '' || end?.test(part)) break;
    }
  } catch {
    // The container has ended, or the kernel has no IPv6.
  } finally {
    if (fd !== null) closeSync(fd);
  }
  return text;
}
