/** Who gets a response to a `history` request without a member's session. */
import { expect, test } from 'vitest';
import { connectAnonymous } from '../../../../raft/index.ts';
import { loadMembershipFiles } from '../../../../src/agent/membership/data-directory.ts';
import { requireMember } from '../../../../src/agent/membership/membership-state.ts';
import {
  type Authority,
  issue,
  makeCa,
  succeedCa,
} from '../../../../src/cluster/certificates/certificate-authority.ts';
import { createIdentity, type Identity } from '../../../../src/cluster/certificates/identity.ts';
import { proveIdentity } from '../../../../src/cluster/rpc/join-proofs.ts';
import { encodeRpc, parseRpcAnswer } from '../../../../src/cluster/rpc/rpc.ts';
import { testCluster } from '../../../support/in-process/test-cluster.ts';

test('only an admitted host that was not removed can compare histories', async () => {
  const { a, b } = await testCluster(['a', 'b']);
  async function responseTo(sender: Identity, nodeCert: string, caCert = ''): Promise<string | undefined> {
    using session = await connectAnonymous({ host: a.address, port: a.port }, { verify: () => true });
    const signed = { requestId: 'r', ...proveIdentity('history', sender, 'r', session), nodeCert, caCert };
    return parseRpcAnswer(await session.request(encodeRpc({ method: 'history', signed })))?.kind;
  }
  const { identity, membership } = requireMember(await loadMembershipFiles(b.dataDir));
  const { clusterId, epoch, replicaId, nodeCert } = membership;
  const other = createIdentity();
  function responseUnder(ca: Authority): Promise<string | undefined> {
    const names = { clusterId, epoch, replicaId, nodeId: other.nodeId };
    return responseTo(
      other,
      issue({ ...ca, publicKey: other.publicKey.toString('base64'), names }),
      ca.caCert,
    );
  }
  const caKeys = a.agent.cluster.replica?.credentials.caKeys ?? [];
  const nodeKey = String(identity.privateKey.export({ format: 'pem', type: 'pkcs8' }));
  expect(await responseTo(identity, nodeCert)).toBe('history');
  expect(await responseTo(identity, 'no certificate')).toBe('refused');
  expect(await responseTo({ ...identity, privateKey: other.privateKey }, nodeCert)).toBe('refused');
  expect(await responseTo(other, nodeCert)).toBe('refused');
  expect(await responseUnder(makeCa(clusterId, epoch))).toBe('refused');
  expect(await responseUnder({ caCert: nodeCert, caKey: nodeKey })).toBe('refused');
  expect(await responseUnder(succeedCa(membership.caCert, caKeys, Date.now()))).toBe('history');
  await a.text('member rm b --yes');
  expect(await responseTo(identity, nodeCert)).toBe('refused');
});
