/**
 * The agent's side of the control socket: dispatches each call to its operation. Reads are local and need no quorum.
 * Changes go through the log, and only a voter may make them, except those that concern the host itself:
 * `rekey`, `leave`, and its own `member drain` and `member resume`.
 */

import type { LocalRead, SavedState } from '../../api/answers.ts';
import { composeOverview } from '../../api/overview.ts';
import { IF_VOTERS_ARE_LOST } from '../../api/problems/recovery-advice.ts';
import type { AgentApi, Call } from '../../api/protocol.ts';
import type { Replica } from '../../cluster/replica/replica.ts';
import { type ClusterState, encodeState } from '../../cluster/state/state.ts';
import { EXIT, TsflannelError, type UserError, userError } from '../../lib/errors.ts';
import type { ClusterMember } from '../cluster/cluster-member.ts';
import { localState } from '../cluster/local-state.ts';
import { reportsOf } from '../extras/agent-parts.ts';
import { listServices } from '../extras/service-list.ts';
import { asConfirmation, configHistory, rollbackConfig, setConfig } from './cluster/config.ts';
import { setDrained } from './cluster/drain.ts';
import { rekey } from './cluster/encryption.ts';
import { leaseHistory, listLeases, releaseLease, reserveLease } from './cluster/leases.ts';
import { changeRole, contactMember, listMembers, removeMember, transferLeader } from './cluster/members.ts';
import { listGoneHosts, pruneHosts } from './cluster/prune.ts';
import { createToken, listTokens, revokeToken } from './cluster/tokens.ts';
import { hostApi, stopAfterAnswer } from './host-api.ts';
import {
  createNetwork,
  inspectNetwork,
  listNetworks,
  removeNetwork,
  updateNetwork,
} from './networks/networks.ts';
import { byNetworkAndName, findService, removeService } from './networks/services.ts';
import type { AgentOperation, RunningAgent } from './operation.ts';
import { forwardPorts, removeForwardedPorts } from './ports/port-changes.ts';
import { describePorts, examinePort, lastRolesOf } from './ports/port-reports.ts';
import { hostChecks, whyOnHost } from './queries/diagnoses.ts';
import { hostStatus } from './queries/host-status.ts';
import { hostVersions } from './queries/host-versions.ts';
import { listNames } from './reports/names.ts';
import { ping } from './reports/ping.ts';
import { listPlacements } from './reports/placements.ts';
import { examinedStatus, waitFor } from './reports/status.ts';
import { why } from './reports/why.ts';
import { checkLeave, leaveCluster } from './teardown/leave.ts';

export function agentApi(agent: RunningAgent): AgentApi {
  const { cluster, extras } = agent;
  const requireReplica = (replica: Replica | null = cluster.replica): Replica => {
    if (replica === null) throw new TsflannelError(noReplica(cluster));
    return replica;
  };
  const read = <T>(what: (replica: Replica, state: ClusterState) => T): LocalRead<T> => {
    const replica = requireReplica(cluster.connectedReplica);
    return { data: what(replica, localState(replica)), staleMs: replica.staleMs() };
  };
  const asMember = ({ signal }: Call): AgentOperation => ({ agent, replica: requireReplica(), signal });
  /** Like `asMember`, but also accepts a halted replica. For queries to other hosts, which need no disk. */
  const asReader = ({ signal }: Call): AgentOperation => ({
    agent,
    replica: requireReplica(cluster.connectedReplica),
    signal,
  });
  const asVoter = (call: Call): AgentOperation => {
    requireVoter(requireReplica());
    return asMember(call);
  };
  /** Like `asVoter`, but first saves a backup of the cluster's state. For changes that a user may want to undo. */
  const afterBackup = async (call: Call): Promise<AgentOperation> => {
    const operation = asVoter(call);
    await cluster.backups?.take();
    return operation;
  };
  const api: AgentApi = {
    ...hostApi(agent, cluster.dataDir),
    status: () => examinedStatus(agent),
    wait: ({ target }, { signal }) => waitFor(agent, target, signal),
    hostStatus: ({ id, withoutVoting }, { signal }) =>
      hostStatus(agent, id, signal, { ...(withoutVoting && { withoutVoting }) }),
    overview: (_, call) => composeOverview((method, params) => api[method](params, call)),
    hostVersions: (_, { signal }) => hostVersions(agent, signal),
    catchUp: async ({ scope }, { signal }) => {
      await extras.services?.catchUpWith(() => scope === 'cluster', signal);
      await extras.data?.catchUp();
      return {};
    },
    placements: (query, { signal }) => listPlacements(agent, query, signal),
    names: (query, { signal }) => listNames(agent, query, signal),
    why: (question, { signal }) => why(agent, question, signal),
    hostWhy: async (params, call) => whyOnHost(asReader(call), params),
    hostChecks: async ({ node }, call) => hostChecks(asReader(call), node),
    applications: async ({ withConnections }) =>
      (await reportsOf(extras).survey.get()).applications(
        requireReplica(cluster.connectedReplica),
        withConnections,
      ),
    ping: (target, { signal }) => ping(agent, target, signal),
    configGet: async () => read((_, state) => ({ revision: state.configRevision, config: state.config })),
    configSet: async (params, call) => {
      const result =
        asConfirmation(asMember(call), params) ?? (await setConfig(await afterBackup(call), params));
      if (params.allowsClearText) await agent.clearTextConsent.confirm();
      return result;
    },
    configRollback: async ({ revision, yes }, call) => rollbackConfig(await afterBackup(call), revision, yes),
    configHistory: async () => read(configHistory),
    rekey: async ({ yes }, call) => ({ publicKey: await rekey(asMember(call), yes) }),
    leases: async () => read(listLeases),
    leaseReserve: async ({ subnet, node }, call) => reserveLease(asVoter(call), subnet, node),
    leaseRelease: async ({ subnet, yes }, call) => releaseLease(await afterBackup(call), subnet, yes),
    leaseHistory: async ({ subnet, atMs }) =>
      read((replica, state) => leaseHistory(replica, state, subnet, atMs)),
    networkCreate: async (params, call) => createNetwork(asVoter(call), params),
    networkUpdate: async (params, call) => updateNetwork(asVoter(call), params),
    networkList: async () => read(listNetworks),
    networkInspect: async ({ network }, call) => inspectNetwork(asMember(call), network),
    networkRemove: async (params, call) => removeNetwork(asVoter(call), params),
    serviceList: async () => listServices(agent).toSorted(byNetworkAndName),
    serviceInspect: async ({ service }) => findService(listServices(agent), service),
    serviceRemove: async (params, call) => removeService(asVoter(call), params),
    portAdd: async (params, call) => forwardPorts(asVoter(call), params),
    portList: async (_, call) => describePorts(asReader(call)),
    portRemove: async (params, call) => removeForwardedPorts(asVoter(call), params),
    portWhy: async (params, call) => examinePort(asReader(call), params),
    tokenCreate: async (params, call) => createToken(asVoter(call), params),
    tokenList: async () => read(listTokens),
    tokenRevoke: async ({ id }, call) => revokeToken(asVoter(call), id),
    snapshotSave: async () => read((replica, state) => savedState(cluster, replica, state)),
    members: async () => read(listMembers),
    memberRole: async ({ node, role }, call) => changeRole(asVoter(call), node, role),
    memberDrain: async ({ node, drained }, call) => setDrained(asMember(call), node, drained),
    memberPorts: async ({ node }) => read((_, state) => lastRolesOf(state, node)).data,
    memberRemove: async ({ node, yes }, call) => removeMember(await afterBackup(call), node, yes),
    memberGone: async ({ downForMs }, call) => listGoneHosts(asVoter(call), downForMs),
    memberPrune: async (confirmed, call) => pruneHosts(await afterBackup(call), confirmed),
    transferLeader: async ({ node }, call) => transferLeader(asVoter(call), node),
    contact: async (endpoint, call) => contactMember(asMember(call), endpoint),
    leaveCheck: async (_, call) => checkLeave(asMember(call)),
    leave: async ({ yes }, call) => {
      const left = await leaveCluster(asMember(call), yes);
      cluster.hasLeft = true;
      stopAfterAnswer(agent);
      return left;
    },
  };
  return api;
}

/**
 * Throws TsflannelError (exit 6) if this host is a learner. The leader would refuse the change too, but this local
 * refusal can name the voters.
 */
function requireVoter(replica: Replica): void {
  const { configuration } = replica.raft;
  if (configuration.voters.includes(replica.id)) return;
  const names = (voters: typeof configuration.voters): string =>
    voters.map((voter) => replica.nameOf(voter)).join(' or ') || 'a voter';
  const reached = configuration.voters.filter((voter) => replica.isConnectedAndWritable(voter));
  throw TsflannelError.of(
    'not-a-voter',
    EXIT.refused,
    'Only voters can change the cluster, and this host is a learner.',
    reached.length > 0
      ? `Run the command on ${names(reached)}.`
      : `No voter is reachable from here; "tsflannel status" says why. Run the command on ${names(configuration.voters)} once that is up. ${IF_VOTERS_ARE_LOST}`,
  );
}

function savedState(
  { nodeId }: ClusterMember,
  { raft, clusterTime }: Replica,
  state: ClusterState,
): SavedState {
  const { term, configuration } = raft;
  return {
    nodeId,
    term,
    voters: configuration.voters,
    state: JSON.parse(Buffer.from(encodeState({ ...state, time: clusterTime })).toString()),
  };
}

/** The refusal for a command that needs the replica while the database is damaged. Repeats the advice from `status`. */
function noReplica({ problems }: ClusterMember): UserError {
  const fix = problems[0]?.fix ?? 'See "tsflannel status".';
  return userError('raft-not-running', EXIT.failed, 'The Raft replica of this host is not running.', fix);
}
