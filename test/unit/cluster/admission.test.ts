/** Which hosts may join: each condition alone keeps a host out, and a refused request does not reach the log. */
import { randomBytes } from 'node:crypto';
import { describe, expect, it } from 'vitest';
import { toReplicaId } from '../../../raft/core/types.ts';
import type { Caller } from '../../../raft/transport/session.ts';
import { type AdmittingReplica, admit, readmit, takeLeasesBack } from '../../../src/cluster/admission.ts';
import { makeCa } from '../../../src/cluster/certificate-authority.ts';
import { createIdentity } from '../../../src/cluster/identity.ts';
import { proveIdentity } from '../../../src/cluster/join-proofs.ts';
import type {
  AppliedAnswer,
  JoinRequest,
  RejoinRequest,
  ReturnLeasesRequest,
  UncertainAnswer,
} from '../../../src/cluster/rpc.ts';
import { networkConfigFromOptions } from '../../../src/config/network-config.ts';
import { toCidr } from '../../../src/net/cidr.ts';
import { toIp } from '../../../src/net/ip.ts';
import type { Proposal } from '../../../src/state/command.ts';
import { type Lease, leaseKey, toClusterTime } from '../../../src/state/lease.ts';
import type { Member } from '../../../src/state/member.ts';
import type { ClusterState } from '../../../src/state/state.ts';
import { hashSecret, type Token } from '../../../src/state/token.ts';

const secret = 's'.repeat(43);
const token: Token = {
  id: '0123456789',
  secretHash: hashSecret(secret),
  role: 'learner',
  createdAt: toClusterTime(0),
  expiresAt: toClusterTime(1_000),
  usesMax: 1,
  uses: 0,
  revoked: false,
};
const exported = randomBytes(32);
const address = toIp('10.0.0.12');
const identity = createIdentity();
const requestId = 'r'.repeat(36);

function request(changes: Partial<JoinRequest> = {}): JoinRequest {
  return {
    method: 'join',
    requestId,
    tokenId: token.id,
    secret,
    ...proveIdentity('join', identity, requestId, caller()),
    name: 'host-b',
    address,
    port: 6473,
    role: null,
    featureLevel: 5,
    ...changes,
  };
}

function caller(remoteAddress: string = address): Caller {
  return { replica: null, certificate: null, remoteAddress, exportKeyingMaterial: () => exported };
}

function state(changes: Partial<ClusterState>): ClusterState {
  const parsed = networkConfigFromOptions({});
  if (!parsed.ok) throw new Error(parsed.refusal.text);
  return {
    featureLevel: 5,
    clusterId: 'c'.repeat(32),
    epoch: 1,
    time: toClusterTime(0),
    index: 1,
    nextReplicaId: toReplicaId(2),
    config: parsed.config,
    configRevision: 1,
    peers: [],
    members: new Map(),
    tokens: new Map([[token.id, token]]),
    leases: new Map(),
    reservations: new Map(),
    released: new Map(),
    answers: [],
    history: { configs: [], tenures: [] },
    ca: { certificates: '', holders: [] },
    names: new Map(),
    ...changes,
  };
}

/** A leader that can sign and hears nobody. */
function leader(changes: Partial<AdmittingReplica>): AdmittingReplica {
  return {
    state: state({}),
    clusterTime: toClusterTime(0),
    credentials: { authority: () => makeCa('c'.repeat(32), 1), certify: () => null },
    knownVoters: () => [],
    hears: () => false,
    leadership: { raisingTo: null, propose: async () => ({ kind: 'uncertain' }) },
    ...changes,
  };
}

async function outcome(
  what: JoinRequest,
  who: Caller = caller(),
  changes: Partial<ClusterState> = {},
  now = 0,
): Promise<string> {
  let proposed = false;
  const propose = async (): Promise<UncertainAnswer> => {
    proposed = true;
    return { kind: 'uncertain' };
  };
  const replica = leader({ clusterTime: toClusterTime(now), leadership: { raisingTo: null, propose } });
  const admission = await admit(replica, state(changes), what, who);
  if (admission.kind === 'refused') {
    expect(proposed).toBe(false);
    expect(admission.refusal.exitCode).toBe(6);
    return admission.refusal.code;
  }
  return proposed ? 'proposed' : admission.kind;
}

describe('a join', () => {
  it('with everything right reaches the log', async () => {
    expect(await outcome(request())).toBe('proposed');
  });

  it('is refused for the token', async () => {
    expect(await outcome(request({ tokenId: '9999999999' }))).toBe('token-unknown');
    expect(await outcome(request({ secret: 'x'.repeat(43) }))).toBe('wrong-secret');
    expect(await outcome(request(), caller(), {}, 1_000)).toBe('token-expired');
    const used = { tokens: new Map([[token.id, { ...token, uses: 1 }]]) };
    expect(await outcome(request(), caller(), used)).toBe('token-used-up');
    expect(await outcome(request({ role: 'voter' }))).toBe('learners-only');
  });

  it('that was applied already is not refused because it used the token up', async () => {
    const used = {
      tokens: new Map([[token.id, { ...token, uses: 1 }]]),
      answers: [
        {
          requestId,
          time: toClusterTime(0),
          nodeId: identity.nodeId,
          replicaId: toReplicaId(2),
          subnet: null,
        },
      ],
    };
    expect(await outcome(request(), caller(), used)).toBe('proposed');
    expect(await outcome(request({ secret: 'x'.repeat(43) }), caller(), used)).toBe('wrong-secret');
  });

  it('is refused to who does not hold the key, or speaks over another connection', async () => {
    const other = createIdentity();
    expect(await outcome(request({ publicKey: other.publicKey.toString('base64') }))).toBe('no-proof');
    expect(await outcome(request({ publicKey: 'bm90IGEga2V5' }))).toBe('no-proof');
    const elsewhere = { ...caller(), exportKeyingMaterial: () => randomBytes(32) };
    expect(await outcome(request(), elsewhere)).toBe('no-proof');
  });

  it('is refused to a host that does not know what the cluster uses', async () => {
    expect(await outcome(request({ featureLevel: 4 }))).toBe('version-too-old');
  });

  it('is refused to who speaks from another address than it announces', async () => {
    expect(await outcome(request(), caller('10.0.0.13'))).toBe('other-address');
  });
});

describe('a member that comes back', () => {
  const retired = toReplicaId(2);
  const member: Member = {
    nodeId: identity.nodeId,
    publicKey: identity.publicKey.toString('base64'),
    name: 'host-b',
    address,
    port: 6473,
    wantsVoter: null,
    replicaId: retired,
    joinedAt: toClusterTime(0),
  };
  const members = new Map([[member.nodeId, member]]);

  function rejoin(changes: Partial<RejoinRequest> = {}): RejoinRequest {
    const proof = proveIdentity('rejoin', identity, requestId, caller());
    return { method: 'rejoin', requestId, retired, ...proof, ...changes };
  }

  /** The code of the refusal, or what is proposed. */
  async function readmission(
    what: RejoinRequest,
    changes: Partial<AdmittingReplica> = {},
    who: Caller = caller(),
    before: ClusterState = state({ members }),
  ): Promise<unknown> {
    const proposed: unknown[] = [];
    const propose = async (proposal: Proposal): Promise<UncertainAnswer> => {
      proposed.push(proposal);
      return { kind: 'uncertain' };
    };
    const admission = await readmit(
      leader({ leadership: { raisingTo: null, propose }, ...changes }),
      before,
      what,
      who,
    );
    if (admission.kind !== 'refused') return proposed[0] ?? admission.kind;
    expect(proposed).toEqual([]);
    return admission.refusal.code;
  }

  it('needs its key and no token, wherever it speaks from', async () => {
    const proposal = { kind: 'rejoin', requestId, nodeId: member.nodeId, retired };
    expect(await readmission(rejoin())).toEqual(proposal);
    expect(await readmission(rejoin(), {}, caller('10.0.0.99'))).toEqual(proposal);
  });

  it('is refused to who does not hold the key, speaks over another connection, or shows a join', async () => {
    const other = createIdentity();
    expect(await readmission(rejoin({ publicKey: other.publicKey.toString('base64') }))).toBe('no-proof');
    const elsewhere = { ...caller(), exportKeyingMaterial: () => randomBytes(32) };
    expect(await readmission(rejoin(), {}, elsewhere)).toBe('no-proof');
    expect(await readmission(rejoin({ proof: request().proof }))).toBe('no-proof');
  });

  it('is refused to a stranger before anything reaches the log', async () => {
    expect(await readmission(rejoin(), {}, caller(), state({}))).toBe('not-a-member');
  });

  it('waits until the replica that it was has gone', async () => {
    expect(await readmission(rejoin(), { hears: (replica) => replica === retired })).toBe('still-running');
    expect(await readmission(rejoin(), { hears: (replica) => replica !== retired })).toMatchObject({
      retired,
    });
    // From an old copy of the data directory, while the member runs from the newer one.
    const copy = rejoin({ retired: toReplicaId(1) });
    expect(await readmission(copy, { hears: (replica) => replica === retired })).toBe('still-running');
  });

  it('waits for a leader that can sign', async () => {
    const credentials = { authority: () => null, certify: () => null };
    expect(await readmission(rejoin(), { credentials })).toBe('uncertain');
  });
});

describe('a host that was removed', () => {
  const subnet = toCidr('10.5.3.0/24');
  const kept: Lease = {
    ...{ subnet, ipv6Subnet: null, nodeId: identity.nodeId, state: 'absent', expiresAt: toClusterTime(0) },
    attributes: {
      ...{ publicIp: address, publicIpv6: null, interfaceIp: address, linkMtu: 1500 },
      ...{ backendType: 'host-gw', backendData: null },
    },
  };
  const others: Lease = { ...kept, subnet: toCidr('10.5.4.0/24'), nodeId: createIdentity().nodeId };
  const leases = new Map([kept, others].map((lease) => [leaseKey(lease), lease]));

  /** What reaches the log, and the answer. */
  async function returned(
    changes: Partial<ReturnLeasesRequest> = {},
    more: Partial<ClusterState> = {},
  ): Promise<readonly [readonly Proposal[], unknown]> {
    const proposed: Proposal[] = [];
    const propose = async (proposal: Proposal): Promise<AppliedAnswer> => {
      proposed.push(proposal);
      return { kind: 'applied', index: 9, result: { kind: 'released', subnet } };
    };
    const proof = proveIdentity('return-leases', identity, requestId, caller());
    const what = { method: 'return-leases', requestId, ...proof, ...changes } as const;
    const answer = await takeLeasesBack(
      leader({ leadership: { raisingTo: null, propose } }),
      state({ leases, ...more }),
      what,
      caller(),
    );
    return [proposed, answer.kind === 'refused' ? answer.refusal.code : answer];
  }

  it('gives back what is kept for it, and nothing of another host', async () => {
    expect(await returned()).toEqual([
      [{ kind: 'release', nodeId: identity.nodeId, subnet }],
      { kind: 'leases-returned', subnets: [subnet] },
    ]);
  });

  it('is refused without its key, and when it has joined again since', async () => {
    const publicKey = createIdentity().publicKey.toString('base64');
    expect(await returned({ publicKey })).toEqual([[], 'no-proof']);
    const { proof } = proveIdentity('rejoin', identity, requestId, caller());
    expect(await returned({ proof })).toEqual([[], 'no-proof']);
    const members = new Map([[identity.nodeId, { name: 'host-b' } as Member]]);
    expect(await returned({}, { members })).toEqual([[], 'still-a-member']);
  });
});
