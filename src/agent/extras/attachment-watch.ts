/** Checks after each change of interfaces or containers that the cluster's containers are attached to their bridges. */

import type { Problem } from '../../api/status.ts';
import { PeriodicCheck } from '../../diagnose/periodic-check.ts';
import { settlesWithin } from '../../lib/async/deadline.ts';
import type { Log } from '../../lib/logging/log.ts';
import {
  type Attachment,
  attachmentKey,
  detachedProblems,
  suspectAttachments,
  withoutWorkingPort,
} from '../../runtime/containers/detached-containers.ts';
import { clusterNetworks } from '../../runtime/networks/broken-bridges.ts';
import { containerNetwork } from '../../runtime/networks/problems.ts';
import type { LocalParts } from './agent-parts.ts';

/** The pause after an event, in which the interface watcher reads the change. */
const SETTLE_MS = 250;
/**
 * How long a container's bridge port must be missing before that is reported. A runtime removes the veth before it
 * reports the disconnection.
 */
const GRACE_MS = { looseVeth: SETTLE_MS, removedVeth: 3_000 } as const;
const CHECK_MS = 30_000;
/** How long a recheck waits for the first list of containers. A hung runtime is reported as a separate problem. */
const FIRST_READ_MS = 5_000;

interface Suspect extends Attachment {
  readonly graceMs: number;
}

export class AttachmentWatch extends PeriodicCheck {
  readonly #agent: LocalParts;
  /** When the grace period of each suspect ends. */
  #dueAtMs: ReadonlyMap<string, number> = new Map();

  constructor(agent: LocalParts, log: Log) {
    super({ log, intervalMs: CHECK_MS });
    this.#agent = agent;
    this.untilClosed(
      agent.network.kernel.onEvent(({ kind }) => {
        if (kind === 'link' || kind === 'overflow') this.wake();
      }),
    );
    this.wake();
  }

  override wake(delayMs = SETTLE_MS): void {
    super.wake(delayMs);
  }

  override async recheck(): Promise<boolean> {
    await settlesWithin(this.#agent.extras.engine.firstRead, FIRST_READ_MS);
    await super.recheck();
    return this.#dueAtMs.size === 0 || this.problems.length > 0;
  }

  protected async find(): Promise<readonly Problem[]> {
    const suspects = await findSuspects(this.#agent);

    const nowMs = performance.now();
    const dueAtMs = (each: Suspect): number => this.#dueAtMs.get(attachmentKey(each)) ?? nowMs + each.graceMs;
    this.#dueAtMs = new Map(suspects.map((each) => [attachmentKey(each), dueAtMs(each)]));
    const detached = suspects.filter((each) => dueAtMs(each) <= nowMs);
    if (detached.length < suspects.length) this.wake();

    return detachedProblems(detached, this.#agent.extras.engine.containers);
  }
}

async function findSuspects({ network, extras: { engine } }: LocalParts): Promise<readonly Suspect[]> {
  const { dataPlane, system, watcher } = network;
  const ranges = containerNetwork(dataPlane.snapshot);
  if (ranges === null || engine.state === null) return [];

  const networks = clusterNetworks(engine.state.networks, ranges);
  const candidates = suspectAttachments(engine.containers, networks, watcher.interfaces.links);
  if (candidates.length === 0) return [];

  const ports = await system.findBridgePorts(
    '',
    candidates.map(({ pid }) => pid),
  );
  return withoutWorkingPort(candidates, ports, watcher.interfaces.links).flatMap<Suspect>((attachment) => {
    // The stack is null if the container has just ended, or if the agent does not see the host's processes.
    const stack = system.readNetworkStack(attachment);
    if (stack === null) return [];
    if (stack.addresses.includes(attachment.address)) return { ...attachment, graceMs: GRACE_MS.looseVeth };
    // Count a missing address only if the bridge lacks ports too: a sandboxed container's process may be in another
    // network namespace than its veth.
    return attachment.lacksPorts ? { ...attachment, graceMs: GRACE_MS.removedVeth } : [];
  });
}
