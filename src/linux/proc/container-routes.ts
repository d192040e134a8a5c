/** Reads the devices, addresses and routes of a container from /proc, which needs no capability. */
import { type Cidr, cidrBase, cidrOf } from '../../lib/net/cidr.ts';
import { type Ip, ipFromBytes, parseIp } from '../../lib/net/ip.ts';
import { type ContainerProcess, readProcessFile } from './container-sockets.ts';

export interface ContainerRoute {
  readonly dst: Cidr;
  /** The outgoing device; null for a route that discards packets, such as `blackhole` or `unreachable`. */
  readonly device: string | null;
  /** The next hop; null if the destination is on the link. */
  readonly gateway: Ip | null;
}

export interface NetworkStack {
  readonly devices: readonly { readonly name: string; readonly hasSent: boolean }[];
  readonly addresses: readonly Ip[];
  /** The main table for IPv4, and all tables for IPv6. Of the routes to one prefix, the preferred one comes first. */
  readonly routes: readonly ContainerRoute[];
  /** Set if IPv4 has routes in further tables, as for policy routing. */
  readonly hasOtherTables?: true;
  /** How many packets its rp_filter has dropped; left out if none. */
  readonly reversePathDrops?: number;
}

/**
 * The most routes that are accepted. A /proc file that is cut off at the read limit has more routes than this, so a
 * truncated table is never taken for a whole one.
 */
const ROUTES_MAX = 4_096;
/** A row of /proc/net/route. Captures the device, then the destination, gateway and mask in little-endian hex. */
const ROUTE_ROW: RegExp = /^(\S+)\t([0-9A-F]{8})\t([0-9A-F]{8})(?:\t\S+){4}\t([0-9A-F]{8})/gm;
/** A row of /proc/net/ipv6_route. Captures the destination, prefix length, gateway, metric, flags and device. */
const ROUTE6_ROW: RegExp = /^(\w{32}) (\w{2}) \w{32} \w{2} (\w{32}) (\w{8}) \w{8} \w{8} (\w{8}) +(\S*)/gm;
const RTF_GATEWAY = 0x2;
const RTF_REJECT = 0x200;
const RTF_LOCAL = 0x8000_0000;
/** A row of /proc/net/dev. Captures the device's name and the bytes sent. */
const DEVICE_ROW: RegExp = /^ *(\S+): *(?:\d+ +){8}(\d+)/gm;
const ADDRESS_ROW: RegExp = /-- ([\d.]+)\n(?: +\/.*\n)*? +\/32 host LOCAL/g;
/** The heading of a table other than `main` and `local` in /proc/net/fib_trie. */
const OTHER_TABLE: RegExp = /^Id \d+:$/m;

/**
 * The devices, addresses and routes of a container; null if its process is gone or cannot be seen, or has too
 * many routes.
 */
export function readNetworkStack(container: ContainerProcess): NetworkStack | null {
  const read = (name: string): string => readProcessFile(container, `net/${name}`);
  return parseNetworkStack({
    dev: read('dev'),
    route: read('route'),
    trie: read('fib_trie'),
    route6: read('ipv6_route'),
    netstat: read('netstat'),
  });
}

/** Parses the files dev, route, fib_trie, ipv6_route and netstat of /proc/net. Pure. */
export function parseNetworkStack(
  files: Record<'dev' | 'route' | 'trie' | 'route6' | 'netstat', string>,
): NetworkStack | null {
  const devices = [...files.dev.matchAll(DEVICE_ROW)].map(([, name = '', sentBytes]) => ({
    name,
    hasSent: sentBytes !== '0',
  }));
  const rows = [...files.route.matchAll(ROUTE_ROW)];
  const rows6 = [...files.route6.matchAll(ROUTE6_ROW)];
  // Every namespace has a loopback device, so an empty device list means that the file could not be read.
  if (devices.length === 0 || rows.length + rows6.length > ROUTES_MAX) return null;
  const addresses = [...files.trie.matchAll(ADDRESS_ROW)].flatMap(([, text = '']) => parseIp(text) ?? []);
  const entries6 = rows6.map(parseRoute6).sort((a, b) => a.metric - b.metric);
  const addresses6 = entries6.filter(({ isLocal }) => isLocal).map(({ route }) => cidrBase(route.dst));
  const routes6 = entries6.filter(({ isLocal }) => !isLocal).map(({ route }) => route);
  const reversePathDrops = counterIn(files.netstat, 'IPReversePathFilter');
  return {
    devices,
    addresses: [...new Set([...addresses, ...addresses6])],
    routes: [...rows.map(parseRoute), ...routes6],
    ...(OTHER_TABLE.test(files.trie) && { hasOtherTables: true }),
    ...(reversePathDrops > 0 && { reversePathDrops }),
  };
}

/** A counter of /proc/net/netstat, in which each line of names is followed by one of values; 0 if it is missing. */
function counterIn(netstat: string, name: string): number {
  const lines = netstat.split('\n').map((line) => line.split(' '));
  const at = lines.findIndex((words) => words.includes(name));
  return Number(lines[at + 1]?.[lines[at]?.indexOf(name) ?? -1] ?? 0);
}

function parseRoute([, device = '', dst = '', gateway = '', mask = '']: RegExpMatchArray): ContainerRoute {
  const prefixLength = Math.clz32(~bytesOf(mask).readUInt32BE());
  return {
    dst: cidrOf(ipFromBytes(bytesOf(dst)), prefixLength),
    device: device === '*' ? null : device,
    gateway: gateway === '00000000' ? null : ipFromBytes(bytesOf(gateway)),
  };
}

function parseRoute6(row: RegExpMatchArray): { route: ContainerRoute; metric: number; isLocal: boolean } {
  const [, dst = '', length = '', gateway = '', metric = '', flags = '', device = ''] = row;
  const has = (flag: number): boolean => (Number.parseInt(flags, 16) & flag) !== 0;
  const route = {
    dst: cidrOf(ipFromBytes(Buffer.from(dst, 'hex')), Number.parseInt(length, 16)),
    device: has(RTF_REJECT) ? null : device,
    gateway: has(RTF_GATEWAY) ? ipFromBytes(Buffer.from(gateway, 'hex')) : null,
  };
  return { route, metric: Number.parseInt(metric, 16), isLocal: has(RTF_LOCAL) };
}

function bytesOf(hex: string): Buffer {
  return Buffer.from(hex, 'hex').swap32();
}
