/** What `uninstall` has found on a host, and the texts of its plan and of its obstacles. Pure. */
import { EXIT, shortList, TsflannelError } from '../../lib/errors.ts';
import type { EngineNetwork } from '../../runtime/engine/engine.ts';
import type { Runtime } from '../../runtime/runtime.ts';
import { count } from '../text/format.ts';
import type { Installation } from './installation.ts';

/** A condition that blocks the uninstall, and how to fix it. */
export interface Obstacle {
  readonly text: string;
  readonly fix: string;
}

/** How the host gets out of its cluster: the last member deletes it, and other members leave. */
export type Departure = 'leave' | 'delete' | 'none';

export interface DockerPlan {
  readonly runtime: Runtime;
  /** The networks that tsflannel has created. */
  readonly networks: readonly EngineNetwork[];
  /** A note for each network or image that is kept, with instructions for removing or moving it. */
  readonly stays: readonly string[];
}

export interface Plan {
  readonly departure: Departure;
  readonly dataDir: string;
  readonly docker: DockerPlan;
  readonly installation: Installation;
}

const DEPARTURES: Readonly<Record<Departure, readonly string[]>> = {
  leave: ["leave the cluster, and release this host's subnet"],
  delete: ['delete the cluster, because this host is its last member'],
  none: [],
};

export function planText({ departure, dataDir, docker, installation }: Plan): string {
  const names = docker.networks.map(({ name }) => name).sort();
  const networks = `${docker.runtime.name} ${names.length === 1 ? 'network' : 'networks'} ${shortList(names)}`;
  const steps = [
    ...DEPARTURES[departure],
    ...(names.length > 0 ? [`remove the ${networks}`] : []),
    "remove tsflannel's routes, devices and firewall rules, also from saved rulesets",
    `delete this host's keys and data in ${dataDir}`,
    installation.kind === 'debian' ? 'disable the service' : 'remove the service',
    ...(installation.kind === 'archive' ? [`remove the program from ${installation.prefix}`] : []),
  ];
  return [
    'Uninstalling tsflannel will:',
    ...steps.map((step) => `  - ${step}`),
    `Containers and volumes stay, and ${docker.runtime.name} is not restarted.`,
    // List the kept networks in advance: once the data is deleted, a second `uninstall` cannot tell them from the
    // user's other networks.
    ...docker.stays,
  ].join('\n');
}

/** Throws one TsflannelError (exit 7) for all obstacles, so that the user can remove them together. */
export function rejectObstacles(obstacles: readonly Obstacle[]): void {
  if (obstacles.length === 0) return;
  throw TsflannelError.of(
    'cannot-uninstall',
    EXIT.conflict,
    [
      `Cannot uninstall because of ${count(obstacles.length, 'obstacle')}. Nothing was changed.`,
      ...obstacles.map(({ text, fix }) => `  - ${text}\n    ${fix}`),
    ].join('\n'),
    'Then run "tsflannel uninstall" again.',
  );
}
