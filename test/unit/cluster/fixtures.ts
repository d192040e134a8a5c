/** Sample values and stand-ins that the tests of src/cluster share. */
import { afterEach, beforeEach, vi } from 'vitest';
import { toReplicaId } from '../../../raft/core/types.ts';
import { type Authority, issue } from '../../../src/cluster/certificates/certificate-authority.ts';
import type { Identity } from '../../../src/cluster/certificates/identity.ts';
import type { KnownMember, Membership } from '../../../src/cluster/cluster-file.ts';
import type { AnswerOf } from '../../../src/cluster/rpc/rpc.ts';
import { type Ip, toIp } from '../../../src/lib/net/ip.ts';
import { node } from '../../support/samples/cluster-state.ts';

export const clusterId: string = 'c'.repeat(32);
export const LOOPBACK: Ip = toIp('127.0.0.1');

export function membershipOf(replica: number, change: Partial<Membership> = {}): Membership {
  const ids = { clusterId, epoch: 1, replicaId: toReplicaId(replica) };
  return { state: 'member', ...ids, caCert: 'ca', nodeCert: 'node', known: [], announced: true, ...change };
}

export function knownVoter(n: number): KnownMember {
  return { replicaId: toReplicaId(n), nodeId: node(n), endpoint: { host: `10.0.0.${n}`, port: 6473 } };
}

/** The certificate that `ca` signs for a host with this replica id; PEM. */
export function certificateOf(
  host: Identity,
  ca: Authority,
  replica: number,
  nowMs: number = Date.now(),
): string {
  const names = { clusterId, epoch: 1, nodeId: host.nodeId, replicaId: toReplicaId(replica) };
  return issue({ ...ca, publicKey: host.publicKey.toString('base64'), names, nowMs });
}

/** A member's answer to `probe`. */
export function probeAnswer(change: Partial<AnswerOf<'probe'>> = {}): AnswerOf<'probe'> {
  return {
    kind: 'probe',
    state: 'member',
    clusterId,
    epoch: 1,
    address: LOOPBACK,
    peers: [],
    isLeader: false,
    leader: null,
    missing: [],
    timeMs: 0,
    featureLevel: 5,
    ...change,
  };
}

/** A stand-in for `Replica.onChange`. `notify` calls the listeners. */
export function changeEvents(): {
  readonly listeners: ReadonlySet<() => void>;
  readonly onChange: (listener: () => void) => () => void;
  readonly notify: () => void;
} {
  const listeners = new Set<() => void>();
  return {
    listeners,
    onChange: (listener) => {
      listeners.add(listener);
      return () => listeners.delete(listener);
    },
    notify: () => {
      for (const listener of [...listeners]) listener();
    },
  };
}

/** Replaces timers and clocks in all tests of a file. Files and sockets keep working. */
export function useFakeTime(): void {
  beforeEach(() => void vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'performance', 'Date'] }));
  afterEach(() => void vi.useRealTimers());
}
