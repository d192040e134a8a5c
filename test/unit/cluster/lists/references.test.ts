/** A learner of a large cluster gets only a reference to each list that its log has. */
import { assert, expect, onTestFinished, test, vi } from 'vitest';
import { toReplicaId } from '../../../../raft/index.ts';
import { ListFeed } from '../../../../src/cluster/lists/list-feed.ts';
import { ListPoll, type Offers } from '../../../../src/cluster/lists/list-poll.ts';
import type { ListsRequest } from '../../../../src/cluster/rpc/list-protocol.ts';
import { encodeRpc, parseRpcAnswer } from '../../../../src/cluster/rpc/rpc.ts';
import { EMPTY_LIST } from '../../../../src/cluster/state/containers/host-list.ts';
import { node } from '../../../support/samples/cluster-state.ts';
import { shopCluster } from '../../../support/samples/shop.ts';

const OFFER = { run: 'Zm9vYmFyYmF', sequence: 2, settledAt: 2, isRelayed: true, list: EMPTY_LIST };
const FIRST = { all: true, run: '', since: 0, missing: [] };

/** The feed of host 1, with the lists of as many others. */
function feedOf(hosts: number): ListFeed {
  const replicas = new Map(
    Array.from({ length: hosts }, (_, place) => [node(place + 2), toReplicaId(place + 2)]),
  );
  const feed = new ListFeed(node(1), 'voter', (host) => replicas.get(host));
  for (const host of replicas.keys()) feed.set(host, OFFER);
  return feed;
}

test('the lists of 1,000 hosts take one page of 21 kB, which is built once for all readers', () => {
  const feed = feedOf(1_000);
  const page = feed.page({ ...FIRST, logIndex: 2 });
  expect(page?.references).toHaveLength(1_000);
  expect(JSON.stringify(page).length).toBeLessThan(21_000);
  expect(feed.page({ ...FIRST, logIndex: 2 })).toBe(page);
});

test.each([
  ['that is a voter', {}],
  ['whose log is behind', { logIndex: 1 }],
  ['on standby whose log is behind', { logIndex: 1, standby: true }],
] as const)('a reader %s gets updates', (_, fields) => {
  const feed = feedOf(3);
  expect(feed.page({ ...FIRST, logIndex: 2 })?.updates).toEqual([]);
  expect(feed.page({ ...FIRST, ...fields })?.updates).toHaveLength(3);
});

test('a learner gets each list once, even if the voter reaches the owners between two pages', () => {
  const feed = feedOf(600);
  feed.set(node(2), { ...OFFER, isRelayed: false });
  const first = feed.page({ ...FIRST, logIndex: 0 });
  assert(first && first.updates.length < 600);
  for (let host = 2; host < 602; host++) feed.set(node(host), { ...OFFER, isRelayed: false });
  const second = feed.page({ ...FIRST, logIndex: 0, run: 'voter', since: first.revision });
  const hosts = [...first.updates, ...(second?.updates ?? [])].map(({ nodeId }) => nodeId);
  expect([hosts.length, new Set(hosts).size, second?.revision]).toEqual([600, 600, feed.revision]);
});

/** Polls as a learner of a large cluster whose log knows two hosts, until the first offers arrive. */
async function firstOffers(isStandby: boolean, respond: ListFeed['page']) {
  const replica = {
    state: shopCluster(2).log.state,
    raft: { configuration: { learners: { length: 100 } } },
    ask: async (_: number, request: ListsRequest) => ({ kind: 'lists', ...respond(request) }),
  };
  return await new Promise<{ offers: Offers; isStandby: boolean }>((resolve, onError) => {
    const poll: ListPoll = new ListPoll({
      replica: Object(replica),
      peer: toReplicaId(1),
      all: true,
      isLearner: true,
      isStandby,
      ownVersion: () => OFFER,
      onOffers: (offers) => {
        resolve({ offers, isStandby: poll.isStandby });
        return [];
      },
      onReset: vi.fn(),
      onError,
    });
    onTestFinished(() => poll.close());
  });
}

test('a page that refers to an unknown replica is fetched again without references', async () => {
  const { offers } = await firstOffers(false, (request) => feedOf(2).page(request));
  expect([...offers.keys()]).toEqual([node(2), node(3)]);
});

test.each([
  ['2 run 9007199254740991', true],
  ['2  0', true],
  ['2 run 9007199254740992', false],
  ['2 run', false],
  ['2 run 1 1', false],
  ['2 run 1\n', false],
  ['-2 run 1', false],
  [`2 ${'r'.repeat(65)} 1`, false],
])('the reference %j is valid: %s', (reference, isValid) => {
  const page = encodeRpc({ kind: 'lists', run: 'voter', revision: 1, updates: [], references: [reference] });
  expect(parseRpcAnswer(page) !== undefined).toBe(isValid);
});
