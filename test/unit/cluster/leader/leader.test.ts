/** How a request reaches the leader from any replica, and what a replica does while it leads. */

import { setImmediate } from 'node:timers/promises';
import { describe, expect, it, vi } from 'vitest';
import {
  type RaftNode,
  type ReadAnswer,
  type ReplicaId,
  type TransferOutcome,
  toReplicaId,
} from '../../../../raft/index.ts';
import { UnconfirmedError } from '../../../../src/api/unknown-outcome.ts';
import {
  type Asker,
  askLeader,
  checkedBytes,
  type LeaderRequest,
  Leadership,
  type LeadingReplica,
} from '../../../../src/cluster/leader/leader.ts';
import { Replica } from '../../../../src/cluster/replica/replica.ts';
import { type RpcAnswer, refused } from '../../../../src/cluster/rpc/rpc.ts';
import {
  BASE_LEVEL,
  type Command,
  type CommandResult,
  decodeCommand,
} from '../../../../src/cluster/state/command.ts';
import { toClusterTime } from '../../../../src/cluster/state/leases/lease.ts';
import type { ClusterState } from '../../../../src/cluster/state/state.ts';
import { EXIT, userError } from '../../../../src/lib/errors.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import {
  acquireCommand,
  cluster,
  DAY_MS,
  grant,
  joinCommand,
  node as nodeId,
} from '../../../support/samples/cluster-state.ts';
import { changeEvents } from '../fixtures.ts';

const self = toReplicaId(1);
const other = toReplicaId(2);
const soon = (): AbortSignal => AbortSignal.timeout(60_000);

describe('a request to the leader', () => {
  const applied: RpcAnswer = {
    kind: 'applied',
    index: 5,
    result: { kind: 'token-revoked', tokenId: '0123456789' },
  };
  const proposal: LeaderRequest = {
    method: 'propose',
    command: { kind: 'token-revoke', tokenId: '0123456789' },
  };

  function asker(changes: Partial<Asker>): Asker {
    return {
      id: self,
      raft: { leader: self },
      leadership: { serve: async () => applied },
      ask: async () => expect.unreachable(),
      noQuorum: () => userError('no-quorum', EXIT.noQuorum, 'No quorum.', 'Wait.'),
      ...changes,
    };
  }

  it('is served locally if this replica is the leader', async () => {
    expect(await askLeader(asker({}), proposal, 'applied', soon())).toBe(applied);
  });

  it('is forwarded to the leader by any other replica', async () => {
    const asked: [ReplicaId, object][] = [];
    const ask: Asker['ask'] = async (to, request) => {
      asked.push([to, request]);
      return applied;
    };
    const answer = await askLeader(asker({ raft: { leader: other }, ask }), proposal, 'applied', soon());
    expect([answer, asked]).toEqual([applied, [[other, proposal]]]);
  });

  it('is retried while there is no leader, leadership changes or responses are lost', async () => {
    const leaders: (ReplicaId | null)[] = [null, other, other, other];
    const answers: (RpcAnswer | undefined)[] = [
      undefined,
      { kind: 'not-leader', leader: null },
      { kind: 'uncertain' },
    ];
    const moving = asker({
      raft: {
        get leader() {
          return leaders.length === 0 ? self : (leaders.shift() ?? null);
        },
      },
      ask: async () => answers.shift(),
    });
    expect(await askLeader(moving, proposal, 'applied', soon())).toBe(applied);
    expect(answers).toEqual([]);
  });

  it('waits for a slow leader, but not for one that was replaced', async () => {
    vi.useFakeTimers({ toFake: ['setTimeout', 'setInterval', 'clearInterval'] });
    using _ = { [Symbol.dispose]: () => void vi.useRealTimers() };
    const raft = { leader: other };
    const attempts: AbortSignal[] = [];
    const ask: Asker['ask'] = (_to, _request, signal) => {
      attempts.push(signal);
      return new Promise((resolve) => signal.addEventListener('abort', () => resolve(undefined)));
    };
    const answer = askLeader(asker({ raft, ask }), proposal, 'applied', new AbortController().signal);
    vi.advanceTimersByTime(5_000);
    expect(attempts.map(({ aborted }) => aborted)).toEqual([false]);
    raft.leader = self;
    vi.advanceTimersByTime(2_000);
    expect(attempts.map(({ aborted }) => aborted)).toEqual([true]);
    expect(await answer).toBe(applied);
  });

  const demoted = refused(userError('not-a-voter', EXIT.refused, 'A learner.', 'Ask a voter.'));
  it.each<[string, (RpcAnswer | undefined)[], boolean]>([
    ['a lost response', [undefined, { kind: 'not-leader', leader: null }], true],
    ['an interrupted commit', [{ kind: 'uncertain' }], true],
    ['a lost response and a lost permission', [undefined, demoted], true],
    ['a missing permission', [demoted], false],
    ['reaching no leader', [{ kind: 'not-leader', leader: null }], false],
  ])('tells whether it may have been applied after %s', async (_, answers, mayBeApplied) => {
    const timeout = new AbortController();
    const ask: Asker['ask'] = async () => {
      if (answers.length === 1) timeout.abort();
      return answers.shift();
    };
    const asking = askLeader(asker({ raft: { leader: other }, ask }), proposal, 'applied', timeout.signal);
    expect(await asking.catch((error: unknown) => error instanceof UnconfirmedError)).toBe(mayBeApplied);
  });

  it("fails with the leader's error if it is rejected", async () => {
    const refusal = userError('no-other-voter', EXIT.failed, 'Nobody else votes.', 'Join one.');
    const refusing = asker({ leadership: { serve: async () => refused(refusal) } });
    await expect(askLeader(refusing, proposal, 'applied', soon())).rejects.toMatchObject({ refusal });
  });

  it('times out naming the missing voters, even while a response is pending', async () => {
    const noQuorum = { refusal: { code: 'no-quorum', exitCode: 4 } };
    const hanging = { serve: () => new Promise<never>(() => undefined) };
    for (const hopeless of [{ leadership: hanging }, { raft: { leader: null } }]) {
      const answer = askLeader(asker(hopeless), proposal, 'applied', AbortSignal.timeout(20));
      await expect(answer).rejects.toMatchObject(noQuorum);
    }
  });
});

interface Setup {
  readonly role?: string;
  readonly voters?: readonly number[];
  readonly connected?: readonly number[];
  readonly read?: ReadAnswer;
  readonly transfer?: TransferOutcome;
  /** The feature levels that replicas 1 to 3 know. */
  readonly levels?: readonly (number | null)[];
  readonly state?: ClusterState;
  readonly time?: () => number;
  readonly term?: () => number;
  /** The last index on the leader's own disk. */
  readonly durableIndex?: () => number;
}

/** The leadership of replica 1 in a cluster of the members 1 to 3. Voter n has the log up to index 10 n. */
function leading({
  role = 'leader',
  voters = [1, 2, 3],
  connected = [2, 3],
  read,
  transfer,
  levels = [6, 6, 6],
  state = cluster(3).state,
  time = () => 99,
  term = () => 1,
  durableIndex = () => 8,
}: Setup = {}) {
  const done: unknown[] = [];
  const node = {
    status: () => ({
      id: self,
      role,
      term: term(),
      leader: role === 'leader' ? self : other,
      configuration: { voters, outgoing: [], learners: [] },
      progress: new Map(voters.map((n) => [n, { match: 10 * n }])),
    }),
    get durableIndex() {
      return durableIndex();
    },
    propose: async (bytes: Uint8Array) => {
      done.push(decodeCommand(bytes));
      return { kind: 'applied', index: 8, result: { kind: 'ca-set' } };
    },
    changeConfiguration: async (target: object) => {
      done.push(target);
      // The duties run meanwhile, and must not add a member that is being removed as a learner.
      if (voters.includes(2)) {
        voters = [1, 3];
        await leadership.performDuties();
      }
      return { kind: 'applied' };
    },
    readIndex: async () => read ?? { kind: 'ready', index: 7 },
    transferLeadership: async (target: number) => {
      done.push(target);
      return transfer ?? { kind: 'transferred' };
    },
  } as unknown as RaftNode<CommandResult>;
  const replica: LeadingReplica = {
    id: self,
    state,
    clock: { leaderTime: async () => toClusterTime(time()) },
    isConnectedAndWritable: (peer) => connected.includes(peer),
    ephemeralHosts: { withRoom: (claim, append) => append(claim), obstacle: null },
    directory: { endpointsOf: () => [] },
    until: async (find) => find(),
    nameOf: (peer) => `host-${peer}`,
    trust: { reportsDivergence: () => false, compareWith: async () => 'same' },
    ask: async () => undefined,
    levels: {
      obstacles: async (level, trustsRecords) =>
        levels.flatMap((known, index) => {
          const isResponding = connected.includes(index + 1) || index === 0;
          const isOutdated = known !== null && known < level;
          const isFit = known !== null && !isOutdated && (isResponding || trustsRecords);
          return isFit ? [] : [{ name: `host-${index + 1}`, isOutdated, isResponding }];
        }),
    },
  };
  const leadership: Leadership = new Leadership(node, replica, recordingLog().log);
  const handOver = (target: ReplicaId | null) => leadership.serve({ method: 'transfer-leadership', target });
  return { leadership, replica, done, handOver };
}

const CURRENT = { featureLevel: BASE_LEVEL };

const CREATE = {
  kind: 'network-create',
  id: '0123456789',
  name: 'shop',
  range: toCidr('10.6.0.0/16'),
  internal: false,
} as const;

describe('the leader', () => {
  it('stamps each command with the cluster time', async () => {
    const { leadership, done } = leading();
    const answer = await leadership.propose({ kind: 'token-revoke', tokenId: '0123456789' });
    expect(answer).toEqual({ kind: 'applied', index: 8, result: { kind: 'ca-set' } });
    expect(done).toEqual([{ kind: 'token-revoke', tokenId: '0123456789', time: 99 }]);
  });

  it('demotes a voter before removing its record, and transfers leadership before removing itself', async () => {
    const removal = { kind: 'member-remove', nodeId: nodeId(2), keepsLease: true } as const;
    const { leadership, done } = leading({ state: cluster(3, CURRENT).state });
    await leadership.propose(removal);
    const barrier = expect.objectContaining({ kind: 'raise-level' });
    expect(done).toEqual([barrier, { voters: [1, 3], learners: [] }, { ...removal, time: 99 }]);
    // The state of this test keeps the member, so the duties take it in again once the removal has ended.
    await leadership.performDuties();
    expect(done.at(-1)).toEqual({ voters: [1, 3], learners: [2] });
    const own = leading();
    expect(await own.leadership.propose({ ...removal, nodeId: nodeId(1) })).toEqual({ kind: 'uncertain' });
    expect(own.done).toEqual([barrier, 3]);
  });

  it('keeps a voter without which too few could vote', async () => {
    const { leadership, done } = leading({ connected: [2] });
    const removal = { kind: 'member-remove', nodeId: nodeId(2), keepsLease: true } as const;
    await expect(leadership.propose(removal)).rejects.toThrow('would have no quorum');
    expect(done).toEqual([]);
  });

  it('removes a voter although a remaining one needs over a second for a write', async () => {
    const write = AbortSignal.timeout(1_200);
    const { leadership } = leading({ durableIndex: () => (write.aborted ? 8 : 7) });
    const removal = { kind: 'member-remove', nodeId: nodeId(2), keepsLease: true } as const;
    expect(await leadership.propose(removal)).toMatchObject({ kind: 'applied' });
  });

  it('keeps a voter if another one fails while its write is awaited', async () => {
    const connected = [2, 3];
    const durableIndex = (): number => {
      connected.length = 1;
      return 7;
    };
    const removal = { kind: 'member-remove', nodeId: nodeId(2), keepsLease: true } as const;
    const { leadership } = leading({ connected, durableIndex });
    await expect(leadership.propose(removal)).rejects.toThrow('would have no quorum');
  });

  it('renews a lease that expired before its term, and marks one that expires later as absent', async () => {
    const replica = cluster(3, { ...CURRENT, token: grant('t1', { ttlMs: 9 * DAY_MS }) });
    const early = replica.expect('acquired', acquireCommand(2)).lease;
    const late = replica.expect('acquired', acquireCommand(3, { time: toClusterTime(10) })).lease;
    let now = DAY_MS + 5;
    const { leadership, done } = leading({ state: replica.state, time: () => now });
    await leadership.performDuties();
    expect(done).toEqual([{ kind: 'renew', nodeId: nodeId(2), subnet: early.subnet, time: now }]);
    now += 5;
    await leadership.performDuties();
    expect(done.at(-1)).toEqual({ kind: 'mark-absent', subnets: [late.subnet], time: now });
  });

  it('writes one timestamp to the log when a token expires', async () => {
    const replica = cluster(3, CURRENT);
    const written = async (now: number): Promise<unknown[]> => {
      const { leadership, done } = leading({ state: replica.state, time: () => now });
      await leadership.performDuties();
      return done;
    };
    const stamp = { kind: 'mark-absent', subnets: [], time: toClusterTime(DAY_MS) } as const;
    expect([await written(DAY_MS - 1), await written(DAY_MS)]).toEqual([[], [stamp]]);
    replica.apply(stamp);
    expect(await written(DAY_MS + 1)).toEqual([]);
  });

  it('returns a read index, or tells the caller to retry if leadership is unconfirmed', async () => {
    const read = async (setup: Setup) => await leading(setup).leadership.serve({ method: 'read-index' });
    expect(await read({})).toEqual({ kind: 'read-index', index: 7 });
    expect(await read({ read: { kind: 'lost' } })).toEqual({ kind: 'uncertain' });
    const elsewhere = { kind: 'not-leader', leader: other } as const;
    expect(await read({ read: elsewhere })).toEqual(elsewhere);
  });

  it('transfers leadership to the named voter, or else to the most up-to-date connected one', async () => {
    const named = leading();
    expect(await named.handOver(other)).toEqual({ kind: 'transferred', leader: 2 });
    const nearest = leading({ voters: [1, 2, 3, 4], connected: [2, 3, 9] });
    expect(await nearest.handOver(null)).toEqual({ kind: 'transferred', leader: 3 });
    expect([...named.done, ...nearest.done]).toEqual([2, 3]);
    const own = leading();
    expect(await own.handOver(self)).toEqual({ kind: 'transferred', leader: 1 });
    expect(own.done).toEqual([]);
  });

  it('does not transfer leadership to a demoted voter', async () => {
    const replica = cluster(3);
    replica.apply({ kind: 'member-role', nodeId: nodeId(3), wantsVoter: false, time: toClusterTime(0) });
    const { state } = replica;
    expect(await leading({ state }).handOver(null)).toEqual({ kind: 'transferred', leader: 2 });
    const onlyDemoted = leading({ state, connected: [3] });
    expect(await onlyDemoted.handOver(null)).toEqual({ kind: 'transferred', leader: 3 });
  });

  it('stays leader and returns an error if no voter takes over', async () => {
    const outcome = async (setup: Setup, target: ReplicaId | null = null): Promise<unknown> => {
      const answer = await leading(setup).handOver(target);
      return answer.kind === 'refused' ? answer.refusal : answer.kind;
    };
    expect(await outcome({ connected: [] })).toMatchObject({ code: 'no-other-voter', exitCode: 1 });
    expect(await outcome({ transfer: { kind: 'timed-out' } })).toMatchObject({
      code: 'transfer-timed-out',
      exitCode: 8,
      text: expect.stringContaining('host-3'),
    });
    const learner: Setup = { transfer: { kind: 'invalid', reason: 'replica 4 is no voter' } };
    expect(await outcome(learner, toReplicaId(4))).toMatchObject({ code: 'cannot-lead', exitCode: 1 });
    expect(await outcome({ transfer: { kind: 'in-progress' } })).toBe('uncertain');
    expect(await outcome({ transfer: { kind: 'not-leader', leader: null } })).toBe('not-leader');
  });

  it('raises a stored cluster to the base level, even while a member is off', async () => {
    const { leadership, done } = leading({ levels: [11, 11, null], connected: [2] });
    await leadership.performDuties();
    expect(done).toEqual([{ kind: 'raise-level', time: 99, featureLevel: BASE_LEVEL }]);
  });

  it('raises the feature level when a command first needs it and all members support it', async () => {
    const names = { kind: 'set-names', nodeId: nodeId(1), containers: [], gone: [] } as const;
    const raise = (featureLevel: number): object => ({ kind: 'raise-level', time: 99, featureLevel });
    const ready = leading();
    await ready.leadership.propose(names).catch(() => undefined); // the state of this test stays as it is
    expect(ready.done).toEqual([raise(5), raise(6)]);
    const mixed = leading({ levels: [6, 5, 6] });
    await expect(mixed.leadership.propose(names)).rejects.toThrow(/does not support it/);
    const silent = leading({ levels: [6, null, 6] });
    await expect(silent.leadership.propose(names)).rejects.toThrow(/does not support it/);
    expect([mixed.done, silent.done, mixed.leadership.raisingTo]).toEqual([[raise(5)], [raise(5)], null]);
  });

  it('keeps the level if the term has changed while it asked the members', async () => {
    let term = 1;
    const { leadership, replica, done } = leading({ levels: [7, 7, 7], term: () => term });
    // Another host leads meanwhile, and may admit a host of an older version. Then this host leads again.
    vi.spyOn(replica.levels, 'obstacles').mockImplementation(async () => {
      term += 2;
      return [];
    });
    expect(await leadership.propose(CREATE)).toEqual({ kind: 'uncertain' });
    expect(done).toEqual([{ kind: 'raise-level', time: 99, featureLevel: 5 }]);
  });

  it("only a user's command raises the level while a host is off, even right after an agent's attempt", async () => {
    const { leadership, done } = leading({ levels: [7, 7, 7], connected: [2] });
    const names = { kind: 'set-names', nodeId: nodeId(1), containers: [], gone: [], services: [] } as const;
    await expect(leadership.propose(names)).rejects.toThrow(/does not support it/);
    await leadership.propose(CREATE);
    expect(done).toMatchObject([5, 5, 7].map((featureLevel) => ({ featureLevel })));
  });

  it('names each host in the way of a command, and says whether it is outdated or not responding', async () => {
    const { leadership } = leading({ levels: [7, 6, null, 6, 7], connected: [2] });
    await expect(leadership.propose(CREATE)).rejects.toThrow(
      'This command needs a newer version of tsflannel (feature level 7) on host-2, host-4 (not responding). ' +
        'This command needs feature level 7 on all hosts, and the leader cannot check the version on host-3 (not responding).',
    );
  });

  it('tries to raise the feature level for a command that arrives during another attempt', async () => {
    const names = { kind: 'set-names', nodeId: nodeId(1), containers: [], gone: [] } as const;
    const { leadership, done } = leading({ levels: [7, 7, 7] });
    await Promise.allSettled(
      [names, { ...names, services: [] }].map((command) => leadership.propose(command)),
    );
    expect(done).toMatchObject([5, 6, 5, 7].map((featureLevel) => ({ featureLevel })));
  });

  it('names the new leader after it has lost leadership', async () => {
    const { leadership, done } = leading({ role: 'follower' });
    const answer = await leadership.propose({ kind: 'token-revoke', tokenId: '0123456789' });
    expect([answer, done]).toEqual([{ kind: 'not-leader', leader: 2 }, []]);
  });
});

it('a read waits until the local replica has applied the read index', async () => {
  const { onChange, notify, listeners } = changeEvents();
  const raft = { leader: other, applied: 7 };
  const ask = async (): Promise<RpcAnswer> => ({ kind: 'read-index', index: 9 });
  const noQuorum = () => userError('no-quorum', EXIT.noQuorum, 'No quorum.', 'Wait.');
  // A replica without a Raft node and a transport: these members take their place.
  const replica: Replica = Object.setPrototypeOf(
    { id: self, raft, ask, onChange, noQuorum },
    Replica.prototype,
  );
  await expect(replica.readBarrier(AbortSignal.timeout(10))).rejects.toThrow('No quorum.');
  const waiting = replica.readBarrier(soon());
  raft.applied = 8;
  expect(await Promise.race([waiting, setImmediate('waits')])).toBe('waits');
  raft.applied = 9;
  notify();
  await waiting;
  await replica.readBarrier(soon());
  expect(listeners.size).toBe(0);
});

describe('the validation of a command before it is proposed', () => {
  const join = joinCommand(2);

  it('returns a valid command unchanged', () => {
    expect(decodeCommand(checkedBytes(join, null))).toEqual(join);
  });

  it('rejects it while a member may run a version that cannot read it', () => {
    const { state } = cluster(1);
    const setCa: Command = { kind: 'set-ca', time: toClusterTime(0), ...state.ca };
    expect(() => checkedBytes(setCa, state)).not.toThrow();
    expect(() => checkedBytes(setCa, { ...state, featureLevel: 4 })).toThrow(/does not support it/);
  });

  it.each([
    { name: 'bad name!' },
    { name: 'x'.repeat(300) },
    { requestId: 'short' },
    { publicKey: `${join.publicKey}\n` },
  ])('rejects one with %o, which would stop every replica', (malformed) => {
    expect(() => checkedBytes({ ...join, ...malformed }, null)).toThrow(/malformed or too long/);
  });
});
