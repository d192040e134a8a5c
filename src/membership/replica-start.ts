/**
 * Starts the replica of this host, and decides what follows when the replica stops for good. After a disk error the
 * process ends, and the service manager starts another one. If other hosts have seen newer writes of this disk, the data
 * directory was rolled back or copied, and no agent may run from it.
 */

import { readFile } from 'node:fs/promises';
import type { Endpoint, LevelStorage } from '../../raft/index.ts';
import { RolledBackError } from '../../raft/index.ts';
import type { Membership } from '../cluster/cluster-file.ts';
import type { Identity } from '../cluster/identity.ts';
import { Replica } from '../cluster/replica.ts';
import { EXIT, refuse, TsflannelError } from '../errors.ts';
import { type Ip, ipFamily, toIp } from '../net/ip.ts';
import { controlAddress } from '../path/interface-selection.ts';
import type { HostResources } from './host-resources.ts';

const BIND_V6_ONLY = '/proc/sys/net/ipv6/bindv6only';
/** The replica listens on all interfaces, because the addresses of a running host may change. */
const ANY_IPV4 = toIp('0.0.0.0');
const ANY_IPV6 = toIp('::');

export interface ReplicaStart {
  readonly resources: HostResources;
  readonly identity: Identity;
  readonly membership: Membership;
  readonly caKey: string | null;
  /** The hosts that `init` names; null for any other command. */
  readonly founding: readonly Ip[] | null;
  /** The address that this host tells others. `init` gives the one that `--peers` names. */
  readonly address?: Ip;
  readonly storage: LevelStorage;
  /** More addresses at which other members may be found. */
  readonly contacts?: readonly Endpoint[];
}

/** Starts this host's replica, and closes the storage if that fails. Rejects as Replica.start does. */
export async function startReplica({
  resources,
  storage,
  address: called,
  ...rest
}: ReplicaStart): Promise<Replica> {
  const { options, watcher, start } = resources;
  const { log, dataDir } = start;
  const own = watcher.selection === null ? null : controlAddress(watcher.selection, 4);
  const address = called ?? own ?? ANY_IPV4;
  try {
    return await Replica.start({
      ...rest,
      storage,
      bind: { host: await wildcard(address), port: options.port },
      address,
      log,
      onFatal: (error) => {
        log.error('replica-failed', `The replica of this host cannot go on: ${error.message}.`, {
          err: error,
        });
        // This process must not vote, acknowledge or change anything any more: the service manager starts another one.
        if (!(error instanceof RolledBackError)) process.exit(EXIT.failed);
        resources.disqualify(rolledBack(dataDir, error));
      },
    });
  } catch (error) {
    await storage.close();
    throw error;
  }
}

/**
 * The wildcard address to listen on. The one of IPv6 takes IPv4 packets as well, unless the kernel has no IPv6 or was told
 * to keep the two apart.
 */
async function wildcard(own: Ip): Promise<Ip> {
  const isApart = await readFile(BIND_V6_ONLY, 'utf8').catch(() => null); // there is no such file without IPv6
  if (isApart === null) return ANY_IPV4;
  return isApart.trim() === '1' && ipFamily(own) === 4 ? ANY_IPV4 : ANY_IPV6;
}

function rolledBack(dataDir: string, cause: RolledBackError): TsflannelError {
  return new TsflannelError(
    refuse(
      'rolled-back',
      EXIT.refused,
      `The data directory ${dataDir} is older than what the other hosts have seen of it: it was rolled back or copied.`,
      'Use the newer directory if there is one; else run "tsflannel member remove" for this host on a voter, then "tsflannel down --purge" here, and join anew.',
    ),
    { cause },
  );
}
