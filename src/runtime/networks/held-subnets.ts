/**
 * Finds the subnets that tsflannel has given this host before, so that a bridge with running pods is no conflict when the host
 * enters a cluster. subnet.env is no evidence, because k3s and flanneld write it too.
 */
import { join } from 'node:path';
import { ownSubnets } from '../../cluster/state/leases/lease.ts';
import { LEASE_CACHE_FILE, readLeaseCache } from '../../cluster/state/leases/lease-cache.ts';
import { PREVIOUS_SUBNETS_MAX } from '../../config/limits.ts';
import { StateFile } from '../../lib/files/state-file.ts';
import { bridgeRanges } from '../../lib/net/bridges.ts';
import { type Cidr, cidrBase } from '../../lib/net/cidr.ts';
import { cidr, list } from '../../lib/text/strict-json.ts';
import type { ActualState } from '../../linux/kernel.ts';
import { isMarked, wasMadeByUs } from '../../linux/ownership.ts';
import { subnetsOfCni } from '../cni/config.ts';
import { isOwnCniFile, readNamesInUse, readUsualCniFolders } from '../cni/host-files.ts';
import { CNI_BRIDGE, NETWORK_NAME } from '../names.ts';
import { parseSubnetFile, readSubnetFile, SUBNET_FILE_COPY } from '../startup/subnet-file.ts';

export const FORMER_SUBNETS_FILE = 'former-subnets.json';

type Interfaces = Pick<ActualState, 'links' | 'addresses'>;

/** The subnets that this host had when it left its cluster. */
export function formerSubnetsFile(dataDir: string): StateFile<readonly Cidr[]> {
  const schema = list(cidr, PREVIOUS_SUBNETS_MAX);
  return new StateFile(join(dataDir, FORMER_SUBNETS_FILE), { schema, bytesMax: 1_024 });
}

/**
 * The subnets that tsflannel has given this host, according to the data directory, the kernel and the CNI files. The
 * kernel and the CNI files are read because the data directory may have been lost or purged.
 */
export async function readHeldSubnets(
  root: string,
  dataDir: string,
  interfaces: Interfaces,
): Promise<readonly Cidr[]> {
  // Only root may read the data directory.
  const recorded = await readRecordedSubnets(dataDir).catch(() => []);
  return [...recorded, ...subnetsWithBaseAddress(interfaces), ...readCniSubnets(root, interfaces)];
}

async function readRecordedSubnets(dataDir: string): Promise<readonly Cidr[]> {
  const cache = await readLeaseCache(join(dataDir, LEASE_CACHE_FILE));
  const copy = parseSubnetFile((await readSubnetFile(join(dataDir, SUBNET_FILE_COPY))) ?? '');
  return [
    ...ownSubnets(cache?.snapshot ?? null),
    ...[copy.subnet, copy.ipv6Subnet].filter((subnet) => subnet !== null),
    ...((await formerSubnetsFile(dataDir).read()) ?? []),
  ];
}

/** The bridge subnets whose base address is still on one of tsflannel's tunnels, or on `lo` with tsflannel's mark. */
function subnetsWithBaseAddress(interfaces: Interfaces): readonly Cidr[] {
  const devices = interfaces.links.filter(wasMadeByUs).map(({ name }) => name);
  const bases = interfaces.addresses
    .filter((address) => devices.includes(address.iface) || (address.iface === 'lo' && isMarked(address)))
    .map(({ ip }) => ip);
  return bridgeRanges(interfaces)
    .map(({ range }) => range)
    .filter((range) => bases.includes(cidrBase(range)));
}

/** The subnets that tsflannel's CNI configuration names, or from which it has given addresses to pods. */
function readCniSubnets(root: string, interfaces: Interfaces): readonly Cidr[] {
  const configured = readUsualCniFolders(root)
    .filter(isOwnCniFile)
    .flatMap(({ network }) => (network === null ? [] : subnetsOfCni(network)));
  const withPods = bridgeRanges(interfaces)
    .filter(
      ({ bridge, range }) => bridge === CNI_BRIDGE && readNamesInUse(root, [range]).includes(NETWORK_NAME),
    )
    .map(({ range }) => range);
  return [...configured, ...withPods];
}
