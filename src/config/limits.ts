/** The bounds of everything that configuration and leases take from users, files and peers, each with its reason. */

/** The largest network configuration. A usual one has a few hundred bytes. */
export const CONFIG_BYTES_MAX: number = 64 << 10;
/**
 * The largest etcd dump of flannel's network: for each host a key and a value of some 300 bytes, half as much again in
 * base64.
 */
export const FLANNEL_DUMP_BYTES_MAX: number = 4 << 20;
/** Most hosts of a flannel network that is taken over. They are all in the first command of the log. */
export const FLANNEL_HOSTS_MAX = 2_048;
/** The largest subnet.env. The file has six short lines. */
export const SUBNET_FILE_BYTES_MAX: number = 64 << 10;
/** The largest agent.json. The file has up to some twenty options. */
export const AGENT_OPTIONS_BYTES_MAX: number = 64 << 10;
/** How often `--iface` and `--iface-regex` may be given. */
export const REPEATED_OPTIONS_MAX = 32;

/**
 * The bounds of the VNI. The VNI 0 stands for a device that accepts any VNI. With more than seven digits the device
 * name, `flannel.<VNI>`, would exceed the kernel's 15 characters.
 */
export const VNI_MIN = 1;
export const VNI_MAX = 9_999_999;
/** The greatest VNI with IPv6, whose device is called `flannel-v6.<VNI>`. */
export const VNI_IPV6_MAX = 9_999;
export const PORT_MAX = 65_535;
/** The port of the agents, UDP and TCP, unless `--port` or an address names another one. */
export const DEFAULT_PORT = 6473;
/** The bounds of an MTU. Every IPv4 host accepts 576 bytes (RFC 791); the kernel's devices end at 65535. */
export const MTU_MIN = 576;
export const MTU_MAX = 65_535;
/** The lowest outer MTU with IPv6: the tunnel takes 70 bytes, and the kernel runs no IPv6 below 1280 (RFC 8200). */
export const TUNNEL_MTU_IPV6_MIN: number = 1_280 + 70;
/** The kernel's default UDP port for vxlan. */
export const VXLAN_PORT = 8472;

/** The longest `--iptables-resync`: a day. */
export const RESYNC_SECONDS_MAX = 86_400;
/**
 * The bounds of `--subnet-lease-renew-margin`, as in flannel: from one minute to one minute less than a lease lasts.
 */
export const RENEW_MARGIN_MINUTES_MIN = 1;
export const RENEW_MARGIN_MINUTES_MAX = 1_439;

/** The largest command of the log as JSON. Raft limits an entry to 1 MiB. */
export const COMMAND_BYTES_MAX: number = 1 << 20;
/** The largest snapshot of the state machine, which travels in one frame of 16 MiB. */
export const STATE_BYTES_MAX: number = 16 << 20;
/**
 * Most hosts of one cluster. That fills a /12 network with /24 subnets, and is as many as a full replica on each host is
 * meant for.
 */
export const MEMBERS_MAX = 4_096;
/** Most leases. They can outnumber members while hosts move to other subnets and keep the old ones for a while. */
export const LEASES_MAX: number = 2 * MEMBERS_MAX;
export const RESERVATIONS_MAX = 4_096;
/** Most released subnets that are remembered. Beyond that the one released first counts as never used. */
export const RELEASED_MAX = 4_096;
export const TOKENS_MAX = 256;
/** Most earlier configurations that `config rollback` can restore. Each has some 400 bytes. */
export const CONFIG_HISTORY_MAX = 32;
/** Most remembered holders of one subnet. */
export const TENURES_PER_SUBNET_MAX = 8;
/**
 * Most remembered holders of all subnets together, which is more than can be held at once in two families. Each has some
 * 150 bytes.
 */
export const TENURES_MAX: number = 3 * LEASES_MAX;
/** The longest lifetime of a token: ten years. */
export const TOKEN_TTL_MS_MAX: number = 10 * 366 * 24 * 3_600_000;
export const TOKEN_USES_MAX = 1_000_000;
/** Most addresses in `init --peers`. */
export const PEERS_MAX = 64;
/** Most CA certificates: the present one and its predecessors. All are sent in every handshake, some 350 bytes each. */
export const CA_CERTIFICATES_MAX = 8;
/** Most earlier subnets that a host may ask for: those in its data directory, in subnet.env and on docker0. */
export const PREVIOUS_SUBNETS_MAX = 8;
/** Most answers that are remembered for requests that are repeated. */
export const ANSWERS_MAX = 1_024;
/** Most containers of one host that others know by name. The kernel's bridges take 1024 ports. */
export const CONTAINER_NAMES_MAX = 1_024;
/** Most named containers of all hosts, and most bytes of their names as JSON: half of the largest snapshot. */
export const NAMED_CONTAINERS_MAX = 65_536;
export const NAMES_BYTES_MAX: number = 8 << 20;
/** Most names of one container: its own, that of its service, and network aliases. */
export const NAMES_PER_CONTAINER_MAX = 16;
/** Host names: letters, digits, dots, dashes and underscores, beginning with a letter or digit. */
export const NAME_PATTERN: RegExp = /^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$/;
