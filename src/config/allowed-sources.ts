/**
 * The key `AllowedSources` of the network configuration: the address ranges of external hosts that may connect to
 * containers at the containers' own addresses. Pure.
 */
import { type Cidr, cidrBase, cidrCovers, cidrFamily, hostCidr, parseCidr } from '../lib/net/cidr.ts';
import { compareIp, parseIp } from '../lib/net/ip.ts';
import { type FlannelFields, InputError } from './flannel-json.ts';
import { ALLOWED_SOURCES_MAX } from './limits.ts';

const KEY = 'AllowedSources';
const EXAMPLE = `Write "${KEY}": ["192.168.1.0/24"]`;

/**
 * Reads the ranges and normalises them: sorted, and without those that another range covers. `networks` has the container
 * network of each enabled address family. Throws an InputError.
 */
export function readAllowedSources(fields: FlannelFields, networks: readonly Cidr[]): readonly Cidr[] {
  const entries = fields.raw(KEY) ?? [];
  if (!Array.isArray(entries))
    throw new InputError(`${KEY} must be a list of address ranges, not ${quote(entries)}`, { fix: EXAMPLE });
  if (entries.length > ALLOWED_SOURCES_MAX)
    throw new InputError(`${KEY} has ${entries.length} ranges, and the limit is ${ALLOWED_SOURCES_MAX}`, {
      fix: 'Combine adjacent ranges into larger ones',
    });
  const ranges = [...new Set(entries.map(parseRange))];
  for (const range of ranges) checkRange(range, networks);
  return ranges
    .filter((range) => !ranges.some((other) => other !== range && cidrCovers(other, range)))
    .sort((a, b) => compareIp(cidrBase(a), cidrBase(b)));
}

/** Parses a range or a single address. Host bits are an error, because clearing them may allow more than was meant. */
function parseRange(entry: unknown): Cidr {
  const text = typeof entry === 'string' ? entry.trim() : '';
  const address = parseIp(text.replace(/\/\d+$/, ''));
  const range = address !== undefined && !text.includes('/') ? hostCidr(address) : parseCidr(text);
  if (address === undefined || range === undefined)
    throw new InputError(`${KEY}: ${quote(entry)} is not an address range`, { fix: EXAMPLE });
  if (cidrBase(range) !== address)
    throw new InputError(`${KEY}: ${text} has host bits set`, {
      fix: `Write "${range}" for the whole range, or "${address}" for one host`,
    });
  return range;
}

function checkRange(range: Cidr, networks: readonly Cidr[]): void {
  const family = cidrFamily(range);
  const network = networks.find((one) => cidrFamily(one) === family);
  if (network === undefined)
    throw new InputError(`${KEY}: ${range} is an IPv${family} range, but the network has no IPv${family}`, {
      fix: `Remove the range, or set "EnableIPv${family}": true`,
    });
  if (cidrCovers(network, range))
    throw new InputError(`${KEY}: ${range} is part of the container network ${network}`, {
      fix: 'List the addresses of the external hosts, not those of the containers',
    });
}

function quote(value: unknown): string {
  return JSON.stringify(value).slice(0, 64);
}
