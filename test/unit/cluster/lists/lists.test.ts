/** The parts of the exchange of container lists. test/sim/catalog.test.ts runs them together under faults. */
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { toReplicaId } from '../../../../raft/index.ts';
import { ListExchange } from '../../../../src/cluster/lists/list-exchange.ts';
import { ListFeed } from '../../../../src/cluster/lists/list-feed.ts';
import { OwnList } from '../../../../src/cluster/lists/own-list.ts';
import { ReceivedLists } from '../../../../src/cluster/lists/received-lists.ts';
import type { Offer, SentOffer } from '../../../../src/cluster/rpc/list-protocol.ts';
import { EMPTY_LIST, type HostList } from '../../../../src/cluster/state/containers/host-list.ts';
import { untilAborted } from '../../../../src/lib/async/deadline.ts';
import { EXIT, TsflannelError } from '../../../../src/lib/errors.ts';
import { MemoryConfirmationStore } from '../../../support/fakes/confirmation-store.ts';
import { node } from '../../../support/samples/cluster-state.ts';
import { named } from '../../../support/samples/services.ts';
import { group, SHOP, shopCluster } from '../../../support/samples/shop.ts';

const FIRST = { run: '', since: 0, all: true, missing: [] };
const OWNER = toReplicaId(2);

function listOf(...names: readonly string[]): HostList {
  return {
    ...EMPTY_LIST,
    containers: names.map((name, place) => named(name, `10.6.2.${place + 2}`, { network: SHOP })),
  };
}

function offer(list: HostList, sequence = 1, settledAt: number | null = null): Offer {
  return { run: 'owner', sequence, settledAt, isRelayed: false, list };
}

function sentWhole(...what: Parameters<typeof offer>): SentOffer {
  const feed = new ListFeed(node(2), 'feed');
  feed.set(node(2), offer(...what));
  return feed.page({ ...FIRST, missing: [node(2)] })?.updates[0]?.offer as SentOffer;
}

describe('a feed', () => {
  const names = Array.from({ length: 200 }, (_, n) => `container-${n}`);

  test('sends a new reader only digests, and then only what has changed', () => {
    const feed = new ListFeed(node(1), 'feed');
    feed.set(node(2), offer(listOf(...names)));
    expect(feed.page(FIRST)?.updates[0]?.offer).not.toHaveProperty('patch');
    const next = { ...FIRST, run: 'feed', since: 1 };
    expect(feed.page(next)).toBeNull();
    feed.set(node(2), offer(listOf(...names, 'new'), 2));
    expect(feed.page(next)?.updates[0]?.offer?.patch?.changes.names.containers).toMatchObject([
      { names: ['new'] },
    ]);
  });

  test('sends many whole lists in pages, and skips none', () => {
    const feed = new ListFeed(node(1), 'feed');
    const missing = new Set(Array.from({ length: 30 }, (_, n) => node(n + 1)));
    for (const host of missing) feed.set(host, offer(listOf(...names)));
    for (let page = feed.page(FIRST); page !== null;) {
      expect(JSON.stringify(page).length).toBeLessThan(160_000);
      for (const update of page.updates) if (update.offer?.patch) missing.delete(update.nodeId);
      page = feed.page({ ...FIRST, run: page.run, since: page.revision, missing: [...missing] });
    }
    expect(missing.size).toBe(0);
  });
});

describe('a received list', () => {
  function receiver() {
    vi.useFakeTimers();
    onTestFinished(() => void vi.useRealTimers());
    const { log, apply } = shopCluster();
    const lists = new ReceivedLists();
    return {
      log,
      lists,
      accept: (sent: SentOffer, sender = OWNER) => lists.accept(log.state, sender, node(2), sent),
      commit: ({ containers }: HostList) =>
        apply({ kind: 'set-names', nodeId: node(2), containers, gone: [] }),
      used() {
        lists.prune(log.state);
        return lists.newerThanLog(log.state).get(node(2));
      },
    };
  }

  test('wins until the log reaches the index at which it is settled', () => {
    const { accept, commit, used, log } = receiver();
    accept(sentWhole(listOf('new'), 1, log.index + 2));
    commit(listOf('old'));
    expect(used()).toEqual(listOf('new'));
    commit(listOf('new'));
    expect(used()).toBeUndefined();
  });

  test("outlives its owner's session and an older entry of the log, but not a newer one", () => {
    const { accept, commit, used, lists } = receiver();
    accept(sentWhole(listOf('first'), 1));
    accept(sentWhole(listOf('second'), 2));
    lists.withdraw(OWNER, node(2));
    vi.advanceTimersByTime(15_000);
    commit(listOf('first'));
    expect(used()).toEqual(listOf('second'));
    commit(listOf('third'));
    expect(used()).toBeUndefined();
  });

  test.each(['logged', 'unlogged'])(
    'that is %s wins against an unheard version which is committed late',
    (name) => {
      const { accept, commit, used, lists } = receiver();
      commit(listOf('logged'));
      accept(sentWhole(listOf(name), 3));
      lists.withdraw(OWNER, node(2));
      expect(used()).toEqual(listOf(name));
      commit(listOf('unheard'));
      expect(used()).toEqual(listOf(name));
    },
  );

  test('always wins against a log that has only one of its parts', () => {
    const { accept, commit, used, lists } = receiver();
    const list = { ...listOf('db'), groups: [group('db', '10.6.2.2')] };
    accept(sentWhole(list));
    lists.withdraw(OWNER, node(2));
    commit(list);
    vi.advanceTimersByTime(60_000);
    expect(used()).toEqual(list);
  });

  test("is not replaced by a voter's copy from before the owner's restart when the owner's session ends", () => {
    const { accept, used, lists } = receiver();
    accept({ ...sentWhole(listOf('before-restart'), 9), run: 'earlier' }, toReplicaId(3));
    accept(sentWhole(listOf('new')));
    lists.withdraw(OWNER, node(2));
    expect(used()).toEqual(listOf('new'));
  });

  test('wins against any entry of the log again when its owner is back', () => {
    const { accept, commit, used, lists } = receiver();
    accept(sentWhole(listOf('first'), 1));
    lists.withdraw(OWNER, node(2));
    accept(sentWhole(listOf('third'), 3));
    commit(listOf('second'));
    expect(used()).toEqual(listOf('third'));
  });

  test('is not replaced by an older version that comes late through a voter', () => {
    const { accept, used } = receiver();
    accept(sentWhole(listOf('new'), 2));
    accept(sentWhole(listOf('old'), 1), toReplicaId(3));
    accept({ ...sentWhole(listOf('before-restart'), 9), run: 'earlier' }, toReplicaId(4));
    expect(used()).toEqual(listOf('new'));
  });

  test("loses other hosts' addresses and labels that are not shared", () => {
    const { accept, used } = receiver();
    const containers = [named('db', '10.5.1.2'), named('db', '10.6.1.2', { network: SHOP })];
    const groups = [group('db', '10.6.1.2'), group('own', '10.6.2.2', { secret: 'x' })];
    accept(sentWhole({ containers, groups, ownedNames: [], identities: [], publications: [] }));
    expect(used()).toEqual({ ...EMPTY_LIST, groups: [group('own', '10.6.2.2', {})] });
  });

  test('is ignored if it exceeds a limit', () => {
    const { accept, used } = receiver();
    accept(
      sentWhole({ ...EMPTY_LIST, groups: [group('a', '10.6.2.2', { 'traefik.a': 'x'.repeat(33_000) })] }),
    );
    expect(used()).toBeUndefined();
  });
});

test('a host whose log may be behind does not call its list settled', async () => {
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  const { state } = shopCluster().log;
  const readBarrier = vi
    .fn()
    .mockRejectedValue(TsflannelError.of('no-quorum', EXIT.noQuorum, 'No.', 'Wait.'));
  const settled: unknown[] = [];
  const own = new OwnList({
    nodeId: node(2),
    run: 'owner',
    replica: () => ({ state, readBarrier }),
    onOffer: ({ settledAt }) => settled.push(settledAt),
    onError: (error) => settled.push(error),
  });
  own.set(EMPTY_LIST);
  await vi.advanceTimersByTimeAsync(60_000);
  expect(settled).toEqual([null]);
  readBarrier.mockResolvedValue(undefined);
  await vi.advanceTimersByTimeAsync(60_000);
  expect(settled).toEqual([null, state.index]);
});

test.each([
  ['learner', [1], [node(3)]],
  ['voter', [1, 3], [node(2), node(3)]],
])("only a voter may pass on another host's list: a %s", async (_, voters, accepted) => {
  const { state } = shopCluster(3).log;
  const updates = [2, 3].map((host) => ({ nodeId: node(host), offer: sentWhole(listOf('db')) }));
  const pages = [{ kind: 'lists', run: 'feed', revision: 1, updates }];
  const onChange = vi.fn();
  const exchange = new ListExchange({
    nodeId: node(1),
    confirmationStore: new MemoryConfirmationStore(),
    onChange,
    onError: onChange,
  });
  onTestFinished(() => exchange.close());
  const replica = {
    id: 1,
    state,
    raft: { configuration: { voters, learners: [] } },
    sessions: { connectedAgents: () => [3], connectToLearners: vi.fn(), onChange: vi.fn() },
    onChange: vi.fn(),
    ask: async (_to: number, _request: object, signal: AbortSignal) =>
      pages.pop() ?? untilAborted(new Promise(vi.fn()), signal),
  };
  exchange.attach(Object(replica));
  await vi.waitFor(() => expect(onChange).toHaveBeenCalledWith(), 10_000);
  expect([...exchange.newerThanLog(state).keys()]).toEqual(accepted);
});
