/**
 * Collects the evidence about peers to which no path works: whether their agent responds, at which addresses the two
 * agents see each other, and what both firewalls do. This costs processes on both hosts, so it happens only when a user
 * runs `status`, `doctor` or `why`, and results are reused for a moment.
 */

import type { RelayCandidate } from '../../../api/problems/nat-fault.ts';
import type { PeerFault } from '../../../api/problems/peer-fault.ts';
import { isPathUp, tunnelStatus } from '../../../api/status.ts';
import type { Replica } from '../../../cluster/replica/replica.ts';
import { agentsIn } from '../../../cluster/rpc/rpc.ts';
import { type Lease, leaseKey, subnetOf, subnetsOf } from '../../../cluster/state/leases/lease.ts';
import { tunnelOf } from '../../../dataplane/tunnels/tunnel-of.ts';
import { diagnoseOutage, type PathEnd, type PeerEvidence } from '../../../diagnose/peers/diagnosis.ts';
import { deadline, untilAborted } from '../../../lib/async/deadline.ts';
import { type Cidr, cidrBase, cidrFamily } from '../../../lib/net/cidr.ts';
import { type Family, type Ip, parseIp } from '../../../lib/net/ip.ts';
import { nodeRef } from '../../cluster/local-state.ts';
import { firstHop } from '../../cluster/queries/query-route.ts';
import type { CoreParts } from '../../extras/agent-parts.ts';
import type { DeadSubnet } from '../operation.ts';
import { viewOfPeer, viewOfThisHost } from '../queries/host-view.ts';

/** How long evidence is reused before the hosts are examined again. */
const FRESH_MS = 2_000;
/** How long earlier evidence is still used while a new examination is slow. */
const USABLE_MS = 10_000;
const ADDRESS_LOOKUP_MS = 2_000;
const EXAMINATION_MS = 6_000;

/** The parts that an examination uses. Without a cluster no other agent can be queried, and only this host is examined. */
type Examiner = Pick<CoreParts, 'network'> & Partial<CoreParts>;

interface Examination {
  readonly evidence: PeerEvidence;
  readonly atMs: number;
  /** When the path entered its state. Evidence from an earlier outage does not apply. */
  readonly since: Date | undefined;
}

export class Outages {
  readonly #agent: Examiner;
  readonly #done = new Map<Cidr, Examination>();
  readonly #running = new Map<Cidr, Promise<void>>();

  constructor(agent: Examiner) {
    this.#agent = agent;
  }

  /** Examines the hosts unless that has just been done. If the signal aborts, the examination continues unawaited. */
  async examine(dead: DeadSubnet, signal: AbortSignal): Promise<void> {
    const { subnet } = dead;
    if (this.#evidence(subnet, FRESH_MS) !== null) return;
    const running = this.#running.getOrInsertComputed(subnet, () =>
      this.#run(dead).finally(() => this.#running.delete(subnet)),
    );
    await untilAborted(running, signal);
  }

  /** The diagnosis from what is known now. */
  diagnose({ lease, subnet, paths }: DeadSubnet): PeerFault {
    const { dataPlane, options, nameOf, output } = this.#agent.network;
    const tunnel = dataPlane.snapshot && tunnelOf(dataPlane.snapshot.config);
    const family = tunnel?.outerFamily(cidrFamily(subnet)) ?? cidrFamily(subnet);
    const states = subnetsOf(lease).map((each) =>
      each === subnet ? 'down' : dataPlane.paths.current.get(each)?.state,
    );
    const here = pathEnd(options.name, dataPlane.snapshot?.own ?? null, family);
    const there = pathEnd(nameOf(lease.nodeId), lease, family);
    const evidence = this.#evidence(subnet, USABLE_MS);
    return diagnoseOutage({
      here,
      there,
      ...(evidence && here.behindNat && there.behindNat && { relays: relayCandidates(this.#agent, lease) }),
      paths,
      tunnel,
      family,
      isOtherFamilyUp: states.some((state) => state !== undefined && isPathUp(state)),
      isUnrouted: there.announced !== null && dataPlane.paths.isUnrouted(there.announced),
      outgoing: output.dropsTo(subnet),
      evidence,
    });
  }

  async #run(dead: DeadSubnet): Promise<void> {
    const since = this.#since(dead.subnet);
    const evidence = await collectEvidence(this.#agent, dead, deadline(EXAMINATION_MS));
    for (const subnet of this.#done.keys())
      if (this.#evidence(subnet, USABLE_MS) === null) this.#done.delete(subnet);
    if (evidence !== null) this.#done.set(dead.subnet, { evidence, since, atMs: performance.now() });
  }

  #evidence(subnet: Cidr, ageMsMax: number): PeerEvidence | null {
    const done = this.#done.get(subnet);
    if (done === undefined || done.since !== this.#since(subnet)) return null;
    return performance.now() - done.atMs < ageMsMax ? done.evidence : null;
  }

  #since(subnet: Cidr): Date | undefined {
    return this.#agent.network.dataPlane.paths.current.get(subnet)?.since;
  }
}

function pathEnd(host: string, lease: Lease | null, family: Family): PathEnd {
  const { publicIp = null, publicIpv6 = null, interfaceIp, behindNat = false } = lease?.attributes ?? {};
  return family === 4
    ? { host, announced: publicIp, local: interfaceIp ?? publicIp, behindNat }
    : { host, announced: publicIpv6, local: publicIpv6, behindNat };
}

/**
 * The hosts that could relay to `target`: the other active peers that accept inbound connections. A voter accepts them
 * even behind NAT, as with a cloud's floating address.
 */
function relayCandidates(agent: Examiner, target: Lease): readonly RelayCandidate[] {
  const { dataPlane } = agent.network;
  const replica = agent.cluster?.connectedReplica ?? null;
  const voters = replica?.raft.configuration.voters ?? [];
  return (dataPlane.snapshot?.peers ?? []).flatMap((lease): RelayCandidate | [] => {
    const { nodeId, attributes, state } = lease;
    const member = replica?.state?.members.get(nodeId);
    const isVoter = member !== undefined && voters.includes(member.replicaId);
    if (nodeId === target.nodeId || state !== 'active' || (attributes.behindNat && !isVoter)) return [];
    const host = nodeRef(replica, nodeId).name;
    if (attributes.noRelay) return { host, state: 'refuses' };
    return {
      host,
      state: isPathUp(dataPlane.paths.current.get(leaseKey(lease))?.state ?? 'down') ? 'up' : 'down',
    };
  });
}

/** Traces a probe on both hosts. Null if there is nothing to trace, or the peer is rate-limiting such requests. */
async function collectEvidence(
  { network, cluster }: Examiner,
  { lease, subnet, paths }: DeadSubnet,
  signal: AbortSignal,
): Promise<PeerEvidence | null> {
  const { snapshot } = network.dataPlane;
  const own = snapshot?.own && subnetOf(snapshot.own, cidrFamily(subnet));
  if (snapshot === null || own == null) return null;
  const isTunnelled = tunnelStatus(paths).path?.state !== 'impossible';
  const probe = { src: cidrBase(own), dst: cidrBase(subnet), isTunnelled };
  const connection = await lookUpAddresses(cluster?.connectedReplica ?? null, lease, signal);
  const { agentResponds, peerAt } = connection;
  // If the configured public IP is outdated, prefer the address at which members now see this host, because a
  // connection through a forwarded port may still show the router's former address.
  const ownAt = cluster?.observedAddresses?.outdated?.seenAt ?? connection.ownAt;
  const [view, response] = await Promise.all([
    viewOfThisHost(network, snapshot, { ...probe, ...(ownAt && { seenAt: ownAt }) }, signal),
    agentResponds && cluster
      ? viewOfPeer({ network, cluster }, lease, { ...probe, ...(peerAt && { seenAt: peerAt }) }, signal)
      : null,
  ]);
  if (response?.kind === 'busy') return null;

  const closed = view?.tunnel?.verdict === 'drop' && { closedPorts: await network.checks.readClosedPorts() };
  return {
    agentResponds,
    here: { seenAt: ownAt, view, ...closed },
    there: { seenAt: peerAt, view: response?.kind === 'view' ? response.view : null },
  };
}

interface Connection extends Pick<PeerEvidence, 'agentResponds'> {
  readonly ownAt: Ip | null;
  readonly peerAt: Ip | null;
}

/** The addresses at which two agents see each other. For two learners, those at which the leader sees them. */
async function lookUpAddresses(
  replica: Replica | null,
  { nodeId }: Lease,
  signal: AbortSignal,
): Promise<Connection> {
  const unknown = { agentResponds: null, ownAt: null, peerAt: null };
  const peer = replica?.state?.members.get(nodeId)?.replicaId;
  if (replica?.state == null) return unknown;
  // The host was removed, or still runs flannel.
  if (peer === undefined) return { ...unknown, agentResponds: false };
  const hop = firstHop(replica, peer);
  if (hop === null) return unknown;
  const request = { method: 'whereabouts', replicas: [replica.id, peer] } as const;
  const response = replica.reachesAgent(hop)
    ? await replica.ask(hop, request, deadline(ADDRESS_LOOKUP_MS, signal))
    : undefined;
  if (response?.kind !== 'whereabouts')
    return hop === peer ? { ...unknown, agentResponds: response !== undefined } : unknown;
  const known = hop === peer ? [...agentsIn(response), ...replica.peers()] : agentsIn(response);
  const addressOf = (id: number): Ip | null =>
    parseIp(known.find((each) => each.replica === id)?.endpoint?.host ?? '') ?? null;
  const peerAt = addressOf(peer);
  return { agentResponds: hop === peer || peerAt !== null, ownAt: addressOf(replica.id), peerAt };
}
