/** Ubuntu's Docker snap. It listens at Docker's usual socket, but has a unit and a daemon.json of its own. */
import { existsSync } from 'node:fs';
import { join } from 'node:path';

export const SNAP_UNIT = 'snap.docker.dockerd.service';
export const SNAP_PID_FILE = '/run/snap.docker/docker.pid';
/** The places of a dockerd that is not the snap's. */
export const DOCKERD_PROGRAMS: readonly string[] = [
  '/usr/bin/dockerd',
  '/usr/sbin/dockerd',
  '/usr/local/bin/dockerd',
];
const DAEMON_JSON = '/etc/docker/daemon.json';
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
  return join(root, usesSnap(root) ? SNAP_DAEMON_JSON : DAEMON_JSON);
}

/** Puts advice about Docker into the snap's paths and commands. Pure and idempotent. */
export function rewordForSnap(text: string): string {
  return text
    .replaceAll(DAEMON_JSON, SNAP_DAEMON_JSON)
    .replaceAll('systemctl enable --now docker', 'snap start --enable docker')
    .replace(/systemctl (start|stop|restart) docker( docker\.socket)?\b/g, 'snap $1 docker')
    .replace(/(systemctl status|journalctl -u) docker\b/g, `$1 ${SNAP_UNIT}`)
    .replaceAll(
      'Docker with the options of "tsflannel docker-opts"',
      `Docker with the output of "tsflannel docker-opts --format json" in ${SNAP_DAEMON_JSON}`,
    )
    .replaceAll(' --format dropin --apply works without a running Docker.', '');
}
