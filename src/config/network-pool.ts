/** The key `NetworkPool` of the network configuration: the range from which named networks get their addresses. Pure. */
import {
  type Cidr,
  cidrBase,
  cidrFamily,
  cidrLength,
  cidrsOverlap,
  parseCidr,
  toCidr,
} from '../lib/net/cidr.ts';
import { type FlannelFields, InputError } from './flannel-json.ts';

export const DEFAULT_NETWORK_POOL: Cidr = toCidr('10.0.0.0/8');
/** The prefix length of the ranges that are taken from the pool, and so of the smallest pool. */
export const POOL_RANGE_LENGTH = 16;
/** The prefix length of the largest pool, which is that of the largest private range. */
const POOL_LENGTH_MIN = 8;

const KEY = 'NetworkPool';
/**
 * The ranges that no container can use: "this host", loopback, link-local, multicast and reserved addresses.
 */
const SPECIAL: readonly Cidr[] = ['0.0.0.0/8', '127.0.0.0/8', '169.254.0.0/16', '224.0.0.0/3'].map(toCidr);

/**
 * Reads the pool. Returns undefined for the default pool, so that a configuration that spells out the default
 * needs no newer feature level. Throws an InputError.
 */
export function readNetworkPool(fields: FlannelFields): Cidr | undefined {
  const text = fields.text(KEY, DEFAULT_NETWORK_POOL);
  const pool = parseContainerRange(text, [POOL_LENGTH_MIN, POOL_RANGE_LENGTH]);
  if (pool !== undefined) return pool === DEFAULT_NETWORK_POOL ? undefined : pool;
  throw new InputError(
    `${KEY} must be ${containerRangeText([POOL_LENGTH_MIN, POOL_RANGE_LENGTH])}, not ${JSON.stringify(text.slice(0, 64))}`,
    { fix: `Write "${KEY}": "10.128.0.0/9", for example` },
  );
}

type Lengths = readonly [min: number, max: number];

/** Parses an IPv4 range that containers can use. Host bits are an error, as in Docker. */
export function parseContainerRange(text: string, [min, max]: Lengths): Cidr | undefined {
  const range = parseCidr(text);
  if (range === undefined || cidrFamily(range) !== 4 || !text.startsWith(`${cidrBase(range)}/`))
    return undefined;
  const length = cidrLength(range);
  return length < min || length > max || SPECIAL.some((one) => cidrsOverlap(one, range)) ? undefined : range;
}

/** Describes what `parseContainerRange` accepts. */
export function containerRangeText([min, max]: Lengths): string {
  return `a routable IPv4 range from /${min} to /${max} without host bits`;
}
