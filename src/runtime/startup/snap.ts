/** Ubuntu's Docker snap. It listens at Docker's usual socket, but has a unit and a daemon.json of its own. */

import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { DOCKER_TERMS, type RuntimeTerms } from '../../api/problems/runtime-terms.ts';

export const SNAP_UNIT = 'snap.docker.dockerd.service';
export const SNAP_PID_FILE = '/run/snap.docker/docker.pid';
/** The paths at which dockerd is installed outside the snap. */
export const DOCKERD_PROGRAMS: readonly string[] = [
  '/usr/bin/dockerd',
  '/usr/sbin/dockerd',
  '/usr/local/bin/dockerd',
];
const SNAP_DAEMON_JSON = '/var/snap/docker/current/config/daemon.json';

/** Whether the snap is running, or is the only Docker that is installed. `root` replaces the file system's root in tests. */
export function usesSnap(root = '/'): boolean {
  const exists = (path: string): boolean => existsSync(join(root, path));
  return (
    exists(SNAP_PID_FILE) || (exists(`/etc/systemd/system/${SNAP_UNIT}`) && !DOCKERD_PROGRAMS.some(exists))
  );
}

/** The daemon.json that this host's Docker reads. */
export function daemonJsonPath(root = '/'): string {
  return join(root, usesSnap(root) ? SNAP_DAEMON_JSON : DOCKER_TERMS.configFile);
}

export const SNAP_TERMS: RuntimeTerms = {
  ...DOCKER_TERMS,
  unit: SNAP_UNIT,
  logUnit: SNAP_UNIT,
  enable: 'snap start --enable docker',
  restart: 'snap restart docker',
  configFile: SNAP_DAEMON_JSON,
  bridgeOptions: `the output of "tsflannel docker-opts --format json" in ${SNAP_DAEMON_JSON}`,
};
