/**
 * Decides when Docker may start. Docker's unit is ordered after the agent's, and systemd and `--detach` wait until the
 * agent is ready. A Docker that starts without an agent gets its subnet as src/runtime/startup/drop-in.ts describes.
 */

import { DISPLACED } from '../cluster/state/leases/lease-commands.ts';
import { EXIT, TsflannelError, type UserError, userError } from '../lib/errors.ts';
import type { HostNetwork } from './network/host-network.ts';

/** How long Docker waits for a detected interface that no longer exists. */
const GONE_WAIT_MS = 3_000;
/** How long Docker waits for an interface that an option names, or for an address from DHCP or a VPN's login. */
const INTERFACE_WAIT_MS = 15_000;

export class Readiness {
  readonly #outcome = Promise.withResolvers<void>();
  /** Resolves when the agent is ready, and rejects if the agent stops before. */
  readonly reached: Promise<void> = this.#outcome.promise;

  constructor() {
    this.reached.catch(() => undefined); // a rejection before the caller waits would end the process
  }

  /**
   * Returns true, and resolves `reached`, once `isSetUp` says that firewall rules, subnet.env and routes are in place.
   * A host whose subnet was given to another host is never set up, but counts as ready too. Otherwise systemd would
   * stop the agent, which has to tell the user what to do.
   */
  check(isSetUp: boolean, leaseError: UserError | null): boolean {
    const isReady = isSetUp || leaseError?.code === DISPLACED;
    if (isReady) this.#outcome.resolve();
    return isReady;
  }

  /**
   * Resolves `reached` after a timeout if the host's interface is still missing, although the data plane is not set up.
   * The interface may belong to a VPN that starts only after Docker, or in a container. Docker then starts as it does
   * without an agent.
   */
  limitWaitForInterface(network: HostNetwork): void {
    let waitedMs = 0;
    const timer = setInterval(() => {
      waitedMs += GONE_WAIT_MS;
      const isOverdue = network.watcher.isGone || waitedMs >= INTERFACE_WAIT_MS;
      if (isOverdue && mayStartWithoutInterface(network)) this.#outcome.resolve();
    }, GONE_WAIT_MS);
    const stopTimer = (): void => clearInterval(timer);
    this.reached.then(stopTimer, stopTimer);
  }

  /** Rejects `reached`, unless the agent was ready. */
  stop(error: Error = new TsflannelError(stoppedEarly())): void {
    this.#outcome.reject(error);
  }
}

function mayStartWithoutInterface({ watcher, dataPlane: { snapshot }, system }: HostNetwork): boolean {
  if (watcher.selection !== null || snapshot === null) return false;
  const isService = system.environment['NOTIFY_SOCKET'] !== undefined;
  const { interfaceIp, publicIp, publicIpv6 } = snapshot.own?.attributes ?? {};
  const hasAddress = [interfaceIp, publicIp, publicIpv6].some((ip) => ip && watcher.addresses.has(ip));
  // If the host still has its address, an option is probably mistyped, and the user's command must not succeed.
  return isService || !hasAddress;
}

function stoppedEarly(): UserError {
  return userError(
    'stopped-early',
    EXIT.failed,
    'The agent was stopped before it was ready.',
    'Start it again with "systemctl enable --now tsflannel" ("tsflannel agent --detach" without systemd).',
  );
}
