/**
 * A shared test cluster whose agents a test can reach into, to plant what a simulated host cannot produce, or only after
 * a long wait: an older version, NAT, a path that has failed. Every spy is removed when its test ends.
 */

import { afterEach, beforeAll, beforeEach, vi } from 'vitest';
import { TokenBucket } from '../../../../raft/token-bucket.ts';
import type { RpcAnswer, RpcRequest } from '../../../../src/cluster/rpc/rpc.ts';
import { refused } from '../../../../src/cluster/rpc/rpc.ts';
import type { Lease, LeaseSnapshot } from '../../../../src/cluster/state/leases/lease.ts';
import type { NetworkConfig } from '../../../../src/config/network-config.ts';
import type { PeerEndpoint } from '../../../../src/dataplane/endpoints/endpoint-table.ts';
import type { DetailedPath } from '../../../../src/dataplane/paths/peer-paths.ts';
import { EXIT } from '../../../../src/lib/errors.ts';
import type { Cidr } from '../../../../src/lib/net/cidr.ts';
import { fakeUserError } from '../../../support/fakes/fake-error.ts';
import { replicaOf } from '../../../support/in-process/agents.ts';
import { type ClusterOptions, type Hosts, useCluster } from '../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../support/in-process/test-host.ts';
import { configOf } from '../../../support/samples/cluster-state.ts';

type Snapshot = LeaseSnapshot<NetworkConfig>;

export const ENCRYPTED: NetworkConfig = configOf('{"Network": "10.5.0.0/16", "Encryption": "wireguard"}');

/** Like `useCluster`. Rate limits are lifted, because tests send more queries than a user; see `applyRateLimits`. */
export function useSpiedCluster<const Name extends string>(
  names: readonly [Name, ...Name[]],
  prepare: (hosts: Hosts<Name>) => unknown,
  options?: ClusterOptions,
): void {
  let started: Hosts<Name> | undefined;
  beforeAll(liftRateLimits);
  useCluster(
    names,
    (hosts) => {
      started = hosts;
      return prepare(hosts);
    },
    options,
  );
  beforeEach(liftRateLimits);
  afterEach(() => {
    vi.restoreAllMocks();
    // The catalog may have been built from planted leases.
    for (const host of present(started).cluster.hosts) void host.agent.extras.services?.catchUp();
  });
}

function liftRateLimits(): () => void {
  vi.spyOn(TokenBucket.prototype, 'tryTake').mockReturnValue(true);
  return () => vi.restoreAllMocks();
}

export function applyRateLimits(): void {
  vi.mocked(TokenBucket.prototype.tryTake).mockRestore();
}

export function snapshotOf(host: TestHost): Snapshot {
  return present(host.agent.network.dataPlane.snapshot);
}

export function leaseOf(host: TestHost): Lease {
  return present(snapshotOf(host).own);
}

export function pathOf(host: TestHost, subnet: Cidr): DetailedPath {
  return present(host.agent.network.dataPlane.paths.detailed.get(subnet));
}

export function withAttributes(lease: Lease, attributes: Partial<Lease['attributes']>): Lease {
  return { ...lease, attributes: { ...lease.attributes, ...attributes } };
}

/** Changes the leases and the configuration that the reports of a host see. Its routes and rules stay. */
export function plantSnapshot(host: TestHost, change: Partial<Snapshot> | null): void {
  const snapshot = change && { ...snapshotOf(host), ...change };
  vi.spyOn(host.agent.network.dataPlane, 'snapshot', 'get').mockReturnValue(snapshot);
}

/** Changes what the reports of a host know of the path to a subnet. A new subnet starts with the path to another. */
export function plantPath(host: TestHost, subnet: Cidr, change: Partial<DetailedPath>): void {
  const { paths } = host.agent.network.dataPlane;
  const known = paths.detailed;
  const before = present(known.get(subnet) ?? [...known.values()][0]);
  const planted = new Map(known).set(subnet, { ...before, ...change });
  vi.spyOn(paths, 'detailed', 'get').mockReturnValue(planted);
  vi.spyOn(paths, 'current', 'get').mockReturnValue(planted);
}

export const DEAD = { state: 'dead', rttMs: null, loss: 1, mtu: null, reason: null } as const;
export const DOWN = { state: 'down', kind: null, byKind: { direct: DEAD, vxlan: DEAD } } as const;

/** Replaces the responses that a host gets to one kind of request, also through a voter. Returns the requests so far. */
export function plantResponse(
  host: TestHost,
  method: RpcRequest['method'],
  response: RpcAnswer | undefined,
): readonly RpcRequest[] {
  const replica = replicaOf(host);
  const requests: RpcRequest[] = [];
  vi.spyOn(replica, 'ask').mockImplementation(async (to, request, signal) => {
    const inner = request.method === 'forward' ? request.query : request;
    if (inner.method !== method)
      return await Object.getPrototypeOf(replica).ask.call(replica, to, request, signal);
    requests.push(inner);
    return response;
  });
  return requests;
}

export function errorResponse(code: string): RpcAnswer {
  return refused(fakeUserError(code, EXIT.failed, 'The request has failed.', 'Try again.'));
}

export function present<T>(value: T | null | undefined): T {
  if (value === null || value === undefined) throw new Error('a part of the agent is missing');
  return value;
}

/** Lets the reports of a host see an encrypted cluster, in which `relay` relays the packets to `peer`. */
export function plantRelay(host: TestHost, peer: TestHost, relay: TestHost): void {
  plantSnapshot(host, { config: ENCRYPTED });
  const proven = { state: 'proven', rttMs: 9, loss: 0, mtu: 1_380, reason: null } as const;
  const path = { kind: 'wireguard', byKind: { wireguard: proven }, mtus: { wireguard: 1_380 } } as const;
  plantPath(host, peer.subnet, { state: 'wireguard', ...path });
  const lease = leaseOf(peer);
  const endpoint: PeerEndpoint = {
    publicKey: '',
    lease,
    kind: 'relay',
    endpoint: { ip: relay.address, port: 40_000 },
    relay: leaseOf(relay),
    isDead: false,
    provedAddress: null,
  };
  vi.spyOn(host.agent.network.dataPlane.endpoints, 'of').mockReturnValue(endpoint);
}
