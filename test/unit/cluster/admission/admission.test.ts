/** Which hosts may join: each condition alone keeps a host out, and a refused request does not reach the log. */
import { randomBytes } from 'node:crypto';
import { describe, expect, it } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import type { Caller, ReplicaId } from '../../../../raft/index.ts';
import { type AdmittingReplica, answerSigned } from '../../../../src/cluster/admission/admission.ts';
import { createIdentity } from '../../../../src/cluster/certificates/identity.ts';
import { proveIdentity } from '../../../../src/cluster/rpc/join-proofs.ts';
import type { AnswerOf, RequestOf, SignedRequest } from '../../../../src/cluster/rpc/rpc.ts';
import type { Proposal } from '../../../../src/cluster/state/command.ts';
import { leaseKey, toClusterTime } from '../../../../src/cluster/state/leases/lease.ts';
import { bindingId } from '../../../../src/cluster/state/members/token.ts';
import type { ClusterState } from '../../../../src/cluster/state/state.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import {
  acquireCommand,
  attributes,
  cluster,
  grant,
  joinCommand,
} from '../../../support/samples/cluster-state.ts';

const identity = createIdentity();
const { nodeId } = identity;
const publicKey = identity.publicKey.toString('base64');
const otherKey = createIdentity().publicKey.toString('base64');
const address = toIp('10.0.0.12');
const requestId = 'r'.repeat(36);
const exported = randomBytes(32);
const caller: Caller = {
  replica: null,
  certificate: null,
  remoteAddress: address,
  exportKeyingMaterial: () => exported,
};
const otherSession: Caller = { ...caller, exportKeyingMaterial: () => randomBytes(32) };
const signed = <M extends SignedRequest['method']>(method: M) => ({
  method,
  requestId,
  ...proveIdentity(method, identity, requestId, caller),
});

/** The states of a cluster whose token admits one host: before this host joins, after that, and after its removal. */
const log = cluster(1, { token: grant('t1', { ttlMs: 1_000, usesMax: 1 }) });
log.expect('acquired', acquireCommand(1));
const before = log.state;
log.expect('joined', joinCommand(2, { requestId, nodeId, publicKey, address }));
const subnet = leaseKey(log.expect('acquired', acquireCommand(2, { nodeId })).lease);
const joined = log.state;
log.expect('member-removed', { kind: 'member-remove', nodeId, keepsLease: true });
const removed = log.state;

interface Setup extends Partial<AdmittingReplica> {
  readonly state: ClusterState;
  readonly from?: Caller;
  /** The exit code if a join is refused. */
  readonly exitCode?: number;
}

/** Voters that have no session with any host, and whose probes all have this result. */
function finding(probe: 'replied' | 'unanswered'): AdmittingReplica['rollCall'] {
  const hosts = [{ replica: toReplicaId(2), probe, isConnected: false, disconnectedMs: null }];
  return {
    probe: async () => probe,
    call: async () => ({ reports: [{ kind: 'roll-call', watchedMs: 0, hosts }], missingVoters: [] }),
  };
}

/** Asks a leader that can sign and is connected to no host. Returns the code of its refusal, or its answer and its proposals. */
async function ask(request: SignedRequest, { from = caller, exitCode = 6, ...change }: Setup) {
  const proposed: Proposal[] = [];
  const propose = async (proposal: Proposal): Promise<AnswerOf<'applied'>> => {
    proposed.push(proposal);
    return { kind: 'applied', index: 9, result: { kind: 'released', subnet } };
  };
  const leader: AdmittingReplica = {
    credentials: { authority: () => ({ caCert: '', caKey: '' }), certify: () => null },
    id: toReplicaId(1),
    clusterTime: change.state.time,
    rollCall: finding('unanswered'),
    knownVoters: () => [],
    ephemeralHosts: { replace: async () => false, obstacle: null },
    reachesAgent: () => false,
    levels: { observe: () => undefined },
    leadership: { raisingTo: null, propose },
    ...change,
  };
  const answer = await answerSigned(leader, change.state, request, from);
  if (answer.kind !== 'refused') return { answer, proposed };
  expect(proposed).toEqual([]);
  if (request.method === 'join') expect(answer.refusal.exitCode).toBe(exitCode);
  return answer.refusal.code;
}

describe('a join', () => {
  const join = {
    ...signed('join'),
    tokenId: 't1',
    secret: 'secret of t1',
    name: 'host-b',
    address,
    port: 6473,
    role: null,
    featureLevel: 11,
  };

  it('is written to the log if valid, even when it is a retry that has used up the token', async () => {
    for (const state of [before, joined])
      expect(await ask(join, { state })).toMatchObject({ proposed: [{ kind: 'join', nodeId }] });
  });

  it('fixes the learner role only with a binding token, although the host does not ask for that', async () => {
    const plain = grant('t1');
    const binding = { ...plain, id: bindingId(plain.secretHash) };
    const { state } = cluster(1, { token: binding });
    expect(await ask({ ...join, tokenId: binding.id }, { state })).toMatchObject({
      proposed: [{ wantsVoter: false }],
    });
    expect(await ask(join, { state: before })).toMatchObject({ proposed: [{ wantsVoter: null }] });
  });

  it('keeps the fixed learner role of a member that joins again with an ordinary token', async () => {
    const bound = cluster(1);
    bound.expect(
      'joined',
      joinCommand(2, { nodeId, publicKey, address, name: join.name, wantsVoter: false }),
    );
    expect(await ask(join, { state: bound.state })).toMatchObject({ proposed: [{ wantsVoter: false }] });
  });

  it('replaces no host with an expired token, whatever its request id', async () => {
    const group = cluster(1, { featureLevel: 11, token: grant('t1', { ttlMs: 1_000, ephemeral: true }) });
    group.expect('joined', joinCommand(3, { requestId, name: join.name }));
    const time = toClusterTime(1_000);
    const ephemeralHosts = { replace: () => expect.unreachable(), obstacle: null };
    expect(await ask(join, { state: { ...group.state, time }, ephemeralHosts })).toBe('token-expired');
    await ask(join, { state: group.state, clusterTime: time, ephemeralHosts });
    group.expect('joined', joinCommand(2, { requestId, nodeId, publicKey, address }));
    await ask(join, { state: { ...group.state, time }, ephemeralHosts });
  });

  it.each([
    ['a member', { ...joined, answers: [] }, 'name-taken'],
    ['an interrupted join', joined, 'name-taken'],
    ['a kept lease', removed, 'key-in-use'],
  ])(
    'from a new address with the key of %s needs the same name and no reply to probes',
    async (_, state, code) => {
      const moved = { ...join, name: 'host-2', address: toIp('10.0.0.77') };
      const from = { ...caller, remoteAddress: moved.address };
      const setup = { state: { ...state, tokens: before.tokens }, from, exitCode: 7 };
      expect(await ask(moved, setup)).toMatchObject({ proposed: [{ kind: 'join', nodeId }] });
      expect(await ask(moved, { ...setup, rollCall: finding('replied') })).toBe(code);
      expect(await ask({ ...moved, name: 'copy' }, setup)).toBe('key-in-use');
    },
  );

  it('does not get the kept lease of another host behind the same NAT router', async () => {
    const router = attributes(2).publicIp ?? address;
    const copy = { ...join, address: router, localAddress: toIp('192.168.1.51'), behindNat: true as const };
    const from = { ...caller, remoteAddress: router };
    expect(await ask(copy, { state: removed, from, exitCode: 7 })).toBe('key-in-use');
  });

  it.each<[string, Partial<RequestOf<'join'>>, Partial<Setup>]>([
    ['token-unknown', { tokenId: 't9' }, {}],
    ['wrong-secret', { secret: 'guess' }, {}],
    ['wrong-secret', { secret: 'guess' }, { state: joined }],
    ['token-expired', {}, { state: { ...before, time: toClusterTime(1_000) } }],
    ['token-used-up', {}, { state: { ...joined, answers: [] } }],
    ['learners-only', { role: 'voter' }, {}],
    ['no-proof', { publicKey: otherKey }, {}],
    ['no-proof', { publicKey: 'bm90IGEga2V5' }, {}],
    ['no-proof', {}, { from: otherSession }],
    ['version-too-old', { featureLevel: 10 }, {}],
    ['other-address', {}, { from: { ...caller, remoteAddress: '10.0.0.13' } }],
  ])('is rejected as %s (%#)', async (code, change, setup) => {
    expect(await ask({ ...join, ...change }, { state: before, ...setup })).toBe(code);
  });
});

describe('a rejoin', () => {
  const retired = toReplicaId(2);
  const rejoin = { ...signed('rejoin'), retired };
  const reachesAgent = (replica: ReplicaId): boolean => replica === retired;

  it('needs the key of the member and no token, from any address, while other replicas run', async () => {
    const from = { ...caller, remoteAddress: '10.0.0.99' };
    expect(
      await ask(rejoin, { state: joined, from, reachesAgent: (replica) => !reachesAgent(replica) }),
    ).toMatchObject({
      proposed: [{ kind: 'rejoin', requestId, nodeId, retired }],
    });
  });

  it.each<[string, Partial<RequestOf<'rejoin'>>, Partial<Setup>]>([
    ['no-proof', { publicKey: otherKey }, {}],
    ['no-proof', {}, { from: otherSession }],
    ['no-proof', { proof: signed('join').proof }, {}],
    ['not-a-member', {}, { state: before }],
    ['still-running', {}, { reachesAgent }],
    // The request comes from an old copy of the data directory, while the member runs from the newer one.
    ['still-running', { retired: toReplicaId(1) }, { reachesAgent }],
  ])('is rejected as %s (%#)', async (code, change, setup) => {
    expect(await ask({ ...rejoin, ...change }, { state: joined, ...setup })).toBe(code);
  });

  it('waits for a leader that can sign certificates', async () => {
    const credentials = { authority: () => null, certify: () => null };
    expect(await ask(rejoin, { state: joined, credentials })).toEqual({
      answer: { kind: 'uncertain' },
      proposed: [],
    });
  });
});

describe('a host that was removed', () => {
  const request = signed('return-leases');

  it("can release its own retained lease, but not another host's", async () => {
    expect(await ask(request, { state: removed })).toEqual({
      answer: { kind: 'leases-returned', subnets: [subnet] },
      proposed: [{ kind: 'release', nodeId, subnet }],
    });
  });

  it('cannot release a lease without its key, or after it has rejoined', async () => {
    expect(await ask({ ...request, publicKey: otherKey }, { state: removed })).toBe('no-proof');
    expect(await ask({ ...request, proof: signed('rejoin').proof }, { state: removed })).toBe('no-proof');
    expect(await ask(request, { state: joined })).toBe('still-a-member');
  });
});
