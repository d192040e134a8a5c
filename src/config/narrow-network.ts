/**
 * Narrows a network that contains the hosts' own LAN. flannel allows that, and keeps the subnets out of the LAN with
 * SubnetMin and SubnetMax. tsflannel routes and filters by the whole network, so it takes one block between those two
 * bounds instead. Addresses outside the bounds stay free for LANs, also for those that this host does not know. Pure.
 */
import {
  type Cidr,
  cidrBase,
  cidrContains,
  cidrCovers,
  cidrLast,
  cidrLength,
  cidrOf,
  cidrsOverlap,
} from '../lib/net/cidr.ts';
import { compareIp, type Family, type Ip } from '../lib/net/ip.ts';
import { type NetworkConfig, subnetRange } from './network-config.ts';
import { checkRange, type SubnetRange } from './subnet-range.ts';

export interface NetworkUse {
  /** The addresses and routes of hosts. */
  readonly used: readonly Cidr[];
  /** The subnets that are leased; a block that has them all is preferred. */
  readonly leased?: readonly Cidr[];
  /** The configuration in force, whose network is kept if it fits. */
  readonly current?: NetworkConfig;
}

/** The minimum number of subnet bits in a network, which must hold at least four subnets. */
const SUBNET_BITS_MIN = 2;

/**
 * The configuration with its network narrowed to a free block. Returns `config` itself if its network is free, has
 * no bounds of its own, or has no free block between them.
 */
export function narrowNetwork(config: NetworkConfig, use: NetworkUse): NetworkConfig {
  return narrowFamily(narrowFamily(config, 4, use), 6, use);
}

function narrowFamily(config: NetworkConfig, family: Family, use: NetworkUse): NetworkConfig {
  const range = subnetRange(config, family);
  const network = range === null ? undefined : chooseBlock(range, family, use);
  if (range === null || network === undefined) return config;
  const min = cidrContains(network, range.min) ? range.min : cidrBase(network);
  const max = cidrContains(network, range.max)
    ? range.max
    : cidrBase(cidrOf(cidrLast(network), range.length));
  return family === 4
    ? { ...config, Network: network, SubnetMin: min, SubnetMax: max }
    : { ...config, IPv6Network: network, IPv6SubnetMin: min, IPv6SubnetMax: max };
}

/** The keys that `narrowNetwork` has changed, as they are written in a configuration file. */
export function narrowedKeys(whole: NetworkConfig, narrowed: NetworkConfig): string {
  const before = new Map(Object.entries(whole));
  return Object.entries(narrowed)
    .filter(([key, value]) => before.get(key) !== value)
    .map(([key, value]) => `"${key}": "${value}"`)
    .join(', ');
}

function chooseBlock(range: SubnetRange, family: Family, use: NetworkUse): Cidr | undefined {
  const used = use.used.filter((one) => cidrCovers(range.network, one));
  const whole = checkRange({ ...range, min: undefined, max: undefined }, family);
  const hasBounds = compareIp(range.min, whole.min) > 0 || compareIp(range.max, whole.max) < 0;
  const current = use.current && subnetRange(use.current, family)?.network;
  if (used.length === 0 || !hasBounds || current === range.network) return undefined;
  // Ignore a route that covers all subnets. It is a summary route, such as 10.0.0.0/8 via a router, and tsflannel's
  // more specific routes take precedence.
  const obstacles = used.filter((one) => !cidrContains(one, range.min) || !cidrContains(one, range.max));
  if (current !== undefined && fits(current, range) && !obstacles.some((one) => cidrsOverlap(one, current)))
    return current;
  const leased = (use.leased ?? []).filter((subnet) => cidrCovers(range.network, subnet));
  const blocks = freeBlocks(range.network, range, obstacles).sort((a, b) => cidrLength(a) - cidrLength(b));
  return blocks.find((block) => leased.every((subnet) => cidrCovers(block, subnet))) ?? blocks[0];
}

/** Whether a block is a part of the range's network that is large enough and has some of its subnets. */
function fits(block: Cidr, range: SubnetRange): boolean {
  return (
    cidrCovers(range.network, block) &&
    cidrLength(block) <= range.length - SUBNET_BITS_MIN &&
    compareIp(cidrBase(block), range.max) <= 0 &&
    compareIp(range.min, cidrLast(block)) <= 0
  );
}

/** The largest parts of `block` that lie between the range's bounds and overlap no obstacle, in ascending order. */
function freeBlocks(block: Cidr, range: SubnetRange, obstacles: readonly Cidr[]): Cidr[] {
  const inside = obstacles.filter((one) => cidrsOverlap(one, block));
  if (!fits(block, range) || inside.some((one) => cidrCovers(one, block))) return [];
  const ends: readonly [Ip, Ip] = [cidrBase(block), cidrLast(block)];
  const last = cidrLast(cidrOf(range.max, range.length));
  if (inside.length === 0 && compareIp(range.min, ends[0]) <= 0 && compareIp(ends[1], last) <= 0)
    return [block];
  return ends.flatMap((ip) => freeBlocks(cidrOf(ip, cidrLength(block) + 1), range, inside));
}
