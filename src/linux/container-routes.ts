/** Reads the devices, IPv4 addresses and main IPv4 routing table of a container from /proc, which needs no capability. */
import { type Cidr, cidrOf } from '../lib/net/cidr.ts';
import { type Ip, ipFromBytes, parseIp } from '../lib/net/ip.ts';
import { type ContainerProcess, readNetFile } from './container-sockets.ts';

export interface ContainerRoute {
  readonly dst: Cidr;
  /** Null for a route that discards packets, such as `blackhole` or `unreachable`. */
  readonly device: string | null;
  /** Null if the destination is on the link. */
  readonly gateway: Ip | null;
}

export interface NetworkStack {
  readonly devices: readonly { readonly name: string; readonly hasSent: boolean }[];
  readonly addresses: readonly Ip[];
  /** Of the routes to one prefix, the preferred one comes first. */
  readonly routes: readonly ContainerRoute[];
}

/** Fewer than fit into what is read of a table, so a table that was cut is never taken for whole. */
const ROUTES_MAX = 4_096;
/** The device, and the destination, gateway and mask, each little-endian. */
const ROUTE_ROW: RegExp = /^(\S+)\t([0-9A-F]{8})\t([0-9A-F]{8})(?:\t\S+){4}\t([0-9A-F]{8})/gm;
/** The name and the bytes sent. */
const DEVICE_ROW: RegExp = /^ *(\S+): *(?:\d+ +){8}(\d+)/gm;
const ADDRESS_ROW: RegExp = /-- ([\d.]+)\n(?: +\/.*\n)*? +\/32 host LOCAL/g;

/** Null if the process is gone or cannot be seen, or has too many routes. */
export function readNetworkStack(container: ContainerProcess): NetworkStack | null {
  const read = (name: string): string => readNetFile(container, name);
  return parseNetworkStack({ dev: read('dev'), route: read('route'), trie: read('fib_trie') });
}

/** Parses the files dev, route and fib_trie of /proc/net. Pure. */
export function parseNetworkStack(files: Record<'dev' | 'route' | 'trie', string>): NetworkStack | null {
  const devices = [...files.dev.matchAll(DEVICE_ROW)].map(([, name = '', sentBytes]) => ({
    name,
    hasSent: sentBytes !== '0',
  }));
  const rows = [...files.route.matchAll(ROUTE_ROW)];
  // Every namespace has a loopback device.
  if (devices.length === 0 || rows.length > ROUTES_MAX) return null;
  const addresses = [...files.trie.matchAll(ADDRESS_ROW)].flatMap(([, text = '']) => parseIp(text) ?? []);
  return { devices, addresses: [...new Set(addresses)], routes: rows.map(parseRoute) };
}

function parseRoute([, device = '', dst = '', gateway = '', mask = '']: RegExpMatchArray): ContainerRoute {
  const prefixLength = Math.clz32(~bytesOf(mask).readUInt32BE());
  return {
    dst: cidrOf(ipFromBytes(bytesOf(dst)), prefixLength),
    device: device === '*' ? null : device,
    gateway: gateway === '00000000' ? null : ipFromBytes(bytesOf(gateway)),
  };
}

function bytesOf(hex: string): Buffer {
  return Buffer.from(hex, 'hex').swap32();
}
