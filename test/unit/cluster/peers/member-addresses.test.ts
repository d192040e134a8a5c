import { mkdir, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { expect, it, vi } from 'vitest';
import { type ReplicaId, toReplicaId } from '../../../../raft/core/types.ts';
import { type KnownMember, loadClusterFile, saveClusterFile } from '../../../../src/cluster/cluster-file.ts';
import {
  AddressSearch,
  addressesHeard,
  keepVoterAddresses,
} from '../../../../src/cluster/peers/member-addresses.ts';
import type { RpcAnswer, RpcRequest } from '../../../../src/cluster/rpc/rpc.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import { cluster } from '../../../support/samples/cluster-state.ts';
import { temporaryDirectory } from '../../../support/temporary-directory.ts';
import { changeEvents, knownVoter, membershipOf, useFakeTime } from '../fixtures.ts';

const { log } = recordingLog();

const [one, two, three] = [1, 2, 3].map(toReplicaId) as [ReplicaId, ReplicaId, ReplicaId];
const endpoint = { host: '198.51.100.3', port: 40_001 };
const peer = (replica: ReplicaId, connected: boolean) => ({
  replica,
  connected,
  lastHeardMs: null,
  endpoint: connected ? endpoint : null,
  datagrams: 'unproven' as const,
});

useFakeTime();

it('addresses of disconnected members are requested from connected ones, and unsolicited ones ignored', async () => {
  const asked: [ReplicaId, RpcRequest][] = [];
  const ask = async (to: ReplicaId, request: RpcRequest): Promise<RpcAnswer> => {
    asked.push([to, request]);
    return { kind: 'whereabouts', known: [one, three].map((replica) => ({ replica, endpoint })) };
  };
  await using search = new AddressSearch({ ask, peers: () => [peer(two, true), peer(three, false)] }, log);
  expect(search.of(three)).toEqual([]);
  await vi.advanceTimersByTimeAsync(1_000);
  expect(asked).toEqual([[two, { method: 'whereabouts', replicas: [three] }]]);
  expect([one, three].map((replica) => search.of(replica))).toEqual([[], [endpoint]]);
});

it('no address lookup is sent when all or no members are connected, and a missing response is tolerated', async () => {
  let peers = [peer(two, true)];
  let count = 0;
  const ask = async (): Promise<undefined> => {
    count++;
  };
  await using search = new AddressSearch({ ask, peers: () => peers }, log);
  await vi.advanceTimersByTimeAsync(3_000);
  peers = [peer(two, false)];
  await vi.advanceTimersByTimeAsync(3_000);
  expect(count).toBe(0);
  peers = [peer(two, true), peer(three, false)];
  await vi.advanceTimersByTimeAsync(2_000);
  expect(count).toBe(2);
  expect(search.of(three)).toEqual([]);
});

it('a learner of a large cluster asks for a missing voter at once, and then less often', async () => {
  const ask = vi.fn(async () => undefined);
  const peers = [peer(two, true), peer(three, false)];
  await using _ = new AddressSearch({ ask, peers: () => peers }, log, () => 30);
  await vi.advanceTimersByTimeAsync(1_000);
  expect(ask).toHaveBeenCalledTimes(1);
  await vi.advanceTimersByTimeAsync(60_000);
  expect(ask).toHaveBeenCalledTimes(3);
});

it("an address lookup returns each requested member's source address and listening port", () => {
  const { state } = cluster(2);
  const peers = [peer(one, false), peer(two, true), peer(three, true)];
  expect(addressesHeard({ peer: (id) => peers[id - 1], state }, [one, two])).toEqual({
    kind: 'whereabouts',
    known: [{ replica: two, endpoint: { host: '198.51.100.3', port: 6473 } }],
  });
});

it('voter addresses are stored until shutdown, and never replaced by an empty list', async () => {
  const directory = temporaryDirectory();
  await saveClusterFile(directory, membershipOf(1));
  const { onChange, notify } = changeEvents();
  let voters: readonly KnownMember[] = [];
  const become = (...numbers: number[]): void => {
    voters = numbers.map(knownVoter);
    notify();
  };
  const replica = { state: cluster(1).state, knownVoters: () => voters, onChange };
  await using worker = keepVoterAddresses(replica, directory, log);
  become(1);
  become(1, 2);
  await worker.finish();
  become();
  await worker.finish();
  await worker.close();
  become(3);
  await worker.finish();
  expect(await loadClusterFile(directory)).toMatchObject({ known: [1, 2].map(knownVoter) });
});

it('storing voter addresses is retried until the disk accepts the write', async () => {
  const directory = temporaryDirectory();
  const file = join(directory, 'cluster.json');
  await mkdir(file);
  const { log, events } = recordingLog();
  const replica = { ...changeEvents(), state: cluster(1).state, knownVoters: () => [knownVoter(1)] };
  await using worker = keepVoterAddresses(replica, directory, log);
  await worker.finish();
  expect(events.map(({ event }) => event)).toEqual(['voters-not-stored']);
  await rm(file, { recursive: true });
  await saveClusterFile(directory, membershipOf(1));
  await worker.finish();
  expect(await loadClusterFile(directory)).toMatchObject({ known: [knownVoter(1)] });
});
