/**
 * The paths to all peers, for the data plane and for users. Route lookups say which paths are possible, and probes show
 * which paths carry packets. This class turns leases into targets for the prober, and the prober's results into text;
 * path-selection.ts selects the paths. At startup it reads the paths and MTUs of the existing routes from the kernel,
 * so that an agent restart changes no route.
 */

import { isDeepStrictEqual } from 'node:util';
import { untilTick } from '../../../raft/tick.ts';
import { ALL_BUSY_SUBNETS_MAX, type ByKind, type PathKind, pathStateText } from '../../api/path-kinds.ts';
import type { PathState, PathStatus } from '../../api/status.ts';
import { type LeaseSide, type LeaseSnapshot, subnetOf } from '../../cluster/state/leases/lease.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { Worker } from '../../lib/async/worker.ts';
import { cached, haveSameFields } from '../../lib/collections/immutable.ts';
import type { Log } from '../../lib/logging/log.ts';
import { type Cidr, cidrBase } from '../../lib/net/cidr.ts';
import { FAMILIES, type Ip } from '../../lib/net/ip.ts';
import type { Kernel } from '../../linux/kernel.ts';
import { isOurRoute, MAIN_TABLE } from '../../linux/ownership.ts';
import { type TunnelProbes, tunnelState } from '../endpoints/tunnel-health.ts';
import type { HostInterface } from '../interface/interface-selection.ts';
import { peerSides } from '../peer-sides.ts';
import { tunnelOf } from '../tunnels/tunnel-of.ts';
import type { AgentProbeSockets, AgentProbes } from './agent-probes.ts';
import { lacksLocalProof, nextHop } from './next-hop.ts';
import { isProvisional, type PathSelection } from './path-selection.ts';
import {
  type InheritedPath,
  kindOfRoute,
  type PathId,
  PUBLIC_REACH,
  pathTarget,
  type Reach,
  type SelectedPath,
} from './path-setup.ts';
import { type ProbedPath, type ProbedPeer, pathOf } from './path-table.ts';
import { Activity } from './probe-rate.ts';
import { type OpenProbeSocket, type ProbeCounters, Prober } from './prober.ts';
import { RouteLookup } from './route-lookup.ts';
import { upPaths } from './udp-check.ts';

/** The interval at which the packet counters are read. */
const ACTIVITY_MS = 1_000;
/** How long a new peer may leave probes unanswered, because its agent gets a lease before it sets up the kernel. */
const START_MS = 15_000;
const ONLY_PINGS =
  "a filter drops the UDP probe: admit the containers' range in it, or turn the fallback off if it is meant to limit their ports";

export interface PeerPathsOptions {
  readonly kernel: Kernel;
  readonly log: Log;
  /** Whether routes that flannel left are taken over, because containers use them now. */
  readonly adoptFlannel: boolean;
  /** Called when a route lookup has changed which paths to a peer are possible. */
  readonly onLookup: () => void;
  /** Called when another path is selected, or an MTU has changed. */
  readonly onPathChange: () => void;
  /** Returns the packet counters of the peers' subnets (packets sent to each); null if the kernel does not count. */
  readonly carried: () => ReadonlyMap<Cidr, bigint> | null;
  /** Called when a path's state or reason has changed, but neither the selected path nor an MTU. */
  readonly onStateChange: () => void;
  /** Returns the subnets that an earlier process had in `ruledOut`. */
  readonly readRuledOut?: () => Promise<readonly Cidr[]>;
  /** Whether the firewall cannot hand agent probes to this agent, as without the kernel module nft_log. */
  readonly lacksAgentProbeRule?: () => boolean;
  readonly open?: OpenProbeSocket;
  readonly agentProbeSockets?: AgentProbeSockets | undefined;
}

/** The path to one subnet, and since when it is in this state. */
export interface PeerPath extends SelectedPath, Pick<PathSelection, 'reason'> {
  readonly state: PathState;
  readonly since: Date;
  readonly isProvisional: boolean;
  /** True until the selected path has replied to a probe, or has lost so many that it counts as dead. */
  readonly isProbing: boolean;
}

export interface DetailedPath extends PeerPath {
  /** What is known of each path in the peer's list. */
  readonly byKind: ByKind<PathStatus>;
}

/** A subnet whose paths pass pings, while none has had a UDP reply for a while. */
export interface SilentPaths {
  /** The paths that pass pings. */
  readonly kinds: readonly PathKind[];
  /** The `performance.now` time of the last UDP probe that got no reply. */
  readonly lastMs: number;
}

export class PeerPaths implements AsyncDisposable {
  /** The counts of sent and answered probes, for each kind of path. */
  readonly probes: Readonly<Record<PathKind, ProbeCounters>> = {
    direct: { sent: 0, answered: 0 },
    vxlan: { sent: 0, answered: 0 },
    wireguard: { sent: 0, answered: 0 },
  };
  readonly #options: PeerPathsOptions;
  readonly #lookup: RouteLookup;
  readonly #prober: Prober;
  readonly #activity = new Activity();
  #bypass: { readonly carried: () => ReadonlyMap<Cidr, bigint>; readonly activity: Activity } | null = null;
  /**
   * Reads the packet counters. It runs only while subnets are counted, so that it never wakes a small cluster's agent.
   */
  readonly #counting = new Worker({
    run: async () => this.#readActivity(),
    onError: (error) => {
      throw error;
    },
  });
  #counted: readonly Cidr[] = [];
  /** The paths of the routes that an earlier process left, for peers not yet given to the prober. Null until read. */
  #inherited: Map<Cidr, InheritedPath> | null = null;
  readonly #current = new Map<Cidr, PeerPath>();
  #unprobed: ReadonlySet<PathId> = new Set();
  #hasTargets = false;
  #switches = 0;
  /** True if `detailed` has seen a path change before the prober reported the change. */
  #hasUnreportedChange = false;

  constructor(options: PeerPathsOptions) {
    this.#options = options;
    const { kernel, open, onLookup, onPathChange, onStateChange } = options;
    this.#lookup = new RouteLookup({ kernel, onChange: onLookup });
    this.#prober = new Prober({
      counters: (kind) => this.probes[kind],
      open,
      agentProbeSockets: options.agentProbeSockets,
      onChange: () => {
        const hasChanged = this.#refresh() || this.#hasUnreportedChange;
        this.#hasUnreportedChange = false;
        if (hasChanged) onPathChange();
        else onStateChange();
      },
    });
  }

  get agentProbes(): Pick<AgentProbes, 'isListening' | 'worksOn'> | null {
    const probes = this.#prober.agentProbes;
    return (
      probes && {
        isListening: probes.isListening,
        worksOn: (routing, peer) => !this.#options.lacksAgentProbeRule?.() && probes.worksOn(routing, peer),
      }
    );
  }

  /** The number of changes from one path to another since the start. */
  get switches(): number {
    return this.#switches;
  }

  /** The selected paths by subnet of the peer. */
  get current(): ReadonlyMap<Cidr, PeerPath> {
    return this.#current;
  }

  /** The next hops of the peers that the kernel reaches without a router. */
  get onLink(): ReadonlySet<Ip> {
    return directHops(this.#lookup.results);
  }

  /** Whether the kernel is known to have no route to this address of a peer. */
  isUnrouted(ip: Ip): boolean {
    const result = this.#lookup.results.get(ip);
    return result?.direct === false && result.isUnrouted === true;
  }

  /** The public addresses of the peers on our L2 whose direct path is dead. */
  get directDead(): ReadonlySet<Ip> {
    const dead = new Set<Ip>();
    for (const peer of this.#prober.peers.values()) {
      const direct = pathOf(peer, 'direct');
      if (direct?.setup.possible && direct.evidence.state === 'dead') dead.add(direct.setup.via);
    }
    return dead;
  }

  /** The subnets whose direct path is known to pass only pings; null until those of an earlier process have been read. */
  get ruledOut(): readonly Cidr[] | null {
    if (!this.#hasTargets) return null;
    const peers = [...this.#prober.peers];
    return peers.flatMap(([subnet, peer]) => (pathOf(peer, 'direct')?.udp.isRuledOut ? subnet : []));
  }

  /** Whether the direct path to a subnet is up, and passes only pings. */
  passesOnlyPings(subnet: Cidr): boolean {
    const [best] = upPaths(this.#prober.peers.get(subnet)?.paths ?? []);
    return best?.udp.isRuledOut === true;
  }

  /** The state of a subnet that responds only to pings; null for any other. */
  silentPaths(subnet: Cidr): SilentPaths | null {
    const paths = upPaths(this.#prober.peers.get(subnet)?.paths ?? []);
    const lastMs = paths[0]?.udp.silentAtMs ?? null;
    return lastMs === null ? null : { kinds: paths.map(({ kind }) => kind), lastMs };
  }

  /** The selected paths, each with what is known now of all paths to the peer. */
  get detailed(): ReadonlyMap<Cidr, DetailedPath> {
    if (this.#refresh()) this.#hasUnreportedChange = true;
    const details = new Map<Cidr, DetailedPath>();
    for (const [subnet, { paths }] of this.#prober.peers) {
      const path = this.#current.get(subnet);
      const byKind = Object.fromEntries(
        paths.map((each) => [each.kind, pathStatus(each, each.kind === path?.kind)]),
      );
      if (path !== undefined) details.set(subnet, { ...path, byKind });
    }
    return details;
  }

  /**
   * Whether a path to a subnet has failed, and no other path works. Cheaper than `detailed`, which visits every peer.
   */
  isCutOff(subnet: Cidr): boolean {
    const states = this.#prober.peers.get(subnet)?.paths.map((path) => pathStatus(path, true).state) ?? [];
    return states.includes('dead') && !states.includes('proven');
  }

  /** The subnets whose packets are to be counted. None in a small cluster, where all peers are probed alike. */
  get counted(): readonly Cidr[] {
    return this.#counted;
  }

  /** Also counts a peer as busy when its number in `carried` grows. It is for packets that the firewall does not see. */
  alsoCount(carried: () => ReadonlyMap<Cidr, bigint>): void {
    this.#bypass = { carried, activity: new Activity() };
  }

  /** What the probes through WireGuard say of the peer that holds these subnets. */
  tunnelProbes(subnets: readonly Cidr[]): TunnelProbes {
    const peers = subnets.flatMap((subnet) => this.#prober.peers.get(subnet) ?? []);
    const paths = peers.flatMap((peer) => pathOf(peer, 'wireguard')?.evidence ?? []);
    return {
      state: tunnelState(paths),
      rttMs: paths[0]?.rttMs ?? null,
      dropsPings: paths.some(({ dependsOnAgent }) => dependsOnAgent),
      isBusy: peers.some(({ busy }) => busy),
    };
  }

  /** Takes note that the first routes are in the kernel. The probes of a large cluster wait for that. */
  noteRoutes(): void {
    this.#prober.noteRoutes();
  }

  /** Probes these subnets through WireGuard at once. */
  probeTunnel(subnets: readonly Cidr[]): void {
    for (const subnet of subnets) this.#prober.hurry(subnet, 'wireguard');
  }

  /** Probes these subnets at once, however idle they are. */
  probe(subnets: readonly Cidr[]): void {
    for (const subnet of subnets) this.#prober.request(subnet);
  }

  /** Whether the path in use is up, and has replied to a probe that was sent since this `performance.now` time. */
  isVerified(subnet: Cidr, sinceMs: number): boolean {
    const peer = this.#prober.peers.get(subnet);
    const evidence = peer && pathOf(peer, peer.selection.kind)?.evidence;
    return evidence?.state === 'up' && evidence.answeredSince(sinceMs) !== null;
  }

  /** Whether any path to a subnet has ever replied to a probe of this process. */
  hasReplied(subnet: Cidr): boolean {
    return this.#prober.peers.get(subnet)?.paths.some(({ evidence }) => evidence.everAnswered) ?? false;
  }

  /** The paths whose last probe this host's firewall has dropped. */
  get filtered(): ReadonlySet<PathId> {
    return this.#prober.filtered;
  }

  /**
   * Sets the paths on which this host's firewall drops the probes, but not the containers' packets. While such a path
   * is also in `filtered`, it counts as unverified instead of down, so that the peer's containers keep their names and
   * connections.
   */
  setUnprobed(paths: ReadonlySet<PathId>): void {
    if (isDeepStrictEqual(paths, this.#unprobed)) return;
    this.#unprobed = paths;
    if (this.#refresh(this.#prober.peers)) this.#options.onPathChange();
    else this.#options.onStateChange();
  }

  /** Updates the paths for these leases. Resolves when each peer has a selected path; rejects with a KernelError. */
  async update(
    { config, own, peers }: LeaseSnapshot<NetworkConfig>,
    host: HostInterface,
    reach: Reach = PUBLIC_REACH,
  ): Promise<void> {
    const { localAddresses } = reach;
    const sides = peerSides(peers).map(({ peer, side }) => {
      const hop = lacksLocalProof(peer, localAddresses) ? null : nextHop(side, localAddresses);
      return { side, peer, hop };
    });
    await this.#lookup.setPeers(
      host.iface,
      sides.map(({ hop }) => hop).filter((hop) => hop !== null),
    );
    this.#inherited ??= await this.#readInherited(sides.map(({ side }) => side));
    const tunnel = tunnelOf(config);
    const { results } = this.#lookup;
    const targets = sides.map(({ side, peer, hop }) =>
      pathTarget({
        config,
        tunnel,
        linkMtu: host.mtu,
        peer,
        side,
        lookup: hop === null ? undefined : results.get(hop),
        reach,
      }),
    );
    const subnets = own === null ? [] : FAMILIES.flatMap((family) => subnetOf(own, family) ?? []);
    this.#prober.setTargets(subnets.map(cidrBase), targets, this.#inherited);
    this.#hasTargets = true;
    for (const subnet of this.#current.keys())
      if (!this.#prober.peers.has(subnet)) this.#current.delete(subnet);
    // A peer that leaves and comes back counts as new, and does not inherit its old route again.
    for (const { side } of sides) this.#inherited.delete(side.subnet);
    this.#counted = sides.length > ALL_BUSY_SUBNETS_MAX ? sides.map(({ side }) => side.subnet) : [];
    if (this.#counted.length > 0) this.#counting.wake(ACTIVITY_MS);
    this.#refresh();
  }

  /** Stops the probes and route lookups. Idempotent. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#prober[Symbol.dispose]();
    await this.#counting.close();
    await this.#lookup.close();
  }

  async #readInherited(sides: readonly LeaseSide[]): Promise<Map<Cidr, InheritedPath>> {
    const { kernel, adoptFlannel, readRuledOut } = this.#options;
    const { routes, links } = await kernel.read();
    const found = new Map<Cidr, InheritedPath>(
      routes
        .filter((route) => isOurRoute(route) && route.table === MAIN_TABLE && route.iface !== null)
        .map((route) => [route.dst, { kind: kindOfRoute(route, links), mtu: route.mtu }]),
    );
    // Inherits flannel's direct routes. Otherwise packets would start in the tunnel, where the peer does not expect them
    // yet.
    for (const { subnet, publicIp } of adoptFlannel ? sides : []) {
      if (found.has(subnet)) continue;
      const route = await kernel.lookup(cidrBase(subnet));
      if (route?.gateway === publicIp) found.set(subnet, { kind: 'direct', mtu: null });
    }
    for (const subnet of (await readRuledOut?.()) ?? [])
      found.set(subnet, { kind: null, mtu: null, ...found.get(subnet), isDirectRuledOut: true });
    return found;
  }

  #readActivity(): void {
    const isCounting = this.#counted.length > 0;
    const nowMs = performance.now();
    const busy = isCounting ? this.#activity.update(this.#options.carried(), nowMs) : null;
    const alsoBusy = busy && this.#bypass?.activity.update(this.#bypass.carried(), nowMs);
    this.#prober.setBusy(alsoBusy ? busy.union(alsoBusy) : busy);
    if (isCounting) this.#counting.wake(untilTick(ACTIVITY_MS));
  }

  /** Updates `#current` from the prober. Returns whether any path or MTU has changed. */
  #refresh(peers: ReadonlyMap<Cidr, ProbedPeer> = this.#prober.takeReviewed()): boolean {
    let hasChanged = false;
    for (const [subnet, peer] of peers) {
      const { paths } = peer;
      const selection = this.#selectionOf(subnet, peer);
      const before = this.#current.get(subnet);
      const mtus: Partial<Record<PathKind, number>> = {};
      for (const path of paths) if (path.setup.possible) mtus[path.kind] = path.mtu.mtu;
      const { kind, state, reason } = selection;
      const isStopgap = isProvisional(selection, paths);
      const isSamePath =
        before?.kind === kind && before.isProvisional === isStopgap && haveSameFields(before.mtus, mtus);
      if (isSamePath && before.state === state && before.reason === reason) continue;
      hasChanged ||= !isSamePath;
      const isSame = before?.kind === kind && before.state === state;
      if (!isSame) this.#logChange(subnet, selection);
      if (before !== undefined && before.kind !== kind) this.#switches += 1;
      const since = isSame ? before.since : new Date();
      const isProbing = paths.some((path) => path.kind === kind && path.evidence.state === 'unknown');
      this.#current.set(subnet, { kind, state, reason, since, mtus, isProvisional: isStopgap, isProbing });
    }
    return hasChanged;
  }

  /** A peer's path selection, with `down` changed to `unproven` if this host's own firewall drops the probes. */
  #selectionOf(subnet: Cidr, { selection }: ProbedPeer): PathSelection {
    const { kind, state } = selection;
    if (kind === null || state !== 'down') return selection;
    const isUnprobed = this.#unprobed.has(`${subnet} ${kind}`) && this.filtered.has(`${subnet} ${kind}`);
    return isUnprobed
      ? { ...selection, state: 'unproven', reason: "this host's firewall drops the probes" }
      : selection;
  }

  #logChange(subnet: Cidr, { kind, state, reason }: PathSelection): void {
    const { log } = this.#options;
    const why = reason === null ? '' : `: ${reason}`;
    const route = state === kind || kind === null ? '' : `, its route is ${kind}`;
    const text = `The path to ${subnet} is ${pathStateText(state)}${route}${why}.`;
    if (state === 'down') log.warn('path-chosen', text, { subnet, path: state });
    else log.info('path-chosen', text, { subnet, path: state });
  }
}

const directHops = cached((results: RouteLookup['results']): ReadonlySet<Ip> => {
  const hops = new Set<Ip>();
  for (const [ip, { direct }] of results) if (direct) hops.add(ip);
  return hops;
});

/** A path's status. One that passes only pings is `dead`, unless it is in use for lack of a better one. */
function pathStatus({ setup, evidence, udp, mtu }: ProbedPath, isUsed: boolean): PathStatus {
  if (!setup.possible)
    return { state: 'impossible', rttMs: null, loss: null, mtu: null, reason: setup.reason };
  const { state, rttMs, loss, everAnswered } = evidence;
  const known = {
    rttMs: rounded(rttMs, 2),
    loss: rounded(loss, 3),
    mtu: mtu.verified,
    ...(evidence.dependsOnAgent && { dropsPings: true }),
  };
  switch (state) {
    case 'unknown':
      return { state, ...known, reason: 'it has not responded yet' };
    case 'dead':
      return { state, ...known, reason: everAnswered ? 'it stopped responding' : 'it has never responded' };
    case 'up': {
      if (udp.isRuledOut && !isUsed) return { state: 'dead', ...known, reason: ONLY_PINGS };
      const less = mtu.mtu < setup.mtu;
      return {
        state: 'proven',
        ...known,
        reason: less ? `packets longer than ${mtu.mtu} bytes are dropped in transit` : null,
      };
    }
  }
}

function rounded(value: number | null, digits: number): number | null {
  return value === null ? null : Number(value.toFixed(digits));
}

/** Whether no path to a peer has ever replied to a probe, although a new peer's time to start (`START_MS`) is over. */
export function hasNeverResponded({ state, since, byKind }: DetailedPath): boolean {
  const isOver = Date.now() - since.getTime() > START_MS;
  return state === 'unproven' && isOver && Object.values(byKind).some((path) => path.state === 'dead');
}

/** Whether the direct path is possible and has not failed. */
export function isDirectPossible({ byKind }: DetailedPath): boolean {
  return byKind.direct?.state === 'unknown' || byKind.direct?.state === 'proven';
}
