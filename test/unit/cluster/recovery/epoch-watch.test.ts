import { expect, test } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import { EpochWatch } from '../../../../src/cluster/recovery/epoch-watch.ts';
import { encodeRpc } from '../../../../src/cluster/rpc/rpc.ts';
import type { Member } from '../../../../src/cluster/state/members/member.ts';
import type { NodeId } from '../../../../src/cluster/state/members/node-id.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import { Cluster } from '../../../support/raft/members.ts';
import { cluster, member, node, profile } from '../../../support/samples/cluster-state.ts';
import { LOOPBACK, probeAnswer, useFakeTime } from '../fixtures.ts';

// Time stands still, so that the watch asks only when the test tells it to, and no probe times out.
useFakeTime();

const OURS = { clusterId: 'c1', epoch: 4 };
const epoch = () => ({ number: OURS.epoch, cas: [] });
const options = {
  clusterId: OURS.clusterId,
  epoch,
  ignoringPeers: () => [],
  onFound: () => undefined,
  log: recordingLog().log,
};
const trust = { countsOrReport: () => true, noteOutdatedCa: () => undefined };

test("a newer epoch is accepted only for the same cluster, and only from a member's recorded key", async () => {
  const newer = { ...OURS, epoch: 5 };
  // The watch asks these disconnected members in this order.
  const answers = Object.entries({
    'another-key': newer,
    'another-cluster': { ...newer, clusterId: 'c2' },
    'same-epoch': OURS,
    'older-epoch': { ...OURS, epoch: 3 },
    'the-right-one': newer,
  });
  await using hosts = await Cluster.of(answers.length);
  const members = new Map<NodeId, Member>();
  for (const [i, [name, answer]] of answers.entries()) {
    const id = toReplicaId(i + 1);
    const { transport } = await hosts.start(id, { onRequest: async () => encodeRpc(probeAnswer(answer)) });
    const publicKey = name === 'another-key' ? profile(id).publicKey : (hosts.publicKeys.get(id) ?? '');
    members.set(node(id), member(id, { name, publicKey, address: LOOPBACK, port: transport.port }));
  }
  const silent = { connected: false, lastHeardMs: null, endpoint: null, datagrams: 'ok' } as const;
  const peers = () => hosts.ids.map((replica) => ({ replica, ...silent }));
  await using watch = new EpochWatch(
    { id: toReplicaId(9), peers, trust, raft: { leader: null }, state: { ...cluster(1).state, members } },
    options,
  );
  for (const _ of answers) {
    expect(watch.newer).toBeNull();
    await watch.askNext(new AbortController().signal);
  }
  expect(watch.newer).toMatchObject({ member: { name: 'the-right-one' }, number: 5 });
  expect(watch.older).toMatchObject([{ name: 'older-epoch' }]);
});

test('a recovered neighbour is asked at its local address, because the router may do no hairpin NAT', async () => {
  await using hosts = await Cluster.of(1);
  const [neighbour, id] = [toReplicaId(1), toReplicaId(2)];
  const onRequest = async () => encodeRpc(probeAnswer({ ...OURS, epoch: 5 }));
  const { port } = (await hosts.start(neighbour, { onRequest })).transport;
  const home = { address: toIp('127.0.0.9'), port, behindNat: true } as const;
  const publicKey = hosts.publicKeys.get(neighbour) ?? '';
  const members = new Map([
    [node(neighbour), member(neighbour, { ...home, publicKey, localAddress: LOOPBACK })],
    [node(id), member(id, { ...home, localAddress: toIp('127.0.0.2') })],
  ]);
  const peers = () =>
    [{ replica: neighbour, connected: false, lastHeardMs: null, endpoint: null, datagrams: 'ok' }] as const;
  const state = { ...cluster(1).state, members };
  await using watch = new EpochWatch({ id, peers, trust, raft: { leader: null }, state }, options);
  await watch.askNext(new AbortController().signal);
  expect(watch.newer?.number).toBe(5);
});
