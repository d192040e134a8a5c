/**
 * `config set`, `config rollback` and `config history`. Changes are decided on the newest state of the cluster. A
 * change that would give hosts other subnets is refused without `--yes`, and the refusal names those hosts.
 */

import type { ChangedConfig, ConfigHistoryEntry } from '../../../api/answers.ts';
import type { Params } from '../../../api/protocol.ts';
import type { Replica } from '../../../cluster/replica/replica.ts';
import {
  configChanged,
  configConflict,
  movedBy,
  movesLeases,
} from '../../../cluster/state/config-commands.ts';
import type { History } from '../../../cluster/state/history.ts';
import { ownSubnets, subnetsOf } from '../../../cluster/state/leases/lease.ts';
import type { ClusterState } from '../../../cluster/state/state.ts';
import { narrowNetwork } from '../../../config/narrow-network.ts';
import {
  configDifferences,
  type NetworkConfig,
  networkConfigFromJson,
  newNetworkError,
} from '../../../config/network-config.ts';
import { EXIT, orThrow, TsflannelError, type UserError, userError } from '../../../lib/errors.ts';
import { cidrCovers, hostCidr } from '../../../lib/net/cidr.ts';
import { canonicalJson } from '../../../lib/text/strict-json.ts';
import { subnetBridges } from '../../../runtime/networks/subnet-bridges.ts';
import { nodeRef } from '../../cluster/local-state.ts';
import { rangesInUse } from '../../membership/host-conflicts.ts';
import { type AgentOperation, change, newestState, type Operation, wallClock } from '../operation.ts';
import { checkEncryptionChange } from './encryption.ts';
import { unlessInEffect } from './lost-response.ts';
import { checkConfigRules, refusedRuleProblems } from './refused-rules.ts';

/**
 * Sets the network configuration. With `yes` the user accepts that hosts get other subnets, and that unreachable
 * hosts miss a change of encryption. Throws TsflannelError: an invalid configuration (exit 2), hosts that would get
 * other subnets (exit 9), a network or port that hosts use, or a concurrent change (both exit 7), or firewall rules
 * that this host cannot apply after the change is committed (exit 1).
 */
export async function setConfig(
  operation: AgentOperation,
  { config: json, yes, expectedRevision }: Params<'configSet'>,
): Promise<ChangedConfig> {
  const parsed = orThrow(networkConfigFromJson(json));
  const state = await newestState(operation);
  if (expectedRevision !== undefined && expectedRevision !== state.configRevision)
    throw new TsflannelError(configChanged(state, expectedRevision));
  const refusal = newNetworkError(parsed.config, state.config);
  if (refusal !== null) throw new TsflannelError(refusal);
  return await install(operation, state, await fitNetwork(operation, state, parsed.config), yes);
}

/**
 * The result of a `config set` that only confirms this host's doubted `AllowUnencrypted`; else null. It changes nothing
 * in the cluster, so it also works if the host has become a learner.
 */
export function asConfirmation(
  { agent, replica: { state } }: Operation<'clearTextConsent'>,
  { config, allowsClearText }: Params<'configSet'>,
): ChangedConfig | null {
  if (!allowsClearText || !agent.clearTextConsent.isInDoubt || state === null) return null;
  const isSame = canonicalJson(config) === canonicalJson(state.config);
  return isSame ? { revision: state.configRevision, changes: [], moved: [] } : null;
}

/** Narrows a network that contains the LAN of this host or of a member, as `init` does. */
async function fitNetwork(
  { agent }: Operation<'network'>,
  state: ClusterState,
  config: NetworkConfig,
): Promise<NetworkConfig> {
  const current = [state.config.Network, state.config.IPv6Network].filter((network) => network !== undefined);
  const members = [...state.members.values()].map(({ address }) => hostCidr(address));
  const { kernel, dataPlane } = agent.network;
  const used = [...(await rangesInUse(kernel, config, ownSubnets(dataPlane.snapshot))), ...members].filter(
    (range) => !current.some((network) => cidrCovers(network, range)),
  );
  const leased = [...state.leases.values()].flatMap(subnetsOf);
  return narrowNetwork(config, { used, leased, current: state.config });
}

/** Makes an earlier configuration the newest one; the revisions in between stay in the history. */
export async function rollbackConfig(
  operation: AgentOperation,
  revision: number,
  yes: boolean,
): Promise<ChangedConfig> {
  const state = await newestState(operation);
  const kept = state.history.configs;
  const found = kept.find((one) => one.revision === revision);
  if (found === undefined) throw new TsflannelError(noSuchRevision(revision, kept));
  return await install(operation, state, found.config, yes);
}

async function install(
  operation: AgentOperation,
  state: ClusterState,
  config: NetworkConfig,
  yes: boolean,
): Promise<ChangedConfig> {
  const { agent, replica } = operation;
  const { kernel, dataPlane } = agent.network;
  const actual = await kernel.read();
  const bridges = subnetBridges(actual, ownSubnets(dataPlane.snapshot));
  const local = actual.addresses.filter(({ iface }) => !bridges.includes(iface)).map(({ ip }) => ip);
  const conflict = configConflict(state, config, local);
  if (conflict !== null) throw new TsflannelError(conflict);
  const differences = configDifferences(state.config, config);
  const moving = movedBy(config, state);
  if (moving.length > 0 && !yes) throw new TsflannelError(movesLeases(state, moving));
  await checkEncryptionChange(operation, state, config, yes);
  const refused = refusedRuleProblems(agent);
  const revision = await commit(operation, state.configRevision, config, yes);
  if (differences.length > 0) await checkConfigRules(operation, refused, revision);
  return {
    revision,
    changes: differences,
    moved: moving.map((lease) => ({ node: nodeRef(replica, lease.nodeId), subnets: subnetsOf(lease) })),
  };
}

/** Commits a configuration, and resolves with its revision. After a lost response, a later revision may have replaced it. */
async function commit(
  operation: Operation,
  expectedRevision: number,
  config: NetworkConfig,
  moveLeases: boolean,
): Promise<number> {
  const by = operation.agent.cluster.nodeId;
  const next = expectedRevision + 1;
  const isInHistory = ({ history }: ClusterState): boolean =>
    history.configs.some(
      (one) => one.revision === next && canonicalJson(one.config) === canonicalJson(config),
    );

  const command = { kind: 'set-config', expectedRevision, config, moveLeases, by } as const;
  const result = await unlessInEffect(operation, change(operation, command, 'config-set'), isInHistory);
  return result?.revision ?? next;
}

/** The configurations that the cluster remembers, the newest first. */
export function configHistory(replica: Replica, state: ClusterState): readonly ConfigHistoryEntry[] {
  const { configs } = state.history;
  return configs
    .map(({ revision, time, by, config }, i) => {
      const before = configs[i - 1];
      return {
        revision,
        at: wallClock(time, replica.clusterTime),
        by: by === null ? null : nodeRef(replica, by),
        changes: before === undefined ? [] : configDifferences(before.config, config),
        config,
      };
    })
    .reverse();
}

function noSuchRevision(revision: number, kept: History['configs']): UserError {
  const first = kept[0]?.revision ?? 0;
  const last = kept.at(-1)?.revision ?? 0;
  return userError(
    'no-such-revision',
    EXIT.failed,
    `Revision ${revision} is not in the history (revisions ${first} to ${last}).`,
    'List the available revisions with "tsflannel config history".',
  );
}
