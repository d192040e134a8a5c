/** One thing is asked for at a time, again as soon as the answer can be seen here, and never from before it. */
import { afterEach, beforeEach, expect, it, vi } from 'vitest';
import { LeaseHolder, type LeaseHolderOptions } from '../../../src/cluster/lease-holder.ts';
import type { AppliedAnswer } from '../../../src/cluster/rpc.ts';
import { EXIT, refuse } from '../../../src/errors.ts';
import { createLog } from '../../../src/observe/log.ts';
import type { Proposal } from '../../../src/state/command.ts';
import type { Member } from '../../../src/state/member.ts';
import type { ClusterState } from '../../../src/state/state.ts';
import { acquireCommand, attributes, cluster, node, profile } from '../state/samples.ts';

const log = createLog({ level: 'error', format: 'json', colours: false }, process.stderr);

beforeEach(() => void vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'performance'] }));
afterEach(() => void vi.useRealTimers());

/** Long enough for whatever is to happen at once. */
const moment = () => vi.advanceTimersByTimeAsync(10);

interface Asked {
  readonly proposal: Proposal;
  readonly answer: (applied: AppliedAnswer) => void;
}

/** Its record has another name and address, and it has no lease. */
function hostThatMoved(
  options: {
    /** When the state has every write that was acknowledged. */
    readonly arrived?: Promise<void>;
    readonly bridgesOn?: LeaseHolderOptions['bridgesOn'];
  } = {},
): {
  readonly holder: LeaseHolder;
  readonly asked: readonly Asked[];
  readonly show: (next: ClusterState) => void;
  readonly state: ClusterState;
  /** What its record is to be. */
  readonly member: Member;
} {
  const arrived = options.arrived ?? Promise.resolve();
  const { state } = cluster(1);
  const before = state?.members.get(node(1));
  if (state === null || before === undefined) throw new Error('the first host is a member');
  const { address, port } = profile(7);
  const self = { name: 'moved', address, port };
  const asked: Asked[] = [];
  const listeners: (() => void)[] = [];
  const replica = {
    state: state as ClusterState,
    clusterTime: state.time,
    propose: (proposal: Proposal, signal: AbortSignal) =>
      new Promise<AppliedAnswer>((answer, reject) => {
        asked.push({ proposal, answer });
        signal.addEventListener('abort', reject);
      }),
    readBarrier: () => arrived,
    onChange: (listener: () => void) => {
      listeners.push(listener);
      return () => undefined;
    },
  };
  const holder = new LeaseHolder({
    replica,
    nodeId: node(1),
    describe: () => ({ profile: self, attributes: attributes(1) }),
    previous: () => [],
    bridgesOn: options.bridgesOn ?? (() => []),
    renewMarginMs: 1,
    log,
  });
  const show = (next: ClusterState): void => {
    replica.state = next;
    for (const listener of listeners) listener();
  };
  return { holder, asked, show, state, member: { ...before, ...self } };
}

it('a host that moved tells its address, then its lease, and nothing from before the answer', async () => {
  const { holder, asked, show, state, member } = hostThatMoved();
  await using _ = holder;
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

it('what the log shows while an answer is awaited is looked at right after it, and what did not help later', async () => {
  const { holder, asked, show, state, member } = hostThatMoved();
  await using _ = holder;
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

it('a refusal is shown and tried again a second later, whatever the log says meanwhile', async () => {
  const { holder, asked, show, state, member } = hostThatMoved();
  await using _ = holder;
  const moved = { ...state, members: new Map([[node(1), member]]) };
  show(moved);
  await moment();
  const refusal = refuse('no-free-subnet', EXIT.failed, 'All subnets are taken.', 'Wait.');
  asked[0]?.answer({ kind: 'applied', index: state.index, result: { kind: 'refused', refusal } });
  await moment();
  expect(holder.refusal).toEqual(refusal);
  show({ ...moved, index: state.index + 1 });
  await vi.advanceTimersByTimeAsync(900);
  expect(asked).toHaveLength(1);
  await vi.advanceTimersByTimeAsync(100);
  expect(asked.map(({ proposal }) => proposal.kind)).toEqual(['acquire', 'acquire']);
});

it('a host is not displaced by what the log said before its own lease arrived', async () => {
  let arrive = (): void => undefined;
  const arrived = new Promise<void>((resolve) => (arrive = resolve));
  const { holder, asked, show, member } = hostThatMoved({
    arrived,
    bridgesOn: () => ['docker0'],
  });
  await using _ = holder;
  const replica = cluster(2);
  replica.expect('acquired', acquireCommand(2));
  const { state: early } = replica;
  if (early === null) throw new Error('there is a state');
  const members = new Map(early.members).set(node(1), member);
  show({ ...early, members });
  await moment();
  expect([holder.refusal, asked]).toEqual([null, []]);
  replica.expect('acquired', acquireCommand(1));
  show({ ...early, members, leases: replica.state?.leases ?? new Map() });
  arrive();
  await moment();
  expect([holder.refusal, asked]).toEqual([null, []]);
  show({ ...early, members });
  await moment();
  expect(holder.refusal?.code).toBe('displaced');
});
