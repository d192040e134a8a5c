/** The one rule for whether a host's containers are usable from here. Reads no clock, and does no I/O. */
import type { NodeId } from '../../../cluster/state/members/node-id.ts';

/**
 * How usable a host is from here:
 *
 * - `up`: a path to the host works.
 * - `unverified`: no probe has had a reply, but its agent has responded. A firewall may drop the probes.
 * - `agent-gone`: a path works, but the host has no agent to announce changes of its containers' addresses.
 * - `unknown`: this agent has just started, or the host has just joined.
 * - `lost`: nothing shows that the host runs, or it is back but its container list may predate a reboot.
 */
export type Liveness = 'up' | 'unverified' | 'agent-gone' | 'unknown' | 'lost';

/**
 * What the probes show of the path to a host. `probing` lasts until the first reply, or until so many probes
 * are lost that it becomes `never-replied`.
 */
export type PathEvidence = 'up' | 'down' | 'probing' | 'never-replied';

export interface HostEvidence {
  readonly path: PathEvidence;
  /**
   * The state of the host's agent. `confirmed`: it has responded to this agent. `gone`: it has been missing
   * for longer than a restart.
   */
  readonly agent: 'confirmed' | 'unconfirmed' | 'gone';
  /** The version of the host's container list while this host receives its changes; otherwise null. */
  readonly listVersion: string | null;
}

/** How long a host that has returned still counts as lost, unless its current container list arrives. */
const RETURN_MS = {
  /** The agent has responded, so its list should arrive. */
  agentRuns: 30_000,
  /** The agent was running when the host was lost. A busy agent takes seconds to reconnect. */
  agentRan: 10_000,
  noAgent: 2_000,
} as const;

export function hasAgent(liveness: Liveness): boolean {
  return liveness === 'up' || liveness === 'unverified';
}

export function isRunning(liveness: Liveness): boolean {
  return liveness !== 'lost' && liveness !== 'unknown';
}

/**
 * Whether a lost host's containers must not be used even as a last resort: packets would reach the host again before
 * its current container list arrives, and the addresses may have changed hands. False for a host that has never replied
 * to a probe, because it may have been reachable all along.
 */
export function isOutdated(liveness: Liveness, { path, listVersion }: HostEvidence): boolean {
  if (liveness !== 'lost') return false;
  return path === 'up' || (path === 'down' && listVersion === null);
}

function livenessOf({ path, agent }: HostEvidence): Liveness {
  if (path === 'down') return 'lost';
  if (path === 'up') return agent === 'gone' ? 'agent-gone' : 'up';
  if (agent === 'confirmed') return 'unverified';
  // A host that was lost before this agent started never had a path that could go down.
  return path === 'probing' ? 'unknown' : 'lost';
}

interface Absence {
  /** The version of the host's list that may be from before the absence. */
  listVersion: string | null;
  readonly hadAgent: boolean;
  /** Since when the host is back; infinite while it is away. */
  backAtMs: number;
  /** When the host counts as back even without a new list; infinite while it is away. */
  endsAtMs: number;
}

const AWAY = { backAtMs: Number.POSITIVE_INFINITY, endsAtMs: Number.POSITIVE_INFINITY } as const;

function returnMs({ agent }: HostEvidence, { hadAgent }: Absence): number {
  if (agent === 'confirmed') return RETURN_MS.agentRuns;
  return hadAgent ? RETURN_MS.agentRan : RETURN_MS.noAgent;
}

export class LivenessTracker {
  readonly #absences = new Map<NodeId, Absence>();

  /** When the result of `update` changes without new evidence; infinite if it does not. */
  get nextChangeMs(): number {
    return Math.min(...[...this.#absences.values()].map(({ endsAtMs }) => endsAtMs));
  }

  /**
   * Whether a host has returned with the same container list as before its absence. Either the list has not changed, or
   * the session that carries it is stuck.
   */
  hasUnverifiedList(host: NodeId): boolean {
    const absence = this.#absences.get(host);
    return absence !== undefined && absence.listVersion !== null && Number.isFinite(absence.backAtMs);
  }

  /**
   * Accepts the list of a host that has responded to a query. A newer list would have arrived before the
   * response.
   */
  trustList(host: NodeId): void {
    const absence = this.#absences.get(host);
    if (absence !== undefined && this.hasUnverifiedList(host)) absence.listVersion = null;
  }

  /** The liveness of the hosts that are not up. */
  update(hosts: ReadonlyMap<NodeId, HostEvidence>, nowMs: number): ReadonlyMap<NodeId, Liveness> {
    for (const host of this.#absences.keys()) if (!hosts.has(host)) this.#absences.delete(host);
    const result = new Map<NodeId, Liveness>();
    for (const [host, evidence] of hosts) {
      const liveness = this.#track(host, evidence, nowMs);
      if (liveness !== 'up') result.set(host, liveness);
    }
    return result;
  }

  #track(host: NodeId, evidence: HostEvidence, nowMs: number): Liveness {
    const { listVersion, agent } = evidence;
    const liveness = livenessOf(evidence);
    const absence = this.#absences.get(host);
    if (absence === undefined) {
      if (liveness === 'lost')
        this.#absences.set(host, { listVersion, hadAgent: agent === 'confirmed', ...AWAY });
      return liveness;
    }
    // Once the host's list has stopped arriving, any list that arrives later is current, even with the same version.
    if (listVersion === null) absence.listVersion = null;
    if (liveness === 'lost') {
      Object.assign(absence, AWAY);
      return 'lost';
    }
    absence.backAtMs = Math.min(absence.backAtMs, nowMs);
    absence.endsAtMs = absence.backAtMs + returnMs(evidence, absence);
    if (listVersion === absence.listVersion && nowMs < absence.endsAtMs) return 'lost';
    this.#absences.delete(host);
    return liveness;
  }
}
