/**
 * The range of subnets that hosts can get: the network, the prefix length, and the first and last subnet, for either
 * family. Checks, their order and their messages are flannel's, because scripts and people know them. Pure.
 */
import {
  type Cidr,
  cidrBase,
  cidrContains,
  cidrLast,
  cidrLength,
  cidrOf,
  cidrSize,
  parseCidr,
} from '../lib/net/cidr.ts';
import {
  compareIp,
  type Family,
  type Ip,
  ipAdd,
  ipBits,
  ipFamily,
  ipToBigInt,
  parseIp,
} from '../lib/net/ip.ts';
import { type FlannelFields, InputError } from './flannel-json.ts';

export interface SubnetRange {
  readonly network: Cidr;
  readonly length: number;
  readonly min: Ip;
  readonly max: Ip;
}

/** The range as configured. Undefined and 0 mean that a value was not given, as in flannel. */
export interface RawRange {
  readonly network: Cidr | undefined;
  readonly length: number;
  readonly min: Ip | undefined;
  readonly max: Ip | undefined;
}

/**
 * For each address family: the prefix of its configuration keys, its limits, and flannel's error messages. The number
 * in `tooLong` is `lengthMax` + 1, because flannel's message says "less than".
 */
const RULES = {
  4: {
    prefix: '',
    lengthMax: 30,
    tooLong: 'SubnetLen must be less than /31',
    networkLengthMax: 28,
    tooSmall: 'network is too small. Minimum useful network prefix is /28',
    lengthDefault: 24,
  },
  6: {
    prefix: 'IPv6',
    lengthMax: 126,
    tooLong: 'SubnetLen must be less than /127',
    networkLengthMax: 124,
    tooSmall: 'IPv6Network is too small. Minimum useful network prefix is /124',
    lengthDefault: 64,
  },
};

/** Reads the configuration keys Network, SubnetLen, SubnetMin and SubnetMax, or their IPv6 counterparts. */
export function readRange(fields: FlannelFields, family: Family): RawRange {
  const { prefix } = RULES[family];
  return {
    network: readNetwork(fields.raw(`${prefix}Network`), family),
    length: fields.integer(`${prefix}SubnetLen`, 0, 0),
    min: readIp(fields, `${prefix}SubnetMin`, family),
    max: readIp(fields, `${prefix}SubnetMax`, family),
  };
}

/**
 * Checks the range of one family and fills in defaults, as flannel's CheckNetworkConfig does. Throws an InputError for
 * the first mistake.
 */
export function checkRange(raw: RawRange, family: Family): SubnetRange {
  const { prefix } = RULES[family];
  if (raw.network === undefined)
    throw new InputError(`please define a correct ${prefix}Network parameter in the flannel config`);
  const network = raw.network;
  const length = subnetLength(network, raw.length, family);
  const size = 1n << BigInt(ipBits(family) - length);
  // Skip the first subnet by default: its base address is that of the network itself.
  const min = raw.min ?? ipAdd(cidrBase(network), size);
  if (!cidrContains(network, min)) throw outside(prefix, 'Min', network);
  const max = raw.max ?? ipAdd(cidrLast(network), 1n - size);
  if (!cidrContains(network, max)) throw outside(prefix, 'Max', network);
  if (!aligned(min, length)) throw misaligned(prefix, 'Min', min);
  if (!aligned(max, length)) throw misaligned(prefix, 'Max', max);
  if (compareIp(min, max) > 0)
    throw new InputError(`${prefix}SubnetMin ${min} must not be greater than ${prefix}SubnetMax ${max}`);
  return { network, length, min, max };
}

/** Whether `subnet` is one of the subnets of the range: it has the range's prefix length and lies within its bounds. */
export function rangeHolds(range: SubnetRange, subnet: Cidr): boolean {
  const base = cidrBase(subnet);
  return (
    cidrLength(subnet) === range.length &&
    cidrContains(range.network, base) &&
    compareIp(range.min, base) <= 0 &&
    compareIp(base, range.max) <= 0
  );
}

/** The number of subnets in this range. */
export function subnetCount(range: SubnetRange): number {
  return Number(exactSubnetCount(range));
}

/** The number of subnets in this range as a bigint, because an IPv6 range can have more than 2^53. */
export function exactSubnetCount(range: SubnetRange): bigint {
  return (ipToBigInt(range.max) - ipToBigInt(range.min)) / subnetSize(range) + 1n;
}

/** The number of addresses in each subnet of this range. */
export function subnetSize({ min, length }: SubnetRange): bigint {
  return cidrSize(cidrOf(min, length));
}

function subnetLength(network: Cidr, asked: number, family: Family): number {
  const rules = RULES[family];
  const networkLength = cidrLength(network);
  if (asked > 0) {
    if (asked > rules.lengthMax) throw new InputError(rules.tooLong);
    if (asked < networkLength + 2)
      throw new InputError('network must be able to accommodate at least four subnets', {
        fix:
          `For ${network}, set ${rules.prefix}SubnetLen between ${networkLength + 2} ` +
          `and ${rules.lengthMax}, or choose a larger network`,
      });
    return asked;
  }
  if (networkLength > rules.networkLengthMax) throw new InputError(rules.tooSmall);
  return Math.max(rules.lengthDefault, networkLength + 2);
}

function aligned(ip: Ip, length: number): boolean {
  return cidrBase(cidrOf(ip, length)) === ip;
}

function outside(prefix: string, end: 'Min' | 'Max', network: Cidr): InputError {
  return new InputError(`${prefix}Subnet${end} is not in the range of the ${prefix}Network`, {
    fix: `Use an address in ${network}`,
  });
}

function misaligned(prefix: string, end: 'Min' | 'Max', ip: Ip): InputError {
  return new InputError(`${prefix}Subnet${end} is not on a SubnetLen boundary: ${ip}`);
}

function readNetwork(value: unknown, family: Family): Cidr | undefined {
  if (value === undefined) return undefined;
  const text = literal(value);
  const network = parseCidr(text);
  if (network === undefined)
    throw new InputError(`invalid CIDR address: ${text.slice(0, 64)}`, {
      fix: `Write the network with its prefix length, such as ${family === 4 ? '10.5.0.0/16' : 'fd00:5::/48'}`,
    });
  const base = cidrBase(network);
  if (ipFamily(base) !== family) throw new InputError(`invalid IPv${family} CIDR format`);
  return isZero(base) && cidrLength(network) === 0 ? undefined : network;
}

function readIp(fields: FlannelFields, key: string, family: Family): Ip | undefined {
  const value = fields.raw(key);
  if (value === undefined || (value === null && family === 6)) return undefined;
  const ip = parseIp(literal(value));
  const fix = `Write ${key} as an IPv${family} address without a prefix length`;
  if (ip === undefined) throw new InputError('invalid IP address format', { fix });
  if (ipFamily(ip) !== family) throw new InputError(`invalid IPv${family} address format`, { fix });
  return isZero(ip) ? undefined : ip;
}

function isZero(ip: Ip): boolean {
  return ip === '0.0.0.0' || ip === '::';
}

/** The text of a value. flannel parses numbers and booleans like strings here. */
function literal(value: unknown): string {
  return typeof value === 'object' && value !== null ? 'not a string' : String(value);
}
