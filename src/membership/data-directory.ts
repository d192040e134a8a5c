/** The names of the files in the data directory and the run directory. */
import { join } from 'node:path';
import { ofEpoch } from '../cluster/cluster-file.ts';
import { AGENT_OPTIONS_FILE } from '../config/agent-options.ts';
import { SUBNET_FILE_COPY } from '../docker/subnet-file.ts';
import { INTERFACE_FILE } from '../path/last-interface.ts';
import { LEASE_CACHE_FILE } from '../state/lease-cache.ts';

export interface DataFiles {
  /** The options that the user gave, for starts that give none. */
  readonly options: string;
  /** The name of the interface that the agent chose itself, so that it finds the same one again. */
  readonly iface: string;
  /** The lease snapshot that serves the data plane at a start without the database. */
  readonly leaseCache: string;
  /** A copy of subnet.env that survives a reboot, for a Docker that starts without an agent. */
  readonly subnetFileCopy: string;
  /** The private WireGuard key of a host that was taken over from flannel. */
  readonly flannelKey: string;
  /** The directory with copies of the cluster's state. */
  readonly backups: string;
}

export function dataFiles(dataDir: string): DataFiles {
  return {
    options: join(dataDir, AGENT_OPTIONS_FILE),
    iface: join(dataDir, INTERFACE_FILE),
    leaseCache: join(dataDir, LEASE_CACHE_FILE),
    subnetFileCopy: join(dataDir, SUBNET_FILE_COPY),
    flannelKey: join(dataDir, 'flannel-wireguard.key'),
    backups: join(dataDir, 'backups'),
  };
}

export interface RaftFiles {
  readonly database: string;
  /** Names the replica id that the database was made for, while a join is not finished. */
  readonly owner: string;
}

export function raftFiles(dataDir: string, epoch: number): RaftFiles {
  const database = join(dataDir, ofEpoch('raft', epoch));
  return { database, owner: `${database}.replica` };
}

/** Firewall settings and sysctls as the agent found them. In the run directory, because a reboot resets them all. */
export function foundFile(runDir: string): string {
  return join(runDir, 'found.json');
}
