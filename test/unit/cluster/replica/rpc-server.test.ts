/** Which callers the RPC server answers, for each kind of request. */
import { expect, test } from 'vitest';
import { type Caller, toReplicaId } from '../../../../raft/index.ts';
import { type HostViewer, RpcServer } from '../../../../src/cluster/replica/rpc-server.ts';
import {
  encodeRpc,
  parseRpcAnswer,
  type RpcAnswer,
  type RpcRequest,
} from '../../../../src/cluster/rpc/rpc.ts';
import { EXIT, TsflannelError, userError } from '../../../../src/lib/errors.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import { cluster, node } from '../../../support/samples/cluster-state.ts';

const question: RpcRequest = {
  method: 'host-view',
  version: 1,
  src: toIp('10.5.1.2'),
  dst: toIp('10.5.2.2'),
  way: 'direct',
};
const VOTER = 1;
const LEARNER = 2;
const NON_MEMBER = 9;

/** Sends a request to the leader of a cluster with one voter and one learner. */
async function ask(
  from: number,
  request: RpcRequest,
  viewer: HostViewer | null = null,
  credentials: object = { authority: () => ({ caKey: 'key' }), certify: () => null },
): Promise<RpcAnswer | undefined> {
  const { state } = cluster(2);
  const served: RpcAnswer = { kind: 'transferred', leader: toReplicaId(1) };
  const replica = {
    id: toReplicaId(VOTER),
    state,
    reachesAgent: () => true,
    ask: async () => served,
    raft: { role: 'leader', configuration: { voters: [toReplicaId(VOTER)] } },
    leadership: { serve: async () => served },
    credentials,
    peers: () => [],
    clock: { reading: { time: 5, basis: 'measured' } },
  };
  const server = new RpcServer(Object(replica), Object({ log: recordingLog().log }));
  server.hostViewer = viewer;
  const caller: Partial<Caller> = { replica: toReplicaId(from) };
  return parseRpcAnswer(await server.answer(Object(caller), encodeRpc(request)));
}

test('the RPC server serves members, but leadership changes and the CA key only to voters', async () => {
  const removal = (n: number): RpcRequest => ({
    method: 'propose',
    command: { kind: 'member-remove', nodeId: node(n), keepsLease: true },
  });
  const refused = async (request: RpcRequest): Promise<readonly boolean[]> =>
    await Promise.all(
      [VOTER, LEARNER, NON_MEMBER].map(async (from) => (await ask(from, request))?.kind === 'refused'),
    );
  expect(await refused({ method: 'read-index' })).toEqual([false, false, true]);
  expect(await refused({ method: 'clock' })).toEqual([false, false, true]);
  expect(await refused({ method: 'certificate' })).toEqual([false, false, true]);
  expect(await refused({ method: 'whereabouts', replicas: [] })).toEqual([false, false, true]);
  expect(await refused(question)).toEqual([false, false, true]);
  expect(await refused({ method: 'transfer-leadership', target: null })).toEqual([false, true, true]);
  expect(await refused({ method: 'ca-key' })).toEqual([false, true, true]);
  expect(await refused({ method: 'ranges-in-use', within: toCidr('10.0.0.0/8') })).toEqual([
    false,
    true,
    true,
  ]);
  expect(await refused({ method: 'network-state', id: '00000000aa' })).toEqual([false, true, true]);
  expect(await refused({ method: 'containers', known: null })).toEqual([false, false, true]);
  for (const query of [
    { method: 'all-containers', known: null },
    { method: 'flows', max: 1 },
    { method: 'why', ip: toIp('10.5.1.2'), from: null },
    { method: 'checks' },
  ] as const)
    expect(await refused(query), query.method).toEqual([false, true, true]);
  expect(await refused(removal(LEARNER)), 'a learner removes itself').toEqual([false, false, true]);
  expect(await refused(removal(VOTER)), 'and nobody else').toEqual([false, true, true]);
});

test('a query is forwarded only for those who may send it directly, and nothing else is forwarded', async () => {
  const errors = async (query: RpcRequest): Promise<readonly (string | null)[]> => {
    const request = Object({ method: 'forward', to: 3, query });
    const responses = await Promise.all([VOTER, LEARNER, NON_MEMBER].map((from) => ask(from, request)));
    return responses.map((response) => (response?.kind === 'refused' ? response.refusal.code : null));
  };
  expect(await errors(question)).toEqual([null, null, 'not-a-member']);
  expect(await errors({ method: 'wireguard-check', port: 1 })).toEqual([
    null,
    'not-a-member',
    'not-a-member',
  ]);
  const nested = {
    method: 'forward',
    to: toReplicaId(1),
    query: { method: 'status', of: toReplicaId(1) },
  } as const;
  for (const query of [{ method: 'ca-key' }, { method: 'certificate' }, nested] as const)
    expect(await errors(query)).toEqual(Array(3).fill('not-understood'));
});

test('the RPC server rejects a non-member before reading its request', async () => {
  const viewer: HostViewer = () => expect.unreachable();
  expect(await ask(NON_MEMBER, question, viewer)).toMatchObject({ refusal: { code: 'not-a-member' } });
});

test("a request for the host's view is served once its data plane runs, and can return an error", async () => {
  expect(await ask(LEARNER, question)).toEqual({ kind: 'uncertain' });
  const view = { dst: '10.5.2.2' };
  expect(await ask(LEARNER, question, async () => view)).toEqual({ kind: 'host-view', view });
  const refusal = userError('asked-too-often', EXIT.failed, 'Too often.', 'Wait.');
  const refusing: HostViewer = async () => {
    throw new TsflannelError(refusal);
  };
  expect(await ask(LEARNER, question, refusing)).toEqual({ kind: 'refused', refusal });
});

test('a voter without the current CA key sends its earlier one only on request', async () => {
  const credentials = { authority: () => null, caKeys: ['earlier'] };
  expect(await ask(VOTER, { method: 'ca-key' }, null, credentials)).toEqual({ kind: 'uncertain' });
  const request = { method: 'ca-key', orEarlier: true } as const;
  expect(await ask(VOTER, request, null, credentials)).toEqual({ kind: 'ca-key', caKey: 'earlier' });
});
