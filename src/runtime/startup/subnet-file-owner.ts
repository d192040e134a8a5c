/**
 * Decides whether a subnet.env is another program's. k3s and flanneld write the same path, and the format has no room
 * for a mark of ownership, so the decision rests on the content and on what runs on this host.
 */

import { stat } from 'node:fs/promises';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { type Cidr, cidrContains, cidrCovers } from '../../lib/net/cidr.ts';
import type { LinkAddress } from '../../lib/net/link.ts';
import { HostFiles } from '../../linux/foreign-files.ts';
import { runningFlanneld, runningK3s } from '../../linux/proc/flanneld.ts';
import { DOCKER_BRIDGES } from '../names.ts';
import { parseEnvFile, parseSubnetFile, readSubnetFile } from './subnet-file.ts';

/** What this host knows about its own subnet.env. */
export interface SubnetFileClaim {
  /** The texts that tsflannel has written or is about to write, such as the copy in the data directory. */
  readonly texts: readonly (string | undefined)[];
  /** The container networks of the cluster, besides those in `texts`. */
  readonly networks?: readonly (Cidr | undefined)[];
  /**
   * This host's addresses, given only if tsflannel has no record of having written a subnet.env. A file for another
   * network then counts as a leftover that may be replaced, unless k3s runs or an interface has an address in its
   * subnet.
   */
  readonly addresses?: readonly LinkAddress[] | undefined;
}

/** Whether the file at `path` belongs to another program, and so must not be used, replaced or removed. */
export async function isForeignSubnetFile(
  path: string,
  claim: SubnetFileClaim,
  files: HostFiles = new HostFiles(),
): Promise<boolean> {
  const found = await stat(path).catch(() => null);
  // The caller reports a path that is not a regular file when it uses the path.
  if (found === null || !found.isFile() || found.size === 0) return false;
  const text = await readSubnetFile(path);
  if (text === undefined || claim.texts.includes(text)) return false;
  const names = [...parseEnvFile(text).keys()];
  if (names.length === 0 || !names.every((name) => name.startsWith('FLANNEL_'))) return true;
  if ((await runningFlanneld(files)) !== null) return true;
  const ours = [...claim.texts.flatMap((own) => networksIn(own ?? '')), ...(claim.networks ?? [])];
  // flannel's network may be wider than the part of it that was taken over.
  if (networksIn(text).some((theirs) => ours.some((own) => own !== undefined && cidrCovers(theirs, own))))
    return false;
  return (
    claim.addresses === undefined || isInUse(text, claim.addresses) || (await runningK3s(files)) !== null
  );
}

/** The problem of a host whose subnet.env is another program's. `ownPath` is a path that no other program uses. */
export function foreignSubnetFile(path: string, ownPath: string): Problem {
  return problem('subnet-file-in-use', { path, ownPath });
}

function networksIn(text: string): readonly Cidr[] {
  const { network, ipv6Network } = parseSubnetFile(text);
  return [network, ipv6Network].filter((one) => one !== null);
}

function isInUse(text: string, addresses: readonly LinkAddress[]): boolean {
  const { subnet, ipv6Subnet } = parseSubnetFile(text);
  return addresses
    .filter(({ iface }) => !DOCKER_BRIDGES.includes(iface))
    .some(({ ip }) => [subnet, ipv6Subnet].some((one) => one !== null && cidrContains(one, ip)));
}
