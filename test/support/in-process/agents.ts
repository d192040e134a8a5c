/** Reaches into the agents of a test cluster, for states that are slow or impossible to bring about from outside. */

import type { ClusterMember } from '../../../src/agent/cluster/cluster-member.ts';
import type { RunningExtras } from '../../../src/agent/extras/agent-parts.ts';
import type { HostNetwork } from '../../../src/agent/network/host-network.ts';
import type { AgentOperation, RunningAgent } from '../../../src/agent/operations/operation.ts';
import type { Replica } from '../../../src/cluster/replica/replica.ts';
import type { HostQuery } from '../../../src/cluster/rpc/queries/registry.ts';
import { EXIT, TsflannelError } from '../../../src/lib/errors.ts';
import type { TestHost } from './test-host.ts';

export function replicaOf({ name, agent }: TestHost): Replica {
  if (agent.cluster.replica === null) throw new Error(`${name} has no replica`);
  return agent.cluster.replica;
}

type Replaced<T> = { readonly [K in keyof T]?: T[K] | undefined };

/** A view of `target` with some properties replaced. Unlike a spy, it is invisible to the agent's background work. */
export function overriding<T extends object>(target: T, overrides: NoInfer<Replaced<T>> = {}): T {
  return new Proxy(target, {
    get(_, key) {
      const value: unknown = Reflect.get(key in overrides ? overrides : target, key);
      return typeof value === 'function' ? value.bind(target) : value;
    },
  });
}

export interface Overrides {
  readonly agent?: Partial<RunningAgent>;
  readonly network?: Partial<HostNetwork>;
  readonly cluster?: Partial<ClusterMember>;
  readonly extras?: Replaced<RunningExtras>;
  readonly replica?: Partial<Replica>;
  readonly signal?: AbortSignal;
}

/** The context of a command on a host's running agent. */
export function operationOn(host: TestHost, overrides: Overrides = {}): AgentOperation {
  const { agent } = host;
  const replica = overriding(replicaOf(host), overrides.replica ?? {});
  return {
    agent: overriding<RunningAgent>(agent, {
      network: overriding(agent.network, overrides.network),
      cluster: overriding(agent.cluster, { replica, connectedReplica: replica, ...overrides.cluster }),
      extras: overriding(agent.extras, overrides.extras),
      ...overrides.agent,
    }),
    replica,
    signal: overrides.signal ?? new AbortController().signal,
  };
}

/** Replaces a host's responses to one kind of query from other hosts, until disposed of. Undefined gives the real response. */
export function respondWith(
  host: TestHost,
  method: HostQuery['method'],
  respond: (query: HostQuery) => object | undefined,
): Disposable {
  const { agent } = host;
  const replica = replicaOf(host);
  replica.hostViewer = async (query) =>
    (query.method === method && respond(query)) || agent.cluster.respond(query);
  return {
    [Symbol.dispose]: () => {
      replica.hostViewer = agent.cluster.respond;
    },
  };
}

/** For `respondWith`: the host counts as unreachable, without the wait for a timeout. */
export function unreachable(): never {
  throw TsflannelError.of('no-answer', EXIT.timeout, 'The host is not responding.', 'Try again.');
}

/** For `respondWith`: the host's version does not know the query. */
export function outdated(): never {
  throw TsflannelError.of('not-understood', EXIT.failed, 'Unknown request.', 'Upgrade this host.');
}
