/**
 * Starts an agent for the command line. Every start has the same three steps: open the host's resources, make
 * the host a member (`init`, `join`) or find that it is one (`agent`), and run the agent of that member. Only
 * `--kube-subnet-mgr` starts another kind of agent, which is in kubernetes/.
 */

import { type NewToken, newToken } from '../cluster/admission/token.ts';
import { changeMembership } from '../cluster/cluster-file.ts';
import { resolveEndpoints } from '../cluster/peers/dns-names.ts';
import { readMarkAdvice } from '../cluster/recovery/stopped-host.ts';
import { shownAddress } from '../cluster/state/members/address-claims.ts';
import { roleProspect } from '../cluster/state/members/voters.ts';
import { endpointOf } from '../config/user-input.ts';
import type { InterfaceHints } from '../dataplane/interface/interface-watcher.ts';
import { readFirewallSteps } from '../diagnose/host/firewall-steps.ts';
import { hostNeeds } from '../diagnose/host/host-needs.ts';
import { withAwaitedHosts } from '../diagnose/host/inbound-traffic.ts';
import { willBeExposed } from '../diagnose/peers/exposure.ts';
import { deadline } from '../lib/async/deadline.ts';
import { TsflannelError } from '../lib/errors.ts';
import { cidrFamily } from '../lib/net/cidr.ts';
import { FAMILIES, type Ip, parseIp } from '../lib/net/ip.ts';
import { HostFiles } from '../linux/foreign-files.ts';
import { LINUX, type System } from '../linux/system.ts';
import { Agent } from './agent.ts';
import type { ClusterMember } from './cluster/cluster-member.ts';
import { onDisk } from './cluster/disk-fault.ts';
import type {
  InitReady,
  Launcher,
  PendingPromotion,
  Ready,
  Running,
  StartOptions,
} from './control/local-api.ts';
import { loadMembershipFiles } from './membership/data-directory.ts';
import { type HostResources, openHostResources } from './membership/host-resources.ts';
import { checkInit, FOUNDING_MS, initCluster, initHints } from './membership/init.ts';
import { joinExisting, requireToken } from './membership/join.ts';
import { alreadyMember, requireMember } from './membership/membership-state.ts';
import { resumeMember } from './membership/replica-start.ts';
import { joinCommand } from './operations/cluster/tokens.ts';
import { change } from './operations/operation.ts';
import { leaseStatus, nodeStatus } from './operations/reports/status.ts';

/**
 * How long an agent that starts as a service waits for other hosts when it gathers recovery advice for a rolled-back
 * data directory. It is short, because Docker waits for the service.
 */
const SERVICE_SURVEY_MS = 1_000;
const NO_HINTS: InterfaceHints = { joins: null, peers: [], families: FAMILIES };

/** Starts agents on this host. A test passes a simulated `system`, and a `start` that keeps the agents. */
export function createLauncher(system: System = LINUX, start: typeof Agent.start = Agent.start): Launcher {
  return {
    check: (options) => onDisk(options.dataDir, checkInit(system, options)),
    init: (options) =>
      launch(system, options, initHints(options), async (resources) => {
        const founder = await initCluster(resources, options);
        const agent = await start(resources, { ...founder, isNew: true }).catch(async (error: unknown) => {
          await founder.undo?.();
          throw error;
        });
        return running(agent, resources, async () =>
          withFirewallSteps(
            agent,
            announce(agent, resources, founder.token ?? (await anotherToken(agent.cluster))),
            initHints(options).peers,
          ),
        );
      }),

    join: async (options) => {
      const token = requireToken(options.token);
      const contacts = await resolveEndpoints(options.contacts.map(endpointOf));
      return await launch(
        system,
        options,
        { ...NO_HINTS, joins: parseIp(contacts[0]?.host ?? '') ?? null },
        async (resources) => {
          const isNew = (await loadMembershipFiles(options.dataDir)).file?.state !== 'member';
          const member = await joinExisting(resources, options, token, contacts);
          const agent = await start(resources, { ...member, isNew });
          return running(agent, resources, () => withFirewallSteps(agent, ready(agent, resources)));
        },
      );
    },

    agent: async (options) => {
      if (options.kubernetes !== undefined) {
        const { NodeAgent } = await import('./kubernetes/node-agent.ts');
        return await onDisk(options.runDir, NodeAgent.start(system, options, options.kubernetes));
      }

      return await launch(system, options, NO_HINTS, async (resources) => {
        const stored = requireMember(await loadMembershipFiles(options.dataDir));
        const member = await resumeMember(resources, stored, options.contacts.map(endpointOf));
        const agent = await start(resources, member);
        return running(agent, resources, () => ready(agent, resources));
      });
    },
  };
}

/**
 * Opens the host's resources and calls `start` with them. Closes them if `start` fails; otherwise the agent
 * closes them when it stops.
 */
async function launch<R>(
  system: System,
  options: StartOptions,
  hints: InterfaceHints,
  start: (resources: HostResources) => Promise<R>,
): Promise<R> {
  const resources = await onDisk(options.dataDir, openHostResources(system, options, hints));
  try {
    return await onDisk(options.dataDir, start(resources));
  } catch (error) {
    await resources[Symbol.asyncDispose]();
    throw await withRecoveryPlan(error, resources);
  }
}

/**
 * Adds recovery advice to the error for a data directory that was found to be rolled back or copied. The advice comes
 * from querying other hosts, so the agent must have stopped first: otherwise the voters would see its sessions, and
 * report that the original of this copy is running.
 */
async function withRecoveryPlan(error: unknown, { start, system }: HostResources): Promise<unknown> {
  if (!isAboutMark(error)) return error;

  const isService = system.environment['NOTIFY_SOCKET'] !== undefined;
  const advice = await readMarkAdvice(start.dataDir, isService ? deadline(SERVICE_SURVEY_MS) : undefined);
  return advice === null ? error : new TsflannelError({ ...error.refusal, ...advice });
}

function isAboutMark(error: unknown): error is TsflannelError {
  return error instanceof TsflannelError && error.refusal.code === 'rolled-back';
}

/**
 * The command line's handle on a started agent. If the agent finds that its data directory was rolled back or copied,
 * this stops it, and rejects `ready` and `stopped` with an error that has the recovery advice.
 */
function running<R extends Ready>(
  agent: Agent,
  resources: HostResources,
  whenReady: () => Promise<R> | R,
): Running<R> {
  let mark: Promise<never> | null = null;
  const stopped = agent.stopped.catch((error: unknown) => {
    if (!isAboutMark(error)) throw error;
    mark = agent.stop().then(async () => Promise.reject(await withRecoveryPlan(error, resources)));
    return mark;
  });
  stopped.catch(() => undefined); // a rejection before the caller waits would end the process

  // Stopping the agent also rejects `agent.ready`. That error must not hide the one about the rollback or copy.
  const ready = agent.ready.then(whenReady).catch((error: unknown) => mark ?? Promise.reject(error));
  return { ready, stopped, stop: () => agent.stop() };
}

/** What the command line prints once the agent is ready. */
function ready(agent: Agent, { previous }: HostResources): Ready {
  const network = agent.network.dataPlane.snapshot?.config;
  if (network === undefined) throw new TypeError('ready without a network');

  const subnets = previous.of(network);
  const failures = [
    ...agent.cluster.problems.filter(({ code }) => code === 'disk-unwritable'),
    ...agent.network.dataPlane.failures,
    ...agent.extras.problems().filter(({ code }) => code === 'feature-failed'),
  ];

  const node = nodeStatus(agent);
  const hosts = [
    node,
    ...(agent.network.dataPlane.snapshot?.peers ?? []).map(({ attributes }) => attributes),
  ];
  const addresses = hosts.map(({ publicIp }) => shownAddress(publicIp));
  const promotion = pendingPromotion(agent.cluster);

  return {
    clusterId: agent.cluster.membership.clusterId,
    node,
    lease: leaseStatus(agent),
    network,
    previousSubnets: FAMILIES.flatMap(
      (family) => subnets.find((subnet) => cidrFamily(subnet) === family) ?? [],
    ),
    subnetFile: agent.network.options.subnetFile,
    ...(promotion && { promotion }),
    ...(willBeExposed(network, agent.network.watcher.link, addresses) && { isExposed: true }),
    ...(failures.length > 0 && { failures }),
  };
}

/**
 * The addresses in `init --peers` that have not joined. Empty once the cluster has as many members as the list has
 * addresses, because the list is then outdated.
 */
function awaitedPeers({ replica }: Agent['cluster']): readonly Ip[] {
  const state = replica?.state;
  if (state == null || state.members.size >= state.peers.length) return [];
  const joined = [...state.members.values()].map(({ address }) => address);
  return state.peers.filter((address) => !joined.includes(address));
}

/** Adds the commands that open this host's own firewall for its peers, including those `expected` to join. */
async function withFirewallSteps<R extends Ready>(
  { network, extras, cluster }: Agent,
  report: R,
  expected: readonly Ip[] = [],
): Promise<R> {
  const { system, dataPlane, options } = network;
  const { host, snapshot } = dataPlane;
  const needs = hostNeeds({ snapshot, host, port: options.port, initPeers: expected });
  if (needs === null) return report;
  return {
    ...report,
    firewallSteps: await readFirewallSteps(
      { ...needs, inbound: withAwaitedHosts(needs.inbound, awaitedPeers(cluster)) },
      dataPlane.firewallConfig,
      extras.engine.runtime,
      new HostFiles(system.root),
      network.firewallReader,
    ),
  };
}

/**
 * When a learner that should vote will be promoted; null for any other member. Assumes that the voters reach this host:
 * they have yet to try, and `status` reports it if they fail.
 */
function pendingPromotion(cluster: ClusterMember): PendingPromotion | null {
  const { replica, nodeId } = cluster;
  if (replica?.state == null || replica.raft.role !== 'learner') return null;
  const { state } = replica;
  const target = state.members.get(nodeId);
  if (target?.wantsVoter !== true) return null;

  const { voters } = replica.raft.configuration;
  const { kind } = roleProspect({
    state,
    voters,
    target,
    wantsVoter: true,
    blocked: new Map(),
    diverged: [],
    tooOld: [],
  });
  return { prospect: kind, awaited: awaitedPeers(cluster) };
}

/** Creates a token for a cluster whose `init` was interrupted before it showed the first one. */
async function anotherToken({ replica, membership }: ClusterMember): Promise<NewToken> {
  if (replica === null) throw new TsflannelError(alreadyMember(membership.clusterId));

  const token = newToken();
  const signal = AbortSignal.timeout(FOUNDING_MS);
  await change({ replica, signal }, { kind: 'token-create', token: token.grant }, 'token-created');
  return token;
}

/**
 * Returns the token and the join command for the user, and only afterwards records that they were shown. Once
 * that is recorded, another `init` is refused. An `init` that is killed in between can therefore be repeated,
 * and shows a new token.
 */
function announce(agent: Agent, resources: HostResources, { text }: NewToken): InitReady {
  const { dataDir, log } = resources.start;
  setImmediate(() => {
    changeMembership(dataDir, (stored) => ({ ...stored, announced: true })).catch((error: unknown) =>
      log.debug('init-not-recorded', 'Running init again will print a different token.', { err: error }),
    );
  });

  const token = text(agent.cluster.membership.caCert);
  const takeover = resources.options.adoptFlannel ? ' --adopt-flannel' : '';
  return { ...ready(agent, resources), token, joinCommand: `${joinCommand(agent, token)}${takeover}` };
}
