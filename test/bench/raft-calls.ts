/** The calls that the Raft benchmark makes to its processes, and the constants that both sides share. */
import type { Role } from '../../raft/index.ts';
import type { TestNode } from '../support/samples/certificates.ts';
import type { LoadFigures, LoadOptions } from './load.ts';
import type { Traffic } from './traffic.ts';

export const ENTRY_BYTES = 256;
/** The number of keys, which are written in turn. */
export const KEYS = 1_000;

/** The port of 127.0.0.1 on which one of the processes listens, for TCP and UDP. */
export interface Address {
  readonly replica: number;
  readonly port: number;
}

export interface MemberConfig {
  readonly replica: number;
  readonly directory: string;
  readonly tls: TestNode;
  readonly members: readonly (Address & { readonly publicKey: string })[];
  /** How the replica begins: as the first voter, empty, or `again` from the database in `directory`. */
  readonly begin: 'first' | 'joining' | 'again';
}

export interface MemberState {
  readonly role: Role;
  readonly leader: number | null;
  readonly applied: number;
}

export type MemberCalls = {
  readonly start: (config: MemberConfig) => Promise<void>;
  /** Makes these replicas the voters, and retries until this replica leads and the change is applied. */
  readonly setVoters: (voters: readonly number[]) => Promise<void>;
  readonly state: (parameter: null) => MemberState;
  /** Waits until the entry is applied here. */
  readonly applied: (index: number) => Promise<void>;
  readonly commits: (options: LoadOptions) => Promise<LoadFigures>;
  /** Measures linearizable reads on the leader. */
  readonly reads: (options: LoadOptions) => Promise<LoadFigures>;
  /** Accepts clients from outside (wire-client.ts). Returns the port. */
  readonly serveClients: (parameter: null) => Promise<number>;
  /** Proposes until one entry is applied on this replica, and resolves with the `machineMs` of that moment. */
  readonly firstCommit: (parameter: null) => Promise<number>;
  /** Ends `firstCommit`. */
  readonly giveUp: (parameter: null) => void;
  readonly traffic: (parameter: null) => Traffic;
  readonly stop: (parameter: null) => Promise<void>;
};

export type ClientCalls = {
  /** Measures writes that this process sends to the leader over TCP. */
  readonly commits: (
    options: LoadOptions & { readonly protocol: 'raft' | 'etcd'; readonly port: number },
  ) => Promise<LoadFigures>;
};

export interface CeilingConfig {
  readonly replica: number;
  readonly directory: string;
  readonly members: readonly Address[];
}

export type CeilingCalls = {
  readonly start: (config: CeilingConfig) => Promise<void>;
  readonly commits: (options: LoadOptions) => Promise<LoadFigures>;
  readonly stop: (parameter: null) => Promise<void>;
};

/** Milliseconds of the machine's monotonic clock, which is the same in every process. */
export function machineMs(): number {
  return Number(process.hrtime.bigint()) / 1e6;
}
