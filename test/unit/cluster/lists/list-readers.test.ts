import { expect, onTestFinished, test } from 'vitest';
import { toReplicaId } from '../../../../raft/index.ts';
import { ListFeed } from '../../../../src/cluster/lists/list-feed.ts';
import { ListReaders, UPDATES_PER_TURN } from '../../../../src/cluster/lists/list-readers.ts';
import { EMPTY_LIST } from '../../../../src/cluster/state/containers/host-list.ts';
import { node } from '../state/samples.ts';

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
