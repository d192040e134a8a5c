/** `status`, `routes`, `ping`, the readiness probe and the metrics of a Kubernetes node. Only reads. */
import type { PingAnswer, RouteEntry } from '../../api/answers.ts';
import { shownProblems } from '../../api/problems/explain.ts';
import { KUBERNETES_TERMS } from '../../api/problems/runtime-terms.ts';
import type { Problem, Status } from '../../api/status.ts';
import { type Lease, subnetsOf } from '../../cluster/state/leases/lease.ts';
import type { AgentPeerState, AgentState } from '../../diagnose/status/agent-state.ts';
import { buildStatus, isReached, type WaitTarget } from '../../diagnose/status/health.ts';
import { pollUntil } from '../../lib/async/poll.ts';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import { cidrBase } from '../../lib/net/cidr.ts';
import { parseIp } from '../../lib/net/ip.ts';
import type { HostNetwork } from '../network/host-network.ts';
import { type AwaitedHost, waitUntilHealthy } from '../operations/reports/health-wait.ts';
import {
  deadSubnet,
  examinePeers,
  listRoutes,
  networkState,
  type PathsBySubnet,
  peerPaths,
  probesPaths,
  waitTimeout,
} from '../operations/reports/network-state.ts';
import { Outages } from '../operations/reports/outages.ts';
import { findDestination, sendEcho } from '../operations/reports/ping.ts';
import type { LeaseSource } from './lease-source.ts';
import type { NodeChecks } from './node-checks.ts';

const POLL_MS = 200;

export interface ReportedNode {
  readonly network: HostNetwork;
  readonly source: LeaseSource;
  readonly checks: NodeChecks;
  isReady(): boolean;
  healthPortProblems(): readonly Problem[];
}

export class NodeReports {
  readonly #node: ReportedNode;
  readonly #outages: Outages;
  #hasReachedPeer = false;

  constructor(node: ReportedNode) {
    this.#node = node;
    this.#outages = new Outages({ network: node.network });
  }

  async state(): Promise<AgentState> {
    await this.#node.checks.recheck();
    return this.knownState();
  }

  /** The state with the last results of the node's checks. */
  knownState(): AgentState {
    const { network, source, checks, isReady, healthPortProblems } = this.#node;
    const { snapshot, paths } = network.dataPlane;
    const { detailed } = paths;
    const peers = (snapshot?.peers ?? []).map((lease) => this.#peerState(detailed, lease));
    const state = networkState(network, peers);
    // An annotation may replace the addresses of the interface.
    const { publicIp, publicIpv6 } = snapshot?.own?.attributes ?? state.node;
    return {
      ...state,
      node: { ...state.node, publicIp, publicIpv6 },
      ready: isReady(),
      clusterId: null,
      raft: null,
      kubernetes: source.status,
      problems: [...source.problems, ...checks.problems, ...network.problems, ...healthPortProblems()],
    };
  }

  /** The status, after a brief examination of this node's side of the paths that are down. */
  async status(): Promise<Status> {
    const { network } = this.#node;
    const probed = network.dataPlane.snapshot?.peers.filter((lease) => this.#repliesToProbes(lease)) ?? [];
    await examinePeers(network, this.#outages, probed);
    return buildStatus(await this.state());
  }

  /** Waits until the node has reached `target`, and resolves with its status. Throws TsflannelError when the signal aborts. */
  async waitFor(target: Exclude<WaitTarget, 'quorum'>, signal: AbortSignal): Promise<Status> {
    if (target === 'healthy') return await waitUntilHealthy(this.#awaitedHost(), signal);
    const { network, isReady } = this.#node;
    const conditions = {
      lease: () => network.dataPlane.subnetFileWritten,
      ready: isReady,
      direct: async () => isReady() && isReached('direct', await this.state()),
    };
    const isMet = await pollUntil(conditions[target], signal, POLL_MS);
    const status = buildStatus(await this.state());
    if (!isMet) throw new TsflannelError(waitTimeout(target, shownProblems(status.problems)));
    return status;
  }

  /**
   * Lists the routes. Until the Nodes are known, an earlier agent's routes carry the traffic, and none of them is shown
   * as stale.
   */
  async routes(): Promise<readonly RouteEntry[]> {
    const { network } = this.#node;
    const routes = await listRoutes(network);
    if (network.dataPlane.snapshot !== null) return routes;
    return routes
      .filter(({ dev }) => dev !== null && dev !== 'lo')
      .map((route) => ({ ...route, state: 'installed' }));
  }

  async ping(target: string, size: number | null, signal: AbortSignal): Promise<PingAnswer> {
    const { network } = this.#node;
    const destination = findDestination(network, target, parseIp(target), KUBERNETES_TERMS);
    const { ip, lease } = destination;
    const isBaseAddress = subnetsOf(lease).map(cidrBase).includes(ip);
    if (isBaseAddress && !this.#repliesToProbes(lease)) throw noBaseAddress(network.nameOf(lease.nodeId));
    return await sendEcho(network, destination, size, signal, KUBERNETES_TERMS);
  }

  /**
   * Whether no peer that should reply to probes has done so since the agent's start. That fails the readiness probe,
   * and so stops a rollout. A later outage does not count: it is as likely the peers' fault.
   */
  awaitsFirstReply(): boolean {
    const { network, source } = this.#node;
    if (this.#hasReachedPeer || !probesPaths(network)) return false;

    const { snapshot, paths } = network.dataPlane;
    const expected = (snapshot?.peers ?? []).filter(
      (peer) => this.#repliesToProbes(peer) && source.isExpectedUp(peer.nodeId),
    );
    const subnets = expected.flatMap(subnetsOf);
    this.#hasReachedPeer = subnets.some((subnet) => paths.hasReplied(subnet));
    if (this.#hasReachedPeer) return false;

    // A peer does not count if this node's firewall drops the probes, but lets the pods' packets leave.
    const arePodsBlocked = network.problems.some(({ code }) => code === 'forwarding-blocked');
    return subnets.some((subnet) => arePodsBlocked || !network.output.dropsOnlyProbes(subnet));
  }

  async metrics(): Promise<string> {
    const { scrapeNetwork } = await import('../operations/reports/metrics.ts');
    return await scrapeNetwork(this.#node.network, await this.state());
  }

  #awaitedHost(): AwaitedHost {
    const { network, source, isReady } = this.#node;
    return {
      network,
      mustReply: (peer) => this.#repliesToProbes(peer),
      recheck: async () => isReady() && source.status.connected && (await network.recheck()),
      status: () => this.status(),
    };
  }

  #peerState(paths: PathsBySubnet, lease: Lease): AgentPeerState {
    const { network } = this.#node;
    const state = peerPaths(network, paths, lease);
    const hasPath = state.direct?.state !== 'impossible';
    if (hasPath && !this.#repliesToProbes(lease)) {
      const reason = "the node runs flannel's host-gw, which does not reply to probes";
      const direct = { state: 'unknown', rttMs: null, loss: null, mtu: null, reason } as const;
      return { ...state, path: 'unproven', directPossible: false, rttMs: null, loss: null, reason, direct };
    }
    const dead = deadSubnet(network, paths, lease);
    return { ...state, fault: dead && this.#outages.diagnose(dead) };
  }

  /** Whether a peer can reply to probes. They go to the base address of its subnet, which flannel has only on a tunnel device. */
  #repliesToProbes({ nodeId, attributes }: Lease): boolean {
    const hasDevice = attributes.backendType === 'vxlan' || attributes.wireguard !== undefined;
    return hasDevice || this.#node.source.nodeOf(nodeId)?.runsFlannel !== true;
  }
}

function noBaseAddress(name: string): TsflannelError {
  return TsflannelError.of(
    'node-runs-flannel',
    EXIT.failed,
    `Node ${name} runs flannel's host-gw, and so has no address of its own to ping in the pod network.`,
    'Ping the address of a pod on that node.',
  );
}
