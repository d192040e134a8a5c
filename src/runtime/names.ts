/** The names of container runtimes, and of the networks and bridges of Docker and tsflannel. */

export type RuntimeName = 'Docker' | 'Podman';

/** Docker's default bridge; no other network can have this name. */
export const DEFAULT_BRIDGE = 'bridge';
/** The device of Docker's default bridge. */
export const DEFAULT_DEVICE = 'docker0';
/** The Docker network that `docker-opts --apply` makes. */
export const NETWORK_NAME = 'tsflannel';
/** The bridge device of the network `tsflannel`. */
export const NETWORK_DEVICE = 'tsfl0';
/** The bridges on which Docker or Podman can have this host's subnet. */
export const DOCKER_BRIDGES: readonly string[] = [DEFAULT_DEVICE, NETWORK_DEVICE];
/** The bridge of `docker-opts --format cni`. flannel's CNI plugin uses the same name. */
export const CNI_BRIDGE = 'cni0';
/** The bridges whose subnet counts as in use even while they are down, because a runtime brings them up again. */
export const RUNTIME_BRIDGES: readonly string[] = [...DOCKER_BRIDGES, CNI_BRIDGE];
