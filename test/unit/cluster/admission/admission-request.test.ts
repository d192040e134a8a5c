/** The joiner's side of a join, against a host on loopback that says it is the leader. */
import { X509Certificate } from 'node:crypto';
import { expect, it, onTestFinished } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import { joinCluster } from '../../../../src/cluster/admission/admission-request.ts';
import { certificateDigest } from '../../../../src/cluster/admission/token.ts';
import {
  type Authority,
  makeCa,
  succeedCa,
} from '../../../../src/cluster/certificates/certificate-authority.ts';
import { createIdentity, tlsIdentity } from '../../../../src/cluster/certificates/identity.ts';
import { proveLeadership } from '../../../../src/cluster/rpc/join-proofs.ts';
import { encodeRpc, parseRpcRequest, refused } from '../../../../src/cluster/rpc/rpc.ts';
import { EXIT, TsflannelError } from '../../../../src/lib/errors.ts';
import { fakeUserError } from '../../../support/fakes/fake-error.ts';
import { Cluster } from '../../../support/raft/members.ts';
import { certificateOf, clusterId, LOOPBACK, probeAnswer } from '../fixtures.ts';

const first = makeCa(clusterId, 1);
const second = succeedCa(first.caCert, [first.caKey], Date.now());

interface Setup {
  /** The CA that has certified the host. */
  readonly certifiedBy: Authority;
  /** The CA with whose key the host proves that it leads. */
  readonly provenBy: Authority | null;
  readonly tokenOf: Authority;
  /** The time that the host takes to answer a probe. */
  readonly delayMs?: number;
  readonly attemptMs?: number;
}

/** Tries to join, and gives up at the host's second probe unless it is slow. The host refuses every join as `seen`. */
async function join({ certifiedBy, provenBy, tokenOf, delayMs, attemptMs = 10_000 }: Setup) {
  const cluster = await Cluster.of(1);
  onTestFinished(() => cluster[Symbol.asyncDispose]());
  const identity = createIdentity();
  const giveUp = new AbortController();
  const secrets: string[] = [];
  let probes = 0;
  const { transport } = await cluster.start(toReplicaId(1), {
    tls: tlsIdentity(identity, {
      nodeCert: certificateOf(identity, certifiedBy, 1),
      caCert: certifiedBy.caCert,
    }),
    onRequest: async (caller, payload) => {
      const request = parseRpcRequest(payload);
      if (request?.method === 'join') {
        secrets.push(request.secret);
        return encodeRpc(refused(fakeUserError('seen', EXIT.conflict, 'Seen.', '')));
      }
      probes += 1;
      const proof = provenBy && { proof: proveLeadership(provenBy, clusterId, caller) };
      if (delayMs !== undefined) await new Promise((resolve) => setTimeout(resolve, delayMs));
      else if (probes > 1) giveUp.abort();
      return encodeRpc(probeAnswer({ isLeader: true, ...proof }));
    },
  });
  const joined = joinCluster(
    {
      token: { id: 'a', secret: 'b', caDigest: certificateDigest(new X509Certificate(tokenOf.caCert).raw) },
      contacts: [{ host: LOOPBACK, port: transport.port }],
      identity: createIdentity(),
      requestId: 'c',
      name: 'new',
      port: 1,
      role: null,
      own: () => ({ local: LOOPBACK, announced: LOOPBACK }),
      accepts: () => null,
      attemptMs,
    },
    giveUp.signal,
  );
  await expect(joined).rejects.toBeInstanceOf(TsflannelError);
  return { secrets, joined };
}

it.each([
  ['the leader', first, first, first, ['b']],
  ['a leader whose CA is newer than the token', second, second, first, ['b']],
  ['no member without the CA key', first, null, first, []],
  ['no member that has only the key of the CA before', second, first, second, []],
  ['no leader whose CA is older than the token', first, first, second, []],
])('the join secret is sent to %s', async (_, certifiedBy, provenBy, tokenOf, secrets) => {
  expect((await join({ certifiedBy, provenBy, tokenOf })).secrets).toEqual(secrets);
});

it('join attempts get longer timeouts, so that a slow host can still respond', async () => {
  const slow = { certifiedBy: first, provenBy: first, tokenOf: first, delayMs: 60, attemptMs: 40 };
  expect((await join(slow)).secrets).toEqual(['b']);
});

it('a join that times out during a probe reports the error of the previous attempt', async () => {
  const { joined } = await join({ certifiedBy: first, provenBy: null, tokenOf: first });
  await expect(joined).rejects.toMatchObject({ refusal: { code: 'not-proven', exitCode: EXIT.noQuorum } });
});
