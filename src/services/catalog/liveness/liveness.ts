/** The one rule for whether a host's containers are usable from here. Reads no clock, and does no I/O. */
import type { NodeId } from '../../../cluster/state/node-id.ts';

/**
 * - `up`: a path to the host works.
 * - `unverified`: no probe has had a reply, but its agent has responded. A firewall may drop the probes.
 * - `agent-gone`: a path works, but nobody would announce that its containers have changed addresses.
 * - `unknown`: this agent has just started, or the host has just joined.
 * - `lost`: nothing shows that the host runs, or it is back with a list that may be from before a reboot.
 */
export type Liveness = 'up' | 'unverified' | 'agent-gone' | 'unknown' | 'lost';

/**
 * `probing` lasts until the first reply, or until so many probes are lost that it becomes `never-replied`.
 */
export type PathEvidence = 'up' | 'down' | 'probing' | 'never-replied';

export interface HostEvidence {
  readonly path: PathEvidence;
  /** `confirmed`: it has responded to this agent. `gone`: it has been missing for longer than a restart. */
  readonly agent: 'confirmed' | 'unconfirmed' | 'gone';
  /** Identifies the version of its list while changes to that arrive here; otherwise null. */
  readonly listVersion: string | null;
}

/** How long a host that is back stays out, unless its list arrives. */
export const RETURN_MS = 2_000;

export function hasAgent(liveness: Liveness): boolean {
  return liveness === 'up' || liveness === 'unverified';
}

export function isRunning(liveness: Liveness): boolean {
  return liveness !== 'lost' && liveness !== 'unknown';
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
  /** When the host counts as back even without a new list; infinite while it is away. */
  endsAtMs: number;
}

export class LivenessTracker {
  readonly #absences = new Map<NodeId, Absence>();

  /** When the result of `update` changes without new evidence; infinite if it does not. */
  get nextChangeMs(): number {
    return Math.min(...[...this.#absences.values()].map(({ endsAtMs }) => endsAtMs));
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
    const { listVersion } = evidence;
    const liveness = livenessOf(evidence);
    const absence = this.#absences.get(host);
    if (absence === undefined) {
      if (liveness === 'lost') this.#absences.set(host, { listVersion, endsAtMs: Number.POSITIVE_INFINITY });
      return liveness;
    }
    // Whatever arrives after a break in the exchange is current.
    if (listVersion === null) absence.listVersion = null;
    if (liveness === 'lost') {
      absence.endsAtMs = Number.POSITIVE_INFINITY;
      return 'lost';
    }
    absence.endsAtMs = Math.min(absence.endsAtMs, nowMs + RETURN_MS);
    if (listVersion === absence.listVersion && nowMs < absence.endsAtMs) return 'lost';
    this.#absences.delete(host);
    return liveness;
  }
}
