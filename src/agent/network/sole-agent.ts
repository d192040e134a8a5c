/**
 * Ensures that only one agent programs a host's kernel. Two agents would delete each other's routes and rules, even
 * with different data directories and networks.
 */
import type { NetworkConfig } from '../../config/network-config.ts';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import { type KernelLock, LOCK_GROUP } from '../../linux/netlink/firewall/kernel-lock.ts';
import type { System } from '../../linux/system.ts';

export class SoleAgent {
  readonly #system: Pick<System, 'lockKernel' | 'isKernelLocked'>;
  #lock: Exclude<KernelLock, 'held'> | null = null;
  #hasSeenAnother = false;

  constructor(system: Pick<System, 'lockKernel' | 'isKernelLocked'>) {
    this.#system = system;
  }

  /** Takes the lock until `close`, unless the network needs no routes and rules. Throws TsflannelError (exit 7). */
  require({ Backend: backend }: Pick<NetworkConfig, 'Backend'>): void {
    if (backend.Type === 'alloc' || this.#lock !== null) return;
    const lock = this.#system.lockKernel();
    if (lock === 'held') throw secondAgent();
    this.#lock = lock;
  }

  /**
   * Whether this agent must leave the kernel alone: it has the backend `alloc`, and runs beside another agent, whose
   * routes and rules it would take for its own leftovers. Once true it stays true, because those routes and rules
   * remain while the other agent restarts.
   */
  get isPassive(): boolean {
    if (this.#lock !== null) return false;
    this.#hasSeenAnother ||= this.#system.isKernelLocked();
    return this.#hasSeenAnother;
  }

  close(): void {
    if (this.#lock !== 'unsupported') this.#lock?.close();
    this.#lock = null;
  }
}

function secondAgent(): TsflannelError {
  return TsflannelError.of(
    'second-agent',
    EXIT.conflict,
    "Another tsflannel agent runs on this host, and the two would delete each other's routes and firewall rules.",
    'A host runs one agent. For a second network, run "tsflannel network create NAME". To replace that agent, stop it first. ' +
      `If none runs, another program reads the nflog group ${LOCK_GROUP}, which is the agents' lock.`,
  );
}
