/** Reads the main IPv4 routing table and the devices of a container from /proc, which needs no capability. */
import { type Ip, ipFamily, ipFromBytes, ipToBytes } from '../lib/net/ip.ts';
import { type ContainerProcess, readNetFile } from './container-sockets.ts';

/** The destination, gateway and mask, each little-endian. */
const ROW: RegExp = /^\S+\t([0-9A-F]{8})\t([0-9A-F]{8})(?:\t\S+){4}\t([0-9A-F]{8})/gm;
/** The name and the bytes sent. */
const DEVICE_ROW: RegExp = /^ *(\S+): *(?:\d+ +){8}(\d+)/gm;
const RUNTIME_DEVICE: RegExp = /^(lo|eth\d+)$/;

/** The gateway for an address, or that address itself if it is on a link. Null without a route. */
export function nextHop(container: ContainerProcess, ip: Ip): Ip | null | 'unreadable' {
  const table = ipFamily(ip) === 4 ? readNetFile(container, 'route') : '';
  return table === '' ? 'unreadable' : nextHopIn(table, ip);
}

/** Whether a device that is not the runtime's has sent anything. VPNs route by rules, which /proc does not show. */
export function usesOwnDevice(container: ContainerProcess): boolean {
  const devices = [...readNetFile(container, 'dev').matchAll(DEVICE_ROW)];
  return devices.some(([, name = '', sentBytes]) => !RUNTIME_DEVICE.test(name) && sentBytes !== '0');
}

/** Of the routes to one prefix, the kernel lists the preferred one first. Pure. */
function nextHopIn(table: string, ip: Ip): Ip | null {
  const address = Buffer.from(ipToBytes(ip)).readUInt32BE();
  const routes = [...table.matchAll(ROW)].map(([, destination = '', gateway = '', mask = '']) => ({
    destination: bytesOf(destination).readUInt32BE(),
    gateway: bytesOf(gateway),
    mask: bytesOf(mask).readUInt32BE(),
  }));
  const matching = routes.filter(({ destination, mask }) => ((address ^ destination) & mask) === 0);
  const [best] = matching.sort((a, b) => b.mask - a.mask);
  if (best === undefined) return null;
  return best.gateway.readUInt32BE() === 0 ? ip : ipFromBytes(best.gateway, 0, best.gateway.length);
}

function bytesOf(hex: string): Buffer {
  return Buffer.from(hex, 'hex').swap32();
}
