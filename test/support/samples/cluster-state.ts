/** Sample values for tests of the replicated state: numbered hosts with keys, complete commands, and a replica. */
import { createHash } from 'node:crypto';
import { type CommandEntry, toLogIndex, toReplicaId, toTerm } from '../../../raft/core/types.ts';
import {
  type AcquireCommand,
  type Command,
  type CommandOf,
  type CommandResult,
  encodeCommand,
  FEATURE_LEVEL_MIN,
  type Proposal,
} from '../../../src/cluster/state/command.ts';
import { type LeaseAttributes, toClusterTime } from '../../../src/cluster/state/leases/lease.ts';
import { type Member, type MemberProfile, nodeIdOf } from '../../../src/cluster/state/members/member.ts';
import type { NodeId } from '../../../src/cluster/state/members/node-id.ts';
import { hashSecret, type TokenGrant } from '../../../src/cluster/state/members/token.ts';
import type { ClusterState } from '../../../src/cluster/state/state.ts';
import { ClusterStateMachine } from '../../../src/cluster/state/state-machine.ts';
import { type NetworkConfig, parseNetworkConfig } from '../../../src/config/network-config.ts';
import { type Ip, toIp } from '../../../src/lib/net/ip.ts';
import { localMac } from '../../../src/lib/net/mac.ts';

export const HOUR_MS = 3_600_000;
export const DAY_MS: number = 24 * HOUR_MS;
const START = toClusterTime(0);

export function configOf(text: string): NetworkConfig {
  const result = parseNetworkConfig(text);
  if (!result.ok) throw new Error(result.refusal.text);
  return result.config;
}

/** The whole snapshot of a machine. */
export function bytesOf(machine: ClusterStateMachine): Uint8Array {
  return Buffer.concat([...machine.snapshot()]);
}

function addressOf(n: number): Ip {
  return toIp(`192.0.${2 + (n >> 8)}.${n & 255}`);
}

/** The profile of host number n. Its key is made up; its node id is the digest of that key, as for a real host. */
export function profile(n: number): MemberProfile {
  const publicKey = createHash('sha512').update(`key of host ${n}`).digest('base64');
  const nodeId = nodeIdOf(publicKey);
  return {
    nodeId,
    publicKey,
    name: `host-${n}`,
    address: addressOf(n),
    port: 6473,
    wantsVoter: null,
  };
}

/** The record of host number n, whose replica id is n as well. */
export function member(n: number, change: Partial<Member> = {}): Member {
  return { ...profile(n), replicaId: toReplicaId(n), joinedAt: START, ...change };
}

export function node(n: number): NodeId {
  return profile(n).nodeId;
}

export function attributes(n: number): LeaseAttributes {
  return {
    publicIp: addressOf(n),
    publicIpv6: null,
    interfaceIp: addressOf(n),
    linkMtu: 1500,
    backendType: 'host-gw',
    backendData: null,
  };
}

/** The lease attributes of a dual stack host, with a device for each family. */
export function dualAttributes(n: number): LeaseAttributes {
  return {
    ...attributes(n),
    publicIpv6: toIp(`2001:db8::${n.toString(16)}`),
    backendData: { VNI: 1, VtepMAC: localMac(Uint8Array.of(0, 4, 0, 0, 0, n)) },
    backendV6Data: { VNI: 1, VtepMAC: localMac(Uint8Array.of(0, 6, 0, 0, 0, n)) },
  };
}

export function grant(id: string, change: Partial<TokenGrant> = {}): TokenGrant {
  return {
    id,
    secretHash: hashSecret(`secret of ${id}`),
    role: 'learner',
    ttlMs: DAY_MS,
    usesMax: null,
    ...change,
  };
}

/** Text in the form of a certificate, which is all that the state machine checks. */
const CERTIFICATE = '-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----\n';

export function bootstrapCommand(change: Partial<CommandOf<'bootstrap'>> = {}): CommandOf<'bootstrap'> {
  return {
    kind: 'bootstrap',
    time: START,
    clusterId: 'c1',
    epoch: 1,
    config: configOf('{"Network":"10.5.0.0/16"}'),
    peers: [],
    member: profile(1),
    token: grant('t1'),
    featureLevel: FEATURE_LEVEL_MIN,
    flannelHosts: [],
    caCertificates: CERTIFICATE,
    ...change,
  };
}

export function joinCommand(n: number, change: Partial<CommandOf<'join'>> = {}): CommandOf<'join'> {
  return { kind: 'join', time: START, requestId: `join-host-${n}`, tokenId: 't1', ...profile(n), ...change };
}

export function acquireCommand(n: number, change: Partial<AcquireCommand> = {}): AcquireCommand {
  return {
    kind: 'acquire',
    time: START,
    requestId: `acquire-host-${n}`,
    nodeId: node(n),
    attributes: attributes(n),
    wanted: null,
    previous: [],
    ...change,
  };
}

/** A state machine that takes commands in place of log entries. */
export class Replica {
  readonly machine: ClusterStateMachine = new ClusterStateMachine();
  #index = 0;

  /** Applies a command, at time 0 unless it has a time. */
  apply(command: Proposal | Command): CommandResult {
    return this.machine.apply(entry(encodeCommand({ time: START, ...command }), ++this.#index));
  }

  /** Applies a command, and throws unless its result is of this kind. */
  expect<K extends CommandResult['kind']>(
    kind: K,
    command: Proposal | Command,
  ): Extract<CommandResult, { kind: K }> {
    const result = this.apply(command);
    if (!isKind(result, kind)) throw new Error(`${kind} expected, not ${JSON.stringify(result)}`);
    return result;
  }

  /** Applies a command that has to be refused, and returns the code of the refusal. */
  refused(command: Proposal | Command): string {
    return this.expect('refused', command).refusal.code;
  }

  get state(): ClusterState {
    const { state } = this.machine;
    if (state === null) throw new Error('no cluster yet');
    return state;
  }

  get index(): number {
    return this.#index;
  }

  /** A second replica, started from a snapshot of this one. */
  fromSnapshot(): Replica {
    const copy = new Replica();
    copy.machine.restore(bytesOf(this.machine));
    copy.#index = this.#index;
    return copy;
  }
}

function isKind<K extends CommandResult['kind']>(
  result: CommandResult,
  kind: K,
): result is Extract<CommandResult, { kind: K }> {
  return result.kind === kind;
}

export function entry(payload: Uint8Array, index: number): CommandEntry {
  return { kind: 'command', term: toTerm(1), index: toLogIndex(index), payload };
}

/** A replica of a cluster that host 1 has created and hosts 2 to `hosts` have joined, all at time 0. */
export function cluster(hosts: number, change: Partial<CommandOf<'bootstrap'>> = {}): Replica {
  const replica = new Replica();
  replica.expect('joined', bootstrapCommand(change));
  for (let n = 2; n <= hosts; n++) replica.expect('joined', joinCommand(n));
  return replica;
}
