/** Pairs of members, and conditions to wait for. The members are closed when the test ends. */
import { expect, onTestFinished, vi } from 'vitest';
import { type ReplicaId, toReplicaId } from '../../../raft/core/types.ts';
import type { PeerTransportOptions } from '../../../raft/transport/peer-transport-options.ts';
import { Cluster, datagramsTo, isConnected, type Member } from './members.ts';
import { Relay } from './relay.ts';

const patience = { timeout: 20_000, interval: 10 };
const [one, two] = [toReplicaId(1), toReplicaId(2)];

export async function cluster(size: number): Promise<Cluster> {
  const made = await Cluster.of(size);
  onTestFinished(() => made[Symbol.asyncDispose]());
  return made;
}

export function eventually(check: () => void): Promise<void> {
  return vi.waitFor(check, patience);
}

export async function connected(member: Member, to: ReplicaId): Promise<void> {
  await eventually(() => expect(isConnected(member, to)).toBe(true));
}

export function events(member: Member): string[] {
  return member.logged.map(({ event }) => event);
}

interface Pair {
  readonly both: Cluster;
  readonly a: Member;
  readonly b: Member;
}

/** Starts members 1 and 2, each with its own options. They are not peers yet. */
export async function pair(
  ofA: Partial<PeerTransportOptions> = {},
  ofB: Partial<PeerTransportOptions> = {},
): Promise<Pair> {
  const both = await cluster(2);
  return { both, a: await both.start(one, ofA), b: await both.start(two, ofB) };
}

export async function connectedPair(): Promise<Pair> {
  const { both, a, b } = await pair();
  for (const { transport } of [a, b]) transport.setPeers(both.ids);
  await connected(a, two);
  await connected(b, one);
  return { both, a, b };
}

/** Member 1 dials 2 through a relay. Member 2 never dials, because it has a session before its delay ends. */
export async function relayedPair(): Promise<Pair & { relay: Relay }> {
  const { both, a, b } = await pair();
  const relay = await Relay.start(b.transport.port);
  onTestFinished(() => relay[Symbol.asyncDispose]());
  both.setEndpoint(two, relay.port);
  // Nothing listens on this port, so only 1 can dial.
  both.setEndpoint(one, 9);
  a.transport.setPeers([two]);
  b.transport.setPeers([one]);
  await eventually(() => expect([datagramsTo(a, two), datagramsTo(b, one)]).toEqual(['ok', 'ok']));
  return { both, a, b, relay };
}
