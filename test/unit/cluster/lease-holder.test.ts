/** The holder proposes one command at a time, and the next one as soon as the local state shows the last one. */
import { expect, it, onTestFinished, vi } from 'vitest';
import { LeaseHolder } from '../../../src/cluster/lease-holder.ts';
import type { AnswerOf } from '../../../src/cluster/rpc/rpc.ts';
import type { Command, Proposal } from '../../../src/cluster/state/command.ts';
import { toClusterTime } from '../../../src/cluster/state/leases/lease.ts';
import { type ClusterState, ownLease } from '../../../src/cluster/state/state.ts';
import { EXIT, TsflannelError, userError } from '../../../src/lib/errors.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { recordingLog } from '../../support/fakes/fake-agent.ts';
import {
  acquireCommand,
  attributes,
  cluster,
  DAY_MS,
  member,
  node,
  profile,
} from '../../support/samples/cluster-state.ts';
import { changeEvents, useFakeTime } from './fixtures.ts';

const log = recordingLog().log;

useFakeTime();

/** Lets enough time pass for everything that happens at once. */
const moment = () => vi.advanceTimersByTimeAsync(10);

interface Asked {
  readonly proposal: Proposal;
  readonly answer: (applied: AnswerOf<'applied'>) => void;
}

/** The holder of host 1, which has another name and address than its record says. */
function hostThatMoved({
  state = cluster(1).state,
  /** Resolves when the local state has every write that was acknowledged. */
  arrived = Promise.resolve(),
  bridges = [] as string[],
  renewMarginMs = 1,
} = {}) {
  const { address, port } = profile(7);
  const self = { name: 'moved', address, port };
  const asked: Asked[] = [];
  const { onChange, notify } = changeEvents();
  const replica = {
    state,
    clusterTime: state.time,
    propose: (proposal: Proposal, signal: AbortSignal) =>
      new Promise<AnswerOf<'applied'>>((answer, reject) => {
        asked.push({ proposal, answer });
        signal.addEventListener('abort', reject);
      }),
    readBarrier: () => arrived,
    onChange,
  };
  const holder = new LeaseHolder({
    replica,
    nodeId: node(1),
    describe: () => ({ profile: self, attributes: attributes(1) }),
    previous: () => [],
    bridgesOn: () => bridges,
    renewMarginMs,
    log,
  });
  onTestFinished(() => holder[Symbol.asyncDispose]());
  const show = (next: ClusterState): void => {
    replica.state = next;
    notify();
  };
  return { holder, asked, show, state, member: member(1, self) };
}

it.each([
  [DAY_MS - 1, 'member-update'],
  [DAY_MS, 'renew'],
])(
  'with a margin of %i ms before the end of the lease, the first command is %s',
  async (renewMarginMs, kind) => {
    const replica = cluster(1);
    replica.expect('acquired', acquireCommand(1));
    const { asked } = hostThatMoved({ state: replica.state, renewMarginMs });
    await moment();
    expect(asked.map(({ proposal }) => proposal.kind)).toEqual([kind]);
  },
);

it('a host with a new address updates its member record, then its lease, and sends no stale data', async () => {
  const { asked, show, state, member } = hostThatMoved();
  await moment();
  expect(asked.map(({ proposal }) => proposal.kind)).toEqual(['member-update']);
  const index = state.index + 1;
  asked[0]?.answer({ kind: 'applied', index, result: { kind: 'member-updated', member } });
  await moment();
  show({ ...state });
  await moment();
  expect(asked).toHaveLength(1);
  show({ ...state, index, members: new Map([[node(1), member]]) });
  await moment();
  expect(asked.map(({ proposal }) => proposal.kind)).toEqual(['member-update', 'acquire']);
});

it('log changes during a pending lease request are handled right after it, and ineffective requests retried later', async () => {
  const { asked, show, state, member } = hostThatMoved();
  await moment();
  const index = state.index + 1;
  show({ ...state, index, members: new Map([[node(1), member]]) });
  await moment();
  expect(asked).toHaveLength(1); // one at a time
  asked[0]?.answer({ kind: 'applied', index, result: { kind: 'member-updated', member } });
  await moment();
  expect(asked.map(({ proposal }) => proposal.kind)).toEqual(['member-update', 'acquire']);
  show({ ...state, index, members: new Map([[node(1), member]]) });
  asked[1]?.answer({ kind: 'applied', index, result: { kind: 'member-updated', member } });
  await moment();
  expect(asked).toHaveLength(2);
  await vi.advanceTimersByTimeAsync(1_000);
  expect(asked).toHaveLength(3);
});

it('a rejected lease request is reported and retried after a second, regardless of log changes', async () => {
  const { holder, asked, show, state, member } = hostThatMoved();
  const moved = { ...state, members: new Map([[node(1), member]]) };
  show(moved);
  await moment();
  const refusal = userError('no-free-subnet', EXIT.failed, 'All subnets are taken.', 'Wait.');
  asked[0]?.answer({ kind: 'applied', index: state.index, result: { kind: 'refused', refusal } });
  await moment();
  expect(holder.refusal).toEqual(refusal);
  show({ ...moved, index: state.index + 1 });
  await vi.advanceTimersByTimeAsync(900);
  expect(asked).toHaveLength(1);
  await vi.advanceTimersByTimeAsync(100);
  expect(asked.map(({ proposal }) => proposal.kind)).toEqual(['acquire', 'acquire']);
});

it('a host does not lose its subnet because of log entries older than its own lease', async () => {
  let arrive = (): void => undefined;
  const arrived = new Promise<void>((resolve) => (arrive = resolve));
  const { holder, asked, show, member } = hostThatMoved({ arrived, bridges: ['docker0'] });
  const replica = cluster(2);
  replica.expect('acquired', acquireCommand(2));
  const { state: early } = replica;
  const members = new Map(early.members).set(node(1), member);
  show({ ...early, members });
  await moment();
  expect([holder.refusal, asked]).toEqual([null, []]);
  replica.expect('acquired', acquireCommand(1));
  show({ ...early, members, leases: replica.state.leases });
  arrive();
  await moment();
  expect([holder.refusal, asked]).toEqual([null, []]);
  show({ ...early, members });
  await moment();
  expect(holder.refusal?.code).toBe('displaced');
});

const FIRST_SUBNET = toCidr('10.5.1.0/24');

/** The holder of host 1 of two, over a real state machine. The host had FIRST_SUBNET before, and its clock stands still. */
function hostInCluster() {
  const history = cluster(2);
  const { onChange, notify } = changeEvents();
  const commit = (command: Proposal | Command): AnswerOf<'applied'> => {
    const result = history.apply(command);
    notify();
    return { kind: 'applied', index: history.index, result };
  };
  const propose = vi.fn(async (proposal: Proposal) => commit(proposal));
  const self = { profile: profile(1), attributes: attributes(1) };
  const holder = new LeaseHolder({
    replica: {
      get state() {
        return history.state;
      },
      clusterTime: history.state.time,
      propose,
      readBarrier: async () => undefined,
      onChange,
    },
    nodeId: node(1),
    describe: () => self,
    previous: () => [FIRST_SUBNET],
    bridgesOn: () => [],
    renewMarginMs: 1,
    log,
  });
  onTestFinished(() => holder[Symbol.asyncDispose]());
  return { holder, self, propose, commit, lease: () => ownLease(history.state, node(1)) };
}

it('a host whose lease was released gets another subnet with a new request', async () => {
  const { commit, lease } = hostInCluster();
  await moment();
  expect(lease()?.subnet).toBe(FIRST_SUBNET);
  commit({ kind: 'release', nodeId: node(1), subnet: FIRST_SUBNET });
  await moment();
  expect(lease()?.subnet).toBe('10.5.2.0/24');
});

it('a lease request without a response is repeated with the same id', async () => {
  const { propose } = hostInCluster();
  propose.mockRejectedValueOnce(TsflannelError.of('no-quorum', EXIT.noQuorum, 'No quorum.', 'Wait.'));
  await vi.advanceTimersByTimeAsync(2_000);
  const [first, second] = propose.mock.calls.map(([proposal]) => proposal);
  expect(first?.kind).toBe('acquire');
  expect(second).toEqual(first);
});

it("a lease that was marked absent is renewed, even if it has not expired by the host's clock", async () => {
  const { commit, lease } = hostInCluster();
  await moment();
  commit({ kind: 'mark-absent', subnets: [FIRST_SUBNET], time: toClusterTime(2 * DAY_MS) });
  expect(lease()?.state).toBe('absent');
  await moment();
  expect(lease()?.state).toBe('active');
});

it('an address conflict is reported until the other host has given up the address', async () => {
  const { holder, self, commit, lease } = hostInCluster();
  await moment();
  self.attributes = attributes(2);
  commit(acquireCommand(2));
  await moment();
  expect(holder.refusal?.code).toBe('address-taken');
  commit({ kind: 'update-attributes', nodeId: node(2), attributes: attributes(3) });
  await vi.advanceTimersByTimeAsync(2_000);
  expect(lease()?.attributes).toEqual(attributes(2));
  expect(holder.refusal).toBeNull();
});
