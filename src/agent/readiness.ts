/**
 * Decides when Docker may start. Its unit is ordered after ours, and systemd and `--detach` wait until the agent is ready.
 * A Docker that starts without an agent gets its subnet as src/runtime/startup/drop-in.ts describes.
 */

import { DISPLACED } from '../cluster/state/leases/lease-commands.ts';
import { EXIT, TsflannelError, type UserError, userError } from '../lib/errors.ts';

export class Readiness {
  /** Resolves when the agent is ready, and rejects if the agent stops before. */
  readonly reached: Promise<void>;
  #resolve: () => void = () => undefined;
  #reject: (error: Error) => void = () => undefined;

  constructor() {
    this.reached = new Promise((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
    });
    this.reached.catch(() => undefined); // a rejection before the caller waits would end the process
  }

  /**
   * Returns true, and resolves `reached`, once the data plane has put firewall rules, subnet.env and routes in place. A host
   * whose subnet was given to another host never gets there and counts as ready too: otherwise systemd would end the agent
   * that tells the user what to do.
   */
  check(dataPlane: { readonly ready: boolean }, leaseError: UserError | null): boolean {
    const isReady = dataPlane.ready || leaseError?.code === DISPLACED;
    if (isReady) this.#resolve();
    return isReady;
  }

  /**
   * Resolves `reached` although the data plane is not set up, for a host that waits for a VPN: that may start only after
   * Docker, or in a container. Docker then starts as it does without an agent.
   */
  stopWaiting(): void {
    this.#resolve();
  }

  /** Rejects `reached`, unless the agent was ready. */
  stop(error: Error = new TsflannelError(stoppedEarly())): void {
    this.#reject(error);
  }
}

function stoppedEarly(): UserError {
  return userError(
    'stopped-early',
    EXIT.failed,
    'The agent was stopped before it was ready.',
    'Start it again with "tsflannel agent".',
  );
}
