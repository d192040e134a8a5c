/**
 * Compares the paths that hosts report before and after a change of configuration. A host that examines a lost path responds
 * slowly, so each host's last report counts until it sends another. Pure.
 */
import type { NetworkStatus } from '../api/answers.ts';
import { sharedProblems } from '../api/problems/explain.ts';
import { isPathUp, type PeerStatus, type Status } from '../api/status.ts';

const CAUSES_MAX = 5;

/** The result of querying every host once. Empty if this host's agent did not respond. */
export type Reports = readonly Pick<NetworkStatus['hosts'][number], 'id' | 'name' | 'status' | 'reason'>[];

type Pair = readonly string[];

interface Cause {
  readonly text: string;
  readonly fix: string;
}

/** The fields that `config set --json` adds. Each is left out if it would name no host. */
export interface PathFindings {
  readonly unreachable?: { readonly pairs: readonly Pair[]; readonly causes: readonly Cause[] };
  /** The hosts that may have lost further paths, because a report of theirs is missing. */
  readonly silentHosts?: readonly string[];
}

interface HostView {
  readonly status: Status;
  readonly peers: ReadonlyMap<string, PeerStatus>;
}

export class PathComparison {
  /** The hosts' reports by node id: from before the change, the latest of each host, and those of the last round. */
  readonly #before: ReadonlyMap<string, HostView>;
  readonly #latest = new Map<string, HostView>();
  #responding: ReadonlyMap<string, HostView> = new Map();
  /** The hosts that have reported since their tunnels had time to settle. */
  readonly #settled = new Set<string>();
  #members: Reports;

  constructor(before: Reports) {
    this.#before = viewsOf(before);
    this.#members = before;
  }

  /**
   * Adds a round of reports. `isSettled` says that the tunnels have had time to settle. Before that, a tunnel may be
   * reported as up because of earlier probes, or as unverified because it is new.
   */
  add(reports: Reports, isSettled: boolean): void {
    if (reports.length > 0) this.#members = reports;
    this.#responding = viewsOf(reports);
    for (const [id, view] of this.#responding) {
      this.#latest.set(id, view);
      if (isSettled) this.#settled.add(id);
    }
  }

  /** Whether every host that responded before the change reports its paths as up again. */
  isRestored(): boolean {
    const isAwaited = (id: string): boolean =>
      this.#before.has(id) ? !this.#responding.has(id) : this.#responding.has(id) && !this.#settled.has(id);
    if (this.#members.some(({ id }) => isAwaited(id))) return false;
    const isUnverified = (id: string, peer: PeerStatus): boolean => {
      const isOutdated = peer.path !== 'direct' && peer.since === this.#pathBefore(id, peer.id)?.since;
      return this.#isLost(id, peer) || (isOutdated && !this.#settled.has(id));
    };
    return this.#pairsWhere(isUnverified).length === 0;
  }

  findings(): PathFindings {
    const pairs = this.#pairsWhere((id, peer) => this.#isLost(id, peer));
    const silent = this.#members.filter(({ id, reason }) => reason !== 'old' && this.#lacksReport(id));
    return {
      ...(pairs.length > 0 && { unreachable: { pairs, causes: this.#newErrors() } }),
      ...(silent.length > 0 && { silentHosts: silent.map(({ name }) => name) }),
    };
  }

  /** The pairs of hosts whose path was up before, and passes the test in the last report of either host. */
  #pairsWhere(test: (id: string, peer: PeerStatus) => boolean): readonly Pair[] {
    const pairs = new Map<string, Pair>();
    for (const [id, { status }] of this.#latest) {
      for (const peer of status.peers) {
        if (!isUp(this.#pathBefore(id, peer.id)) || !test(id, peer)) continue;
        const pair = [status.node.name, peer.name].sort();
        pairs.set(pair.join(), pair);
      }
    }
    return [...pairs.values()];
  }

  #isLost(id: string, peer: PeerStatus): boolean {
    if (peer.path !== 'unproven' || this.#responding.has(id)) return !isUp(peer);
    // Every new tunnel is unverified at first, so count the path as lost only if the report came after the settling
    // time, and the peer does not report the path as up.
    return this.#settled.has(id) && !isUp(this.#responding.get(peer.id)?.peers.get(id));
  }

  /** The path as the host reported it before the change, or else as its peer did. */
  #pathBefore(id: string, peerId: string): PeerStatus | undefined {
    return this.#before.get(id)?.peers.get(peerId) ?? this.#before.get(peerId)?.peers.get(id);
  }

  /** Whether the host is not responding, or has a failing path on which neither end reported before the change. */
  #lacksReport(id: string): boolean {
    const view = this.#responding.get(id);
    if (view === undefined) return true;
    return (
      !this.#before.has(id) && view.status.peers.some((peer) => !isUp(peer) && !this.#before.has(peer.id))
    );
  }

  #newErrors(): readonly Cause[] {
    const earlier = [...this.#before.values()].flatMap(({ status }) => status.problems);
    const known = new Set(earlier.map(({ text }) => text));
    const statuses = [...this.#latest.values()].map(({ status }) => status);
    return sharedProblems(statuses.map(({ node, problems }) => ({ name: node.name, problems })))
      .filter(({ severity, text }) => severity === 'error' && !known.has(text))
      .slice(0, CAUSES_MAX)
      .map(({ text, fix }) => ({ text, fix }));
  }
}

function viewsOf(reports: Reports): ReadonlyMap<string, HostView> {
  const views = new Map<string, HostView>();
  for (const { id, status } of reports) {
    if (status !== null)
      views.set(id, { status, peers: new Map(status.peers.map((peer) => [peer.id, peer])) });
  }
  return views;
}

function isUp(peer: PeerStatus | undefined): boolean {
  return peer !== undefined && isPathUp(peer.path);
}
