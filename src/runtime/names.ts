/** The names of container runtimes, and of Docker's networks and bridges, its own and ours. */

export type RuntimeName = 'Docker' | 'Podman';

/** Docker's default bridge; no other network can have this name. */
export const DEFAULT_BRIDGE = 'bridge';
/** The Docker network that `docker-opts --apply` makes. */
export const NETWORK_NAME = 'tsflannel';
/** The bridge device of the network `tsflannel`. */
export const NETWORK_DEVICE = 'tsfl0';
/** The bridges that may have the lease of this host, or an earlier one. */
export const LEASE_BRIDGES: readonly string[] = ['docker0', NETWORK_DEVICE];
