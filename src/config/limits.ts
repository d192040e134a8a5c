/** The bounds of everything that configuration and leases take from users, files and peers, each with its reason. */

/** The largest network configuration. A usual one has a few hundred bytes. */
export const CONFIG_BYTES_MAX = 64 << 10;
/**
 * The largest etcd dump of flannel's network. Each host takes some 300 bytes for its key and value, or 450 in base64.
 */
export const FLANNEL_DUMP_BYTES_MAX = 4 << 20;
/** The maximum number of hosts that are taken over from flannel. They all have to fit into the `bootstrap` command. */
export const FLANNEL_HOSTS_MAX = 2_048;
/** The largest subnet.env. The file has six short lines. */
export const SUBNET_FILE_BYTES_MAX = 64 << 10;
/** The largest agent.json. The file has up to some twenty options. */
export const AGENT_OPTIONS_BYTES_MAX = 64 << 10;
/** How often `--iface` and `--iface-regex` may be given. */
export const REPEATED_OPTIONS_MAX = 32;
/** The maximum number of ranges in `AllowedSources`. Each is a rule in two chains of iptables on every host. */
export const ALLOWED_SOURCES_MAX = 64;

/**
 * The bounds of the VNI (vxlan network identifier). 0 is excluded, because it stands for a device that accepts any VNI.
 * With more than seven digits the device name, `flannel.<VNI>`, would exceed the kernel's 15 characters.
 */
export const VNI_MIN = 1;
export const VNI_MAX = 9_999_999;
/** The greatest VNI in a network with IPv6: the device name `flannel-v6.<VNI>` has room for only four digits. */
export const VNI_IPV6_MAX = 9_999;
export const PORT_MAX = 65_535;
/** The port of the agents, UDP and TCP, unless `--port` or an address names another one. */
export const DEFAULT_PORT = 6473;
/** The bounds of an MTU. Every IPv4 host accepts 576 bytes (RFC 791); the kernel's devices allow at most 65535. */
export const MTU_MIN = 576;
export const MTU_MAX = 65_535;
/**
 * The lowest MTU for IPv6. Every IPv6 link carries packets of this length (RFC 8200), and the kernel runs no
 * IPv6 below it.
 */
export const IPV6_MTU_MIN = 1_280;
/** The lowest outer MTU with IPv6, of which the tunnel takes 70 bytes. */
export const TUNNEL_MTU_IPV6_MIN: number = IPV6_MTU_MIN + 70;
/** The kernel's default UDP port for vxlan. */
export const VXLAN_PORT = 8472;
export const WIREGUARD_PORT = 51_820;

/** The longest `--iptables-resync`: a day. */
export const RESYNC_SECONDS_MAX = 86_400;
/**
 * The bounds of `--subnet-lease-renew-margin`, as in flannel: from one minute to one minute less than a lease lasts.
 */
export const RENEW_MARGIN_MINUTES_MIN = 1;
export const RENEW_MARGIN_MINUTES_MAX = 1_439;

/** The largest command of the log as JSON. Raft limits an entry to 1 MiB. */
export const COMMAND_BYTES_MAX = 1 << 20;
/** The largest snapshot of the state machine. It is held in memory whole while it is read. */
export const STATE_BYTES_MAX = 16 << 20;
/**
 * The maximum number of hosts in a cluster: a /12 network of /24 subnets. Every host keeps a full replica, a design
 * that is not meant for larger clusters.
 */
export const MEMBERS_MAX = 4_096;
/**
 * How many removed ephemeral hosts are remembered, so that they can rejoin with `join --if-needed`. The most recently
 * removed are kept.
 */
export const EXPIRED_MAX = 2 * MEMBERS_MAX;
/** The most Nodes with `--kube-subnet-mgr`. Kubernetes itself supports 5,000. */
export const KUBE_NODES_MAX = 20_000;
/** The most MACs that a host announces for its bonds. */
export const BOND_MACS_MAX = 16;
/** The maximum number of leases. A host that moves to another subnet holds two leases for a while. */
export const LEASES_MAX = 2 * MEMBERS_MAX;
export const RESERVATIONS_MAX = 4_096;
/** The maximum number of released subnets that are remembered. Beyond that the oldest counts as never used. */
export const RELEASED_MAX = 4_096;
export const TOKENS_MAX = 256;
/** The maximum number of earlier configurations that `config rollback` can restore. Each has some 400 bytes. */
export const CONFIG_HISTORY_MAX = 32;
/** The maximum number of history records (which host held the subnet when) for one subnet. */
export const LEASE_PERIODS_PER_SUBNET_MAX = 8;
/**
 * The maximum number of history records of all subnets together. It exceeds the number of IPv4 and IPv6 subnets that
 * can be leased at once. Each record has some 150 bytes.
 */
export const LEASE_PERIODS_MAX = 3 * LEASES_MAX;
/** The longest lifetime of a token: ten years. */
export const TOKEN_TTL_MS_MAX = 10 * 366 * 24 * 3_600_000;
export const TOKEN_USES_MAX = 1_000_000;
/** The longest downtime that is taken from the wall clock. A longer one is more likely a clock that is wrong. */
export const DOWNTIME_MS_MAX = 180 * 24 * 3_600_000;
/** The maximum number of addresses in `init --peers`. */
export const PEERS_MAX = 64;
/**
 * The maximum number of CA certificates: the current one and its predecessors. Every handshake carries all of them,
 * some 350 bytes each.
 */
export const CA_CERTIFICATES_MAX = 8;
/**
 * The maximum number of earlier subnets in a lease request. They come from the data directory, subnet.env and docker0.
 */
export const PREVIOUS_SUBNETS_MAX = 8;
/** The maximum number of results that are remembered, so that a repeated request gets the same result. */
export const ANSWERS_MAX = 1_024;
/** The maximum number of named containers on one host. A Linux bridge has at most 1024 ports. */
export const CONTAINER_NAMES_MAX = 1_024;
/**
 * The maximum number of named containers in a cluster, and the maximum size of their names as JSON, which is half of
 * STATE_BYTES_MAX.
 */
export const NAMED_CONTAINERS_MAX = 65_536;
export const NAMES_BYTES_MAX = 8 << 20;
/** The maximum number of names of one container: its own name, Compose service, network aliases, host name and id. */
export const NAMES_PER_CONTAINER_MAX = 128;
/** The maximum number of published ports that are shown for one container. */
export const PORTS_PER_CONTAINER_MAX = 32;
/** The maximum number of names that one host records as belonging to Compose projects. */
export const OWNED_NAMES_MAX = 2_048;
/** The maximum number of service addresses in a cluster. Each is a chain of nftables on every host. */
export const SERVICES_MAX = 2_048;
/** The maximum number of volumes and directories that a host reports for the warning about split data. */
export const DATA_MOUNTS_MAX = 1_024;
/** How long a service without a container keeps its address at least. Programs may have resolved its name only once. */
export const SERVICE_REUSE_MS = 24 * 3_600_000;
/** The maximum size of shared labels and ports as JSON: of one container, of one host, and of the cluster. */
export const CONTAINER_LABELS_BYTES_MAX = 32 << 10;
export const HOST_LABELS_BYTES_MAX = 512 << 10;
export const LABELS_BYTES_MAX = 3 << 20;
/** The maximum number of exposed ports that proxies see of a container. The lowest are kept. */
export const SHARED_PORTS_MAX = 2_048;
/**
 * The maximum number of a host's sidecars: containers that are shown to proxies with another container's
 * address.
 */
export const SIDECARS_MAX = 256;
/** The maximum number of entries of `--allow-from`, of `--allow-to`, and of a container's label. */
export const ALLOW_ENTRIES_MAX = 64;
/** The maximum size as JSON of the identities of containers on networks with a policy: per host, and in all. */
export const HOST_IDENTITIES_BYTES_MAX = 256 << 10;
export const IDENTITIES_BYTES_MAX = 2 << 20;
/** The maximum number of denied connections that a host remembers, and for how long. */
export const DENIALS_MAX = 1_024;
export const DENIAL_DAYS = 7;

/**
 * The maximum size of one host's names and labels as JSON when hosts exchange them directly, without the Raft
 * log.
 */
export const HOST_LIST_BYTES_MAX = 2 << 20;
/** The maximum number of prefixes that `--share-labels` can list. */
export const LABEL_PREFIXES_MAX = 16;
/** The maximum number of named networks. Each is a bridge on every host, and a route to every peer. */
export const NETWORKS_MAX = 128;
/** The maximum number of hosts that `--host-access` can list. */
export const HOST_ACCESS_HOSTS_MAX = 64;
/** The bounds of a named network's prefix length: from a /12 for 4,095 hosts to a /24 for 15 hosts of 14 containers each. */
export const NETWORK_LENGTH_MIN = 12;
export const NETWORK_LENGTH_MAX = 24;
/** Host names: letters, digits, dots, dashes and underscores, beginning with a letter or digit. */
export const NAME_PATTERN = /^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$/;
/**
 * A DNS name of up to 253 characters. Its last label begins with a letter, so that a mistyped address does not
 * pass as a name.
 */
export const DNS_NAME_PATTERN = /^(?=.{1,253}$)(?:\w[\w-]{0,62}\.)*[A-Za-z][\w-]{0,62}\.?$/;

/**
 * How long a learner and its leader count as connected after a heartbeat. Every release expects the next heartbeat
 * within this time.
 */
export const LEARNER_TIMEOUT_MS = 5_000;
