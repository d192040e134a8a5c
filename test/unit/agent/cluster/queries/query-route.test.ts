/** The route of a query to another member, and the limits of the voter that forwards it. */

import { expect, test } from 'vitest';
import { type ReplicaId, toReplicaId } from '../../../../../raft/index.ts';
import { askMember } from '../../../../../src/agent/cluster/queries/query-route.ts';
import {
  FORWARDS_MAX,
  FORWARDS_PER_SENDER_MAX,
  Forwarder,
} from '../../../../../src/cluster/rpc/forwarding.ts';
import type { HostQuery } from '../../../../../src/cluster/rpc/queries/registry.ts';
import { type RpcAnswer, type RpcRequest, refused } from '../../../../../src/cluster/rpc/rpc.ts';
import { userError } from '../../../../../src/lib/errors.ts';

const signal = new AbortController().signal;
const TARGET = toReplicaId(5);
const status: HostQuery = { method: 'status', of: TARGET };
const check: HostQuery = { method: 'wireguard-check', port: 1 };
const view: RpcAnswer = { kind: 'host-view', view: {} };
const notUnderstood = refused(userError('not-understood', 1, 'Unknown request.', 'Upgrade.'));
const raft = { configuration: { voters: [1, 2, 3], learners: [4, 5] }, leader: 2 };

/** Sends a query from `from` to replica 5. `sessions` are pairs such as `24`; `old` voters do not know `forward`. */
async function route(from: number, sessions: string, query: HostQuery, old: readonly number[] = []) {
  const steps: string[] = [];
  const replicaOf = (id: number) => {
    const reachesAgent = (other: number): boolean =>
      sessions.split(' ').includes([id, other].sort().join(''));
    const ask = async (to: ReplicaId, request: RpcRequest): Promise<RpcAnswer | undefined> => {
      if (!reachesAgent(to)) return undefined;
      steps.push(`${id}>${to} ${request.method}`);
      if (request.method !== 'forward') return view;
      return old.includes(to)
        ? notUnderstood
        : new Forwarder(replicaOf(to)).forward(toReplicaId(id), request);
    };
    return Object({ id, raft, reachesAgent, ask });
  };
  return { response: await askMember(replicaOf(from), TARGET, query, signal), steps };
}

test('a query takes the session with its target if there is one', async () => {
  expect(await route(1, '12 15 25', check)).toEqual({ response: view, steps: ['1>5 wireguard-check'] });
});

test('a query without a session goes through the leader, or else through any voter that has one', async () => {
  expect((await route(4, '14 24 15 25', status)).steps).toEqual(['4>2 forward', '2>5 status']);
  expect(await route(4, '14 24 15', status)).toEqual({
    response: view,
    steps: ['4>2 forward', '4>1 forward', '1>5 status'],
  });
  expect((await route(1, '13 35', status)).steps).toEqual(['1>3 forward', '3>5 status']);
  expect((await route(4, '14 24 34', status)).response).toBeUndefined();
});

test('a voter that does not know a query is skipped', async () => {
  expect((await route(4, '14 24 15 25', check, [2])).response).toEqual(view);
  expect((await route(4, '24 25', check, [2])).response).toEqual(notUnderstood);
});

test('a voter reports its target as not responding, even if the other voters do not know the query', async () => {
  expect((await route(1, '12 25', check, [2])).response).toBeUndefined();
});

test('only a voter forwards, and only a limited number of queries at a time', async () => {
  let respond: (response: RpcAnswer) => void = () => undefined;
  const response = new Promise<RpcAnswer>((resolve) => {
    respond = resolve;
  });
  const forwarderOn = (id: number) =>
    new Forwarder(Object({ id, raft, reachesAgent: () => true, ask: () => response }));
  const send = (forwarder: Forwarder, sender: number) =>
    forwarder.forward(toReplicaId(sender), { method: 'forward', to: TARGET, query: status });
  expect(await send(forwarderOn(4), 1)).toMatchObject({ refusal: { code: 'no-answer' } });

  const voter = forwarderOn(1);
  const busy = { refusal: { code: 'asked-too-often' } };
  const open = Array.from({ length: FORWARDS_PER_SENDER_MAX }, () => send(voter, 4));
  expect(await send(voter, 4)).toMatchObject(busy);
  while (open.length < FORWARDS_MAX) open.push(send(voter, 10 + open.length));
  expect(await send(voter, 2)).toMatchObject(busy);
  respond(view);
  expect(await Promise.all(open)).toEqual(Array(FORWARDS_MAX).fill(view));
  expect(await send(voter, 4)).toEqual(view);
});
