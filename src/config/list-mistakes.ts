/**
 * Says why an item of a list was rejected, and how to write it. Each function takes an item that its parser has refused,
 * and returns the rest of a sentence that begins with that item. Pure.
 */
import { cidrBase, parseCidr } from '../lib/net/cidr.ts';
import { ipFamily, parseIp } from '../lib/net/ip.ts';
import { PORT_MAX } from './limits.ts';
import { isAddressOrPort, networkEntry, parseGrant, projectEntry } from './restrictions.ts';

const EMPTY = 'is an empty item. Remove the extra comma.';

/** Describes the mistake in an argument of `port add` or `port rm`. */
export function mappingMistake(item: string): string {
  if (item === '') return EMPTY;
  const [, address, rest] = /^(\d+(?:\.\d+){3}|\[[\da-f:.]*\]):(.+)$/i.exec(item) ?? [];
  if (address !== undefined)
    return `has an address, but a forwarded port takes all IPv4 addresses of its entry host. Write ${rest}.`;
  const [numbers = '', ...protocols] = item.split('/');
  const protocol = protocols.join('/');
  if (/^(tcp|udp)$/i.test(numbers))
    return `begins with the protocol. Write ${protocol || 'PORT'}/${numbers}.`;
  const sides = numbers.split(':');
  if (sides.length > 2) return 'has more than one colon. Write PORT or PORT:TARGET.';
  const mistake = sides.map(portsMistake).find((each) => each !== undefined);
  if (mistake !== undefined) return mistake;
  if (protocols.length > 0 && !/^(tcp|udp)$/i.test(protocol)) return protocolMistake(protocol);
  return `maps a range to other numbers, which only a single port can do. Write ${sides[0]}.`;
}

/** Describes the mistake in an item of `--allow-to`. */
export function destinationMistake(item: string): string {
  const [, owner, target = ''] = /^(?:([^=]*)=)?(.*)$/s.exec(item) ?? [];
  if (owner !== undefined && projectEntry(owner) === undefined)
    return 'does not begin with the name of a Compose project. Write PROJECT=ADDRESS, such as wiki=192.168.1.5.';
  const ip = parseIp(target.replace(/^\[(.*)\].*|\/.*/, '$1'));
  if (ip !== undefined && ipFamily(ip) === 6) return 'is an IPv6 address, but exceptions are for IPv4 only.';

  const [addresses = '', ...afterColon] = target.split(':');
  const ports = afterColon.join(':');
  if (addresses === '') return 'has no address. Write ADDRESS:PORT, such as 192.168.1.5:445.';
  const [address = '', length = '32'] = addresses.split('/');
  if (parseIp(address) === undefined) return 'is not an IPv4 address or subnet. Host names cannot be used.';
  const range = parseCidr(`${address}/${length}`);
  if (range === undefined) return 'needs a prefix length from 0 to 32 after the slash.';
  if (cidrBase(range) !== address) {
    // Repeat the project and the ports in the advice: without them, the suggested entry would allow more
    // traffic.
    const before = owner === undefined ? '' : `${owner}=`;
    const after = ports === '' ? '' : `:${ports}`;
    return `is not the start of a subnet. Write ${before}${address}${after} for one address, or ${before}${range}${after} for the subnet.`;
  }
  if (ports.includes('/'))
    return `has a protocol, but an exception always opens TCP and UDP. Write ${item.replace(/\/[^/]*$/, '')}.`;
  return portsMistake(ports) ?? 'is not ADDRESS[/LENGTH][:PORT].';
}

/** Describes the mistake in an item of `--allow-from`. */
export function sourceMistake(item: string): string {
  if (/^\d+(\.\d+){3}/.test(item))
    return 'is an address, but the list names containers. Write PROJECT/SERVICE or /CONTAINER.';
  if (isAddressOrPort(item) || item.startsWith(':'))
    return 'is a port without a client. Give each port its own item, such as edge/traefik:80,edge/traefik:443.';
  const [selector = '', ...afterColon] = item.split(':');
  if (parseGrant(selector) === undefined) return 'is not PROJECT/SERVICE, PROJECT/*, */* or /CONTAINER.';
  if (networkEntry(selector) === undefined)
    return selector === '*'
      ? `has no project. Write PROJECT/${item} for one project, or */${item} for all containers.`
      : `has no project. Write PROJECT/${item} for a Compose service, or /${item} for a container.`;
  const [numbers = '', ...protocols] = afterColon.join(':').split('/');
  return portsMistake(numbers) ?? protocolMistake(protocols.join('/'));
}

/** Describes the mistake in a port or range; undefined if it is valid. */
function portsMistake(text: string): string | undefined {
  if (text === '') return 'lacks a port number.';
  const [, first, last = first] = /^(\d+)(?:-(\d+))?$/.exec(text) ?? [];
  if (first === undefined || last === undefined) return 'does not have a port number or a range FIRST-LAST.';
  if ([first, last].some((port) => Number(port) < 1 || Number(port) > PORT_MAX))
    return `has a port outside 1 to ${PORT_MAX}.`;
  if ([first, last].some((port) => port.startsWith('0'))) return 'has a port with a leading zero.';
  return Number(first) > Number(last)
    ? `has a range in descending order. Write ${last}-${first}.`
    : undefined;
}

function protocolMistake(protocol: string): string {
  return /tcp.udp|udp.tcp/i.test(protocol)
    ? 'has two protocols. Give each its own item.'
    : 'has an unknown protocol. Write /tcp or /udp.';
}
