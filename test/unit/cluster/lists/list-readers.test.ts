import { expect, onTestFinished, test, vi } from 'vitest';
import { toReplicaId } from '../../../../raft/index.ts';
import { ListFeed } from '../../../../src/cluster/lists/list-feed.ts';
import { ListReaders, ROUND_MS, UPDATES_PER_TURN } from '../../../../src/cluster/lists/list-readers.ts';
import { EMPTY_LIST } from '../../../../src/cluster/state/containers/host-list.ts';
import { node } from '../../../support/samples/cluster-state.ts';

const HOSTS = 64;
const OFFER = { run: 'owner', sequence: 1, settledAt: null, isRelayed: false, list: EMPTY_LIST };
const FIRST_REQUEST = { all: true, run: '', since: 0, missing: [] };

function readersOf(hosts: number): ListReaders {
  const feed = new ListFeed(node(1), 'voter');
  for (let host = 1; host <= hosts; host++) feed.set(node(host), OFFER);
  const readers = new ListReaders(feed, (error) => expect.unreachable(String(error)));
  onTestFinished(() => readers.close());
  return readers;
}

test('many readers of all lists are served in their order, and only a few in one turn', async () => {
  const readers = readersOf(HOSTS);
  const peers = Array.from({ length: 50 }, (_, place) => toReplicaId(place + 2));
  const served: number[] = [];

  const responses = peers.map(async (peer) => {
    const response = await readers.add(peer, FIRST_REQUEST, false);
    served.push(peer);
    expect(response).toMatchObject({ kind: 'lists', revision: HOSTS });
  });
  await responses[0];
  expect(served).toHaveLength(UPDATES_PER_TURN / HOSTS);
  await Promise.all(responses);
  expect(served).toEqual(peers);
});

test('a voter, and a learner between two pages, do not wait behind other learners', async () => {
  const readers = readersOf(600);
  const served: string[] = [];
  const first = await readers.add(toReplicaId(4), FIRST_REQUEST, false);
  const rest = { ...FIRST_REQUEST, run: 'voter', since: first.kind === 'lists' ? first.revision : 0 };
  await Promise.all([
    readers.add(toReplicaId(5), FIRST_REQUEST, false).then(() => served.push('other learner')),
    readers.add(toReplicaId(2), FIRST_REQUEST, true).then(() => served.push('voter')),
    readers.add(toReplicaId(4), rest, false).then(() => served.push('second page')),
  ]);
  expect(served).toEqual(['voter', 'second page', 'other learner']);
});

test('a single change is sent to only some of many readers in one turn', async () => {
  const readers = readersOf(1);
  const onResponse = vi.fn();
  const responses = Array.from({ length: 200 }, (_, place) =>
    readers.add(toReplicaId(place + 2), FIRST_REQUEST, false).then(onResponse),
  );
  await responses[0];
  expect(onResponse).toHaveBeenCalledTimes(32);
  await Promise.all(responses);
});

test('returning hosts reach a learner in rounds, and with an urgent change at once', async () => {
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  const feed = new ListFeed(node(1), 'voter');
  const readers = new ListReaders(feed, (error) => expect.unreachable(String(error)));
  const pageSizes: number[] = [];
  const follow = async (since: number): Promise<void> => {
    const page = await readers.add(toReplicaId(2), { ...FIRST_REQUEST, run: 'voter', since }, false);
    if (page.kind !== 'lists') return;
    pageSizes.push(page.updates.length);
    await follow(page.revision);
  };
  const change = async (host: number, pace: 'urgent' | 'gathered'): Promise<void> => {
    feed.set(node(host), OFFER);
    readers.noteChange(pace);
    readers.serveAll();
    await vi.advanceTimersByTimeAsync(10);
  };
  void follow(0);
  for (const host of [1, 2, 3, 4]) await change(host, 'gathered');
  expect(pageSizes).toEqual([1]);
  await vi.advanceTimersByTimeAsync(ROUND_MS);
  expect(pageSizes).toEqual([1, 3]);
  await change(5, 'gathered');
  await change(6, 'urgent');
  expect(pageSizes).toEqual([1, 3, 2]);
});

test('readers on standby share one search of the feed, whenever they began to wait', () => {
  const replicaOf = vi.fn(() => toReplicaId(2));
  const feed = new ListFeed(node(1), 'voter', replicaOf);
  const readers = new ListReaders(feed, (error) => expect.unreachable(String(error)));
  const request = { ...FIRST_REQUEST, run: 'voter', logIndex: 1, standby: true } as const;
  for (let host = 2; host < 52; host++) {
    void readers.add(toReplicaId(host), { ...request, since: feed.revision }, false);
    feed.set(node(host), { ...OFFER, settledAt: 1 });
    readers.noteChange('urgent');
    readers.serveAll();
  }
  expect(replicaOf).toHaveBeenCalledTimes(50);
});
