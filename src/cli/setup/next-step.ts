/** The last paragraph of `init` and `join` without `--docker`: the ways to put this host's containers into its subnet. Pure. */
import type { Runtime } from '../../runtime/runtime.ts';
import { DOCKER_SNAP } from '../../runtime/runtimes.ts';

const CREATE_NETWORK = 'tsflannel docker-opts --apply';
const INSTALL_DROP_IN = 'tsflannel docker-opts --format dropin --apply';

const WITHOUT_RUNTIME = `This host has neither Docker nor Podman. For Kubernetes or another CNI runtime, run:

  tsflannel docker-opts --format cni --apply

If you install Docker later, see "tsflannel docker-opts --help".`;

/** The last paragraph after a takeover from flannel, when the runtime is in the host's subnet already. */
export const AFTER_TAKEOVER = `Containers that flannel connected keep running with their addresses.
Before the next boot, make sure that Docker no longer depends on flanneld or its files:
see steps 3 and 6 of docs/guides/migrating.md.

If this host had no flannel, see "tsflannel docker-opts --help".`;

/**
 * How the runtime already uses this host's subnet. `docker0-until-restart`: docker0 has the subnet, but nothing
 * passes --bip and --mtu to Docker at its next start.
 */
export type Connection = 'network' | 'docker0' | 'docker0-until-restart';

/** The last paragraph if the runtime has the subnet already, as on a host that was a member before, or has run flannel. */
export function connectedText(runtime: Runtime, connection: Connection): string {
  if (connection === 'network')
    return `The ${runtime.name} network tsflannel already has this host's subnet.`;
  const fits = "docker0 already has this host's subnet, so Docker needs no restart.";
  if (connection === 'docker0') return fits;
  return `${fits} To pass it the --bip and --mtu at its next start, run:\n\n  ${INSTALL_DROP_IN}\n  systemctl daemon-reload`;
}

/**
 * The instructions for connecting the runtime to this host's subnet. `runtime` is null if none is installed.
 * `hasSystemd` says whether systemd starts it by its usual unit.
 */
export function nextStepText(runtime: Runtime | null, hasSystemd: boolean): string {
  if (runtime === null) return WITHOUT_RUNTIME;
  if (runtime.name !== 'Docker')
    return `Next, create the ${runtime.name} network on this host:\n\n  ${CREATE_NETWORK}`;
  return [
    "Next, connect Docker in one of two ways. Only one of them can have this host's subnet.",
    ...docker0Steps(runtime, hasSystemd),
    'Or create the Docker network tsflannel, which needs no restart:',
    `  ${CREATE_NETWORK}`,
  ].join('\n\n');
}

function docker0Steps(docker: Runtime, hasSystemd: boolean): readonly string[] {
  const asWithFlannel = 'As with flannel, give docker0 the --bip and --mtu from subnet.env';
  if (docker === DOCKER_SNAP)
    return [
      `${asWithFlannel}. Add this output to ${docker.configFile}, and run "${docker.restart}":`,
      '  tsflannel docker-opts --format json',
    ];
  if (hasSystemd)
    return [`${asWithFlannel}:`, `  ${INSTALL_DROP_IN} &&\n  systemctl daemon-reload && ${docker.restart}`];
  return [
    `${asWithFlannel}. Stop Docker, and start it with:`,
    '  opts=$(tsflannel docker-opts) && dockerd $opts',
  ];
}
