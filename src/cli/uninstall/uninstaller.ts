/**
 * The steps of `uninstall` that act on fixed paths of the real host: removing the service and the program. Only src/main.ts
 * injects them, so that no test in the same process can remove anything of its machine.
 */
import type { TeardownResult } from '../../agent/control/local-api.ts';
import type { System } from '../../linux/system.ts';
import type { ServiceManager } from '../service/service-manager.ts';
import type { Installation } from './installation.ts';
import type { Obstacle } from './plan.ts';

export interface Uninstaller {
  readonly installation: Installation;
  readonly isRoot: boolean;
  readonly system: Pick<System, 'isKernelLocked' | 'openKernel'>;
  /** What would keep the next two methods from succeeding, or would undo their work. */
  findObstacles(): Promise<readonly Obstacle[]>;
  /** Removes the service, but leaves a package's unit to the package. The agent must have stopped. */
  removeService(services: ServiceManager): Promise<TeardownResult>;
  /** Removes the program if the installer has put it there, and returns its directory. */
  removeProgram(): Promise<readonly string[]>;
}
