/**
 * The paths to all peers, for the data plane and for users. Route lookups say which paths are possible, and probes which
 * of them carry packets. This class turns leases into targets for the prober, and its results into text; paths are
 * selected in paths/. At its start it reads from the kernel which paths our routes take and their MTUs, so that a restart
 * changes none of them.
 */

import type { PathState, PathStatus } from '../api/status.ts';
import { type LeaseSide, type LeaseSnapshot, leaseSide, subnetOf } from '../cluster/state/lease.ts';
import type { NetworkConfig } from '../config/network-config.ts';
import type { Log } from '../lib/log.ts';
import { type Cidr, cidrBase } from '../lib/net/cidr.ts';
import { FAMILIES, type Ip } from '../lib/net/ip.ts';
import { Worker } from '../lib/worker.ts';
import type { Kernel } from '../linux/kernel.ts';
import { isOurRoute, isTunnel, MAIN_TABLE } from '../linux/ownership.ts';
import type { HostInterface } from './interface/interface-selection.ts';
import { linkMtus } from './mtu.ts';
import type { PathSelection } from './paths/path-selection.ts';
import { type InheritedPath, type PathKind, pathTarget, type SelectedPath } from './paths/path-setup.ts';
import type { ProbedPath } from './paths/path-table.ts';
import { Activity, ALL_BUSY_SUBNETS_MAX } from './paths/probe-rate.ts';
import { type OpenProbeSocket, type ProbeCounters, Prober } from './paths/prober.ts';
import { RouteLookup } from './paths/route-lookup.ts';
import { wireguardPeer } from './wireguard.ts';

/** The interval at which the packet counters are read. */
const ACTIVITY_MS = 1_000;
/** How long a new peer may leave probes unanswered, because its agent gets a lease before it sets up the kernel. */
const START_MS = 15_000;

export interface PeerPathsOptions {
  readonly kernel: Kernel;
  readonly log: Log;
  /** Whether routes that flannel left are taken over, because containers use them now. */
  readonly adoptFlannel: boolean;
  /** Called when a route lookup has changed which paths to a peer are possible. */
  readonly onLookup: () => void;
  /** Called when another path is selected, or an MTU has changed. */
  readonly onProof: () => void;
  /** Returns the packet counters of the peers' subnets (packets sent to each); null if the kernel does not count. */
  readonly carried: () => ReadonlyMap<Cidr, bigint> | null;
  /** Called when a path's state or reason has changed, but neither the selected path nor an MTU. */
  readonly onNews: () => void;
  readonly open?: OpenProbeSocket;
}

/** The path to one subnet, and since when it is in this state. */
export interface PeerPath extends SelectedPath, Pick<PathSelection, 'reason'> {
  readonly state: PathState;
  readonly since: Date;
  readonly isProvisional: boolean;
}

export interface DetailedPath extends PeerPath {
  /** What is known of each of the two paths. */
  readonly byKind: Readonly<Record<PathKind, PathStatus>>;
}

export class PeerPaths implements AsyncDisposable {
  /** The counts of sent and answered probes, for each kind of path as `status` names it. */
  readonly probes: Readonly<Record<'direct' | 'vxlan' | 'wireguard', ProbeCounters>> = {
    direct: { sent: 0, answered: 0 },
    vxlan: { sent: 0, answered: 0 },
    wireguard: { sent: 0, answered: 0 },
  };
  readonly #options: PeerPathsOptions;
  readonly #lookup: RouteLookup;
  readonly #prober: Prober;
  readonly #activity = new Activity();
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
  #switches = 0;
  /** The tunnel's protocol, which is the name of the tunnel path in logs and in `status`. */
  #protocol: 'vxlan' | 'wireguard' = 'vxlan';

  constructor(options: PeerPathsOptions) {
    this.#options = options;
    const { kernel, open, onLookup, onProof, onNews } = options;
    this.#lookup = new RouteLookup({ kernel, onChange: onLookup });
    this.#prober = new Prober({
      counters: (kind) => this.probes[kind === 'tunnel' ? this.#protocol : kind],
      open,
      onChange: () => {
        if (this.#refresh()) onProof();
        else onNews();
      },
    });
  }

  /** The number of changes from one path to the other since the start. */
  get switches(): number {
    return this.#switches;
  }

  /** The selected paths by subnet of the peer. */
  get current(): ReadonlyMap<Cidr, PeerPath> {
    return this.#current;
  }

  /** The public addresses of the peers that the kernel reaches without a router. */
  get onLink(): ReadonlySet<Ip> {
    const { results } = this.#lookup;
    return new Set([...results].flatMap(([ip, { direct }]) => (direct ? [ip] : [])));
  }

  /** The public addresses of the peers on our L2 that do not answer on the direct path. */
  get silent(): ReadonlySet<Ip> {
    const silent = [...this.#prober.peers.values()].flatMap(({ paths: { direct } }) =>
      direct.setup.possible && direct.evidence.state === 'dead' ? [direct.setup.via] : [],
    );
    return new Set(silent);
  }

  /** The public addresses of the peers on our L2 whose tunnel has not answered since the direct path fell silent. */
  get unheard(): ReadonlySet<Ip> {
    const unheard = [...this.#prober.peers.values()].flatMap(({ paths: { direct, tunnel } }) => {
      const { silentSinceMs } = direct.evidence;
      if (!direct.setup.possible || !tunnel.setup.possible || silentSinceMs === null) return [];
      return tunnel.evidence.answeredSince(silentSinceMs) === null ? [direct.setup.via] : [];
    });
    return new Set(unheard);
  }

  /** The selected paths, each with what is known now of both paths to the peer. */
  get detailed(): ReadonlyMap<Cidr, DetailedPath> {
    this.#refresh();
    const details = new Map<Cidr, DetailedPath>();
    for (const [subnet, { paths }] of this.#prober.peers) {
      const path = this.#current.get(subnet);
      const byKind = { direct: pathStatus(paths.direct), tunnel: pathStatus(paths.tunnel) };
      if (path !== undefined) details.set(subnet, { ...path, byKind });
    }
    return details;
  }

  /** The subnets whose packets are to be counted. None in a small cluster, where all peers are probed alike. */
  get counted(): readonly Cidr[] {
    return this.#counted;
  }

  /** Updates the paths for these leases. Resolves when each peer has a selected path; rejects with a KernelError. */
  async update({ config, own, peers }: LeaseSnapshot<NetworkConfig>, host: HostInterface): Promise<void> {
    const sides = FAMILIES.flatMap((family) =>
      peers.flatMap((peer) => {
        const side = leaseSide(peer, family);
        return side === null ? [] : [{ side, peer }];
      }),
    );
    await this.#lookup.setPeers(
      host.iface,
      sides.map(({ side }) => side.publicIp),
    );
    this.#inherited ??= await this.#readInherited(sides.map(({ side }) => side));
    const { WireGuard: wireguard } = config;
    this.#protocol = wireguard ? 'wireguard' : 'vxlan';
    const targets = sides.map(({ side, peer }) => {
      const mtus = linkMtus(config, host.mtu, peer.attributes.linkMtu, side.family);
      const lookup = this.#lookup.results.get(side.publicIp);
      return pathTarget(config, side, lookup, mtus, wireguard && wireguardPeer(wireguard, peer));
    });
    const subnets = own === null ? [] : FAMILIES.flatMap((family) => subnetOf(own, family) ?? []);
    this.#prober.setTargets(subnets.map(cidrBase), targets, this.#inherited);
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
    const { kernel, adoptFlannel } = this.#options;
    const { routes, links } = await kernel.read();
    const tunnels = new Set(links.filter(isTunnel).map(({ name }) => name));
    const found = new Map<Cidr, InheritedPath>(
      routes
        .filter((route) => isOurRoute(route) && route.table === MAIN_TABLE && route.iface !== null)
        .map(({ dst, iface, mtu }) => [dst, { kind: tunnels.has(iface ?? '') ? 'tunnel' : 'direct', mtu }]),
    );
    // Inherits flannel's direct routes. Otherwise packets would start in the tunnel, where the peer does not expect them
    // yet.
    for (const { subnet, publicIp } of adoptFlannel ? sides : []) {
      if (found.has(subnet)) continue;
      const route = await kernel.lookup(cidrBase(subnet));
      if (route?.gateway === publicIp) found.set(subnet, { kind: 'direct', mtu: null });
    }
    return found;
  }

  #readActivity(): void {
    const isCounting = this.#counted.length > 0;
    this.#prober.setBusy(
      isCounting ? this.#activity.update(this.#options.carried(), performance.now()) : null,
    );
    if (isCounting) this.#counting.wake(ACTIVITY_MS);
  }

  /** Updates `#current` from the prober. Returns whether any path or MTU has changed. */
  #refresh(): boolean {
    const { peers } = this.#prober;
    let hasChanged = false;
    for (const subnet of this.#current.keys()) if (!peers.has(subnet)) this.#current.delete(subnet);
    for (const [subnet, { selection, paths }] of peers) {
      const before = this.#current.get(subnet);
      const mtus = { direct: mtuOf(paths.direct), tunnel: mtuOf(paths.tunnel) };
      const { kind, reason } = selection;
      const state = this.#nameForUsers(selection.state);
      const isProvisional =
        kind === 'tunnel' &&
        !selection.failedBefore &&
        mtus.direct !== null &&
        paths.direct.evidence.state === 'unknown';
      const isSamePath =
        before?.kind === kind &&
        before.isProvisional === isProvisional &&
        before.mtus.direct === mtus.direct &&
        before.mtus.tunnel === mtus.tunnel;
      if (isSamePath && before.state === state && before.reason === reason) continue;
      hasChanged ||= !isSamePath;
      const isSame = before?.kind === kind && before.state === state;
      if (!isSame) this.#logChange(subnet, selection);
      if (before !== undefined && before.kind !== kind) this.#switches += 1;
      const since = isSame ? before.since : new Date();
      this.#current.set(subnet, { kind, state, reason, since, mtus, isProvisional });
    }
    return hasChanged;
  }

  #nameForUsers(state: PathSelection['state']): PathState {
    return state === 'tunnel' ? this.#protocol : state;
  }

  #logChange(subnet: Cidr, selection: PathSelection): void {
    const { reason } = selection;
    const state = this.#nameForUsers(selection.state);
    const kind = selection.kind && this.#nameForUsers(selection.kind);
    const { log } = this.#options;
    const why = reason === null ? '' : `: ${reason}`;
    const route = state === kind || kind === null ? '' : `, its route is ${kind}`;
    const text = `The path to ${subnet} is ${state}${route}${why}.`;
    if (state === 'down') log.warn('path-chosen', text, { subnet, path: state });
    else log.info('path-chosen', text, { subnet, path: state });
  }
}

function mtuOf({ setup, mtu }: ProbedPath): number | null {
  return setup.possible ? mtu.mtu : null;
}

function pathStatus({ setup, evidence, mtu }: ProbedPath): PathStatus {
  if (!setup.possible)
    return { state: 'impossible', rttMs: null, loss: null, mtu: null, reason: setup.reason };
  const { state, rttMs, loss, everAnswered } = evidence;
  const known = { state, rttMs: rounded(rttMs, 2), loss: rounded(loss, 3), mtu: mtu.proven };
  switch (state) {
    case 'unknown':
      return { ...known, reason: 'it has not answered yet' };
    case 'dead':
      return { ...known, reason: everAnswered ? 'it stopped answering' : 'it has never answered' };
    case 'proven': {
      const less = mtu.mtu < setup.mtu;
      return { ...known, reason: less ? `packets longer than ${mtu.mtu} bytes are lost on the way` : null };
    }
  }
}

function rounded(value: number | null, digits: number): number | null {
  return value === null ? null : Number(value.toFixed(digits));
}

/** Whether no path to a peer has ever answered a probe, although a new peer's time to start (`START_MS`) is over. */
export function isSilent({ state, since, byKind: { direct, tunnel } }: DetailedPath): boolean {
  const isOver = Date.now() - since.getTime() > START_MS;
  return state === 'unproven' && isOver && [direct, tunnel].some((path) => path.state === 'dead');
}

/** Whether the direct path is possible and has not failed. */
export function isDirectPossible({ byKind }: DetailedPath): boolean {
  return byKind.direct.state === 'unknown' || byKind.direct.state === 'proven';
}
