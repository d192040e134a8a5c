/**
 * The platform-specific names and commands that advice in problems and errors uses, for a container runtime or for
 * Kubernetes.
 */

/** The names, commands and files by which a message refers to the container runtime of a host. */
export interface RuntimeTerms {
  readonly name: 'Docker' | 'Podman';
  /** The runtime's command-line program. */
  readonly cli: 'docker' | 'podman';
  /** The systemd unit that serves the runtime's API. `logUnit` is the unit that has the runtime's log. */
  readonly unit: string;
  readonly logUnit: string;
  /** The command that starts the runtime's API now and at every boot. */
  readonly enable: string;
  readonly configFile: string;
  /**
   * The command that restarts the runtime. `bridgeOptions` says where the options for docker0 come from. Both are for
   * problems that only Docker has.
   */
  readonly restart: string;
  readonly bridgeOptions: string;
}

export const DOCKER_TERMS: RuntimeTerms = {
  name: 'Docker',
  cli: 'docker',
  unit: 'docker',
  logUnit: 'docker',
  enable: 'systemctl enable --now docker',
  restart: 'systemctl restart docker',
  configFile: '/etc/docker/daemon.json',
  bridgeOptions: 'the options of "tsflannel docker-opts"',
};

/**
 * The terms for Kubernetes. With `--kube-subnet-mgr` the agent is a pod: its settings are in a ConfigMap, and it has no
 * systemd, no Raft cluster and no access to the node's /etc. These terms have no commands, so advice that uses a
 * runtime's command does not compile without a variant for Kubernetes.
 */
interface KubernetesTerms {
  readonly name: 'Kubernetes';
}

export const KUBERNETES_TERMS: KubernetesTerms = { name: 'Kubernetes' };

export type PlatformTerms = RuntimeTerms | KubernetesTerms;

export function isKubernetes(terms: PlatformTerms): terms is KubernetesTerms {
  return terms.name === 'Kubernetes';
}

/** Advice that several messages give on Kubernetes. */
export const IN_NET_CONF = 'in net-conf.json, and restart the DaemonSet';
export const LIST_NODES = 'List the Nodes and their subnets with "tsflannel status".';
export const MOVE_RANGE =
  "Move that range out of the pod network; Kubernetes cannot change a Node's podCIDR.";

/** The start of the advice for a runtime that cannot be queried. */
export function checkApi({ name, enable }: RuntimeTerms): string {
  return name === 'Docker'
    ? 'Check that "docker info" works'
    : `Enable its API with "${enable}" and check that "podman --remote info" works`;
}

/** The sentences that follow advice to restart Docker with new options for docker0; empty without live-restore. */
export function liveRestoreNote(hasLiveRestore: boolean): string {
  return hasLiveRestore
    ? ' Docker has live-restore on, and ignores new options for docker0 while any container runs. To apply them, stop all containers, restart Docker, and start the containers again.'
    : '';
}
