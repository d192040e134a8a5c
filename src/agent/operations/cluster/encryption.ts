/**
 * Changes of encryption: the checks before the network switches WireGuard on or off, and `rekey`. A host whose agent
 * misses such a change is cut off until the agent is back, so every host is asked before anything changes.
 */

import { isDeepStrictEqual } from 'node:util';
import { WIREGUARD_OBSTACLES } from '../../../api/problems/kernel.ts';
import { ENCRYPT } from '../../../api/problems/peer-fault.ts';
import type { NodeId } from '../../../cluster/state/members/node-id.ts';
import { type ClusterState, ownLease } from '../../../cluster/state/state.ts';
import type { NetworkConfig } from '../../../config/network-config.ts';
import { EXIT, shortList, TsflannelError, type UserError, userError } from '../../../lib/errors.ts';
import { nodeRef } from '../../cluster/local-state.ts';
import { queryAll, queryHost } from '../../cluster/queries/query-host.ts';
import { wireguardUnavailable } from '../../membership/host-conflicts.ts';
import { type AgentOperation, change, newestState, type Operation } from '../operation.ts';
import { hostStatus } from '../queries/host-status.ts';

/**
 * Asks all hosts before a configuration changes how packets are encrypted. Throws TsflannelError with the names of the hosts
 * that cannot have WireGuard (exit 7), or that do not answer (exit 9, unless `yes` accepts that they are cut off).
 */
export async function checkEncryptionChange(
  operation: AgentOperation,
  state: ClusterState,
  config: NetworkConfig,
  yes: boolean,
): Promise<void> {
  const { Encryption: scope, WireGuard: wireguard } = config;
  if (scope === state.config.Encryption && isDeepStrictEqual(wireguard, state.config.WireGuard)) return;
  if (wireguard === undefined) return await requireAllAgents(operation, state, yes);
  const port = wireguard.ListenPort;
  const hosts = leaseHolders(state);
  const { agent, signal } = operation;
  const checks = await queryAll(agent.cluster, hosts, (host) =>
    queryHost(agent.cluster, host, { method: 'wireguard-check', port }, signal),
  );
  for (const obstacle of WIREGUARD_OBSTACLES) {
    const unable = hosts.filter((_, place) => checks[place]?.response?.obstacle === obstacle);
    const first = checks.find(({ response }) => response?.obstacle === obstacle)?.response;
    if (first != null)
      throw new TsflannelError(wireguardUnavailable(obstacle, namesOf(operation, unable), port, first));
  }
  const silent = hosts.filter((_, place) => checks[place]?.failure !== null);
  if (!yes) refuseSilent(operation, silent);
}

/** Replaces the WireGuard key of this host, and resolves with the new public key. Throws TsflannelError. */
export async function rekey(operation: AgentOperation, yes: boolean): Promise<string> {
  const { nodeId, keys } = operation.agent.cluster;
  const state = await newestState(operation);
  const attributes = ownLease(state, nodeId)?.attributes;
  if (attributes?.wireguard === undefined) throw new TsflannelError(noKey());
  await requireAllAgents(operation, state, yes);
  const wireguard = keys.create();
  await change(
    operation,
    { kind: 'update-attributes', nodeId, attributes: { ...attributes, wireguard } },
    'attributes-updated',
  );
  return wireguard.publicKey;
}

async function requireAllAgents(operation: AgentOperation, state: ClusterState, yes: boolean): Promise<void> {
  if (yes) return;
  const { agent, signal } = operation;
  const hosts = leaseHolders(state);
  const answers = await queryAll(agent.cluster, hosts, (host) => hostStatus(agent, host, signal));
  const silent = hosts.filter((_, place) => answers[place]?.status === null);
  refuseSilent(operation, silent);
}

/**
 * All hosts with a lease. This includes hosts that were removed or still run flannel: their containers are reachable
 * now, but they have no agent that would apply a change of encryption.
 */
function leaseHolders({ leases }: ClusterState): readonly NodeId[] {
  return [...new Set([...leases.values()].map(({ nodeId }) => nodeId))];
}

function refuseSilent(operation: Operation, silent: readonly NodeId[]): void {
  if (silent.length === 0) return;
  throw TsflannelError.of(
    'hosts-would-miss-change',
    EXIT.unsafe,
    `The agent on ${namesOf(operation, silent)} is unreachable or outdated, so ` +
      'changing encryption would disconnect the containers there.',
    'Start or upgrade those agents first. With --yes, those hosts keep their old settings, possibly ' +
      'unencrypted, and are disconnected from the others until their agents return.',
  );
}

function namesOf({ replica }: Operation, hosts: readonly NodeId[]): string {
  const names = hosts.map((host) => nodeRef(replica, host).name).sort();
  return shortList(names);
}

function noKey(): UserError {
  return userError(
    'no-wireguard-key',
    EXIT.failed,
    'This host has no WireGuard key to replace.',
    `Hosts get their keys when encryption is turned on. ${ENCRYPT}`,
  );
}
