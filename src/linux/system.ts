/**
 * The calls by which an agent reads or changes its host. An agent is given one `System`, and passes each part what it needs of
 * it, so a whole cluster can run in one process over simulated hosts.
 *
 * An agent's own files, and its contact with other agents, Docker and systemd, need no simulation. The shortcut,
 * WireGuard's endpoint probes, `doctor` and the command line use the real host directly.
 */
import { networkInterfaces } from 'node:os';
import type { Ip } from '../lib/net/ip.ts';
import { type Exec, exec } from './firewall/exec.ts';
import { NftSession } from './firewall/nft/nft-session.ts';
import { HOST_RULES, type RulesReader } from './firewall/read/rules-reader.ts';
import { type RuleChanges, RulesetWatch } from './firewall/ruleset-watch.ts';
import { advertiseAddress } from './icmp/neighbour-advertisement.ts';
import { pingOnce } from './icmp/ping.ts';
import { openProbeSocket, openUdpSender } from './icmp/probe-socket.ts';
import { ConntrackEditor } from './netlink/conntrack/conntrack-editor.ts';
import { ConntrackMirror } from './netlink/conntrack/conntrack-mirror.ts';
import {
  deleteConntrackEntries,
  findConntrackEntry,
  scanConntrack,
  UnrepliedEnds,
} from './netlink/conntrack/conntrack-table.ts';
import { readAttachedAddresses } from './netlink/devices/attached-addresses.ts';
import { enableHairpin, findBridgePorts } from './netlink/devices/bridge-ports.ts';
import { Ethtool } from './netlink/devices/ethtool.ts';
import { isKernelLocked, lockKernel } from './netlink/firewall/kernel-lock.ts';
import { NftablesCounters, readExpiringElements } from './netlink/firewall/nftables.ts';
import { PacketLog } from './netlink/firewall/packet-log.ts';
import { ForwardingLookup } from './netlink/routing/forwarding-lookup.ts';
import { readIpsecPolicies } from './netlink/routing/ipsec-policies.ts';
import { NetlinkKernel } from './netlink/routing/kernel.ts';
import { refreshArp } from './netlink/routing/neighbour-refresh.ts';
import { probeAsContainer } from './probes/container-probe.ts';
import { probePort } from './probes/tcp-probe.ts';
import { hasNetworkAdmin } from './proc/capabilities.ts';
import { openConnections } from './proc/connection-peers.ts';
import { readConntrackUsage } from './proc/conntrack-usage.ts';
import { outdatedMounts } from './proc/container-files.ts';
import { readNetworkStack } from './proc/container-routes.ts';
import { boundSockets } from './proc/container-sockets.ts';
import { isUdpPortInUse, listeningPorts } from './proc/host-sockets.ts';
import { procSysctls, type Sysctls } from './proc/sysctl.ts';
import { readTcpSockets } from './proc/tcp-sockets.ts';
import { broadcastArp } from './sockets/arp.ts';
import { listenAddress } from './sockets/listen-address.ts';
import { StampFilter } from './stamp-filter.ts';
import { canLoadPrograms, hasTcx } from './syscalls/ebpf.ts';
import { Socket } from './syscalls/socket.ts';
import { isShuttingDown } from './systemd/system-state.ts';
import { removeAllFilters } from './tc-filters.ts';

/** The public members of a class, so that a simulation can stand in for it. */
type Public<T> = Pick<T, keyof T>;

export type HostKernel = Public<NetlinkKernel>;

export interface System {
  readonly environment: Readonly<Record<string, string | undefined>>;
  /** The folder that has /etc, /proc and the other files of the host. */
  readonly root: string;
  readonly sysctls: Sysctls;
  readonly hasNetworkAdmin: typeof hasNetworkAdmin;
  readonly isShuttingDown: typeof isShuttingDown;
  readonly lockKernel: typeof lockKernel;
  readonly isKernelLocked: typeof isKernelLocked;

  // Interfaces and routes
  readonly openKernel: () => HostKernel;
  readonly openForwardingLookup: () => Public<ForwardingLookup>;
  readonly openEthtool: () => Public<Ethtool>;
  readonly readIpsecPolicies: typeof readIpsecPolicies;
  readonly networkInterfaces: typeof networkInterfaces;
  readonly findBridgePorts: typeof findBridgePorts;
  readonly readAttachedAddresses: typeof readAttachedAddresses;
  readonly enableHairpin: typeof enableHairpin;
  readonly removeAllFilters: typeof removeAllFilters;
  readonly openStampFilter: () => Public<StampFilter>;
  /** Whether this process can attach eBPF programs by tcx, as it can on Linux 6.6 or later. */
  readonly hasTcx: () => boolean;

  // The firewall
  readonly exec: Exec;
  /** Reads all rules again for each call. A running agent follows them with its firewall's reader instead. */
  readonly firewallRules: RulesReader;
  readonly openNftSession: (onFailure: (reason: string) => void) => Public<NftSession>;
  readonly openRulesetWatch: () => RuleChanges;
  readonly openCounters: () => Public<NftablesCounters>;
  readonly readExpiringElements: typeof readExpiringElements;

  // Connection tracking
  readonly scanConntrack: typeof scanConntrack;
  readonly findConntrackEntry: typeof findConntrackEntry;
  readonly deleteConntrackEntries: typeof deleteConntrackEntries;
  readonly openConntrackEditor: () => Public<ConntrackEditor>;
  readonly mirrorConntrack: () => Public<ConntrackMirror>;
  readonly watchUnrepliedEnds: () => Public<UnrepliedEnds>;
  readonly readConntrackUsage: typeof readConntrackUsage;

  // The sockets, routes and mounts of programs and containers
  readonly listeningPorts: typeof listeningPorts;
  readonly isUdpPortInUse: typeof isUdpPortInUse;
  readonly openConnections: typeof openConnections;
  readonly boundSockets: typeof boundSockets;
  readonly readTcpSockets: typeof readTcpSockets;
  readonly readNetworkStack: typeof readNetworkStack;
  readonly outdatedMounts: typeof outdatedMounts;

  // Packets
  /** The address on which an agent listens, given the one that it announces. */
  readonly listenAddress: (own: Ip) => Promise<Ip>;
  readonly pingOnce: typeof pingOnce;
  readonly probePort: typeof probePort;
  readonly probeAsContainer: typeof probeAsContainer;
  readonly broadcastArp: typeof broadcastArp;
  readonly refreshArp: typeof refreshArp;
  readonly advertiseAddress: typeof advertiseAddress;
  readonly openProbeSocket: typeof openProbeSocket;
  readonly openUdpSender: typeof openUdpSender;
  readonly openSocket: typeof Socket.open;
  readonly openPacketLog: (...words: ConstructorParameters<typeof PacketLog>) => Public<PacketLog>;
}

const LOOPBACK_INDEX = 1;

/** Is found out only once, because the test loads a program, which the kernel writes to its audit log. */
let canUseTcx: boolean | undefined;

/** The host of this process. */
export const LINUX: System = {
  environment: process.env,
  root: '/',
  sysctls: procSysctls,
  hasNetworkAdmin,
  isShuttingDown,
  lockKernel,
  isKernelLocked,

  openKernel: () => NetlinkKernel.open(),
  openForwardingLookup: () => ForwardingLookup.open(),
  openEthtool: () => Ethtool.open(),
  readIpsecPolicies,
  networkInterfaces,
  findBridgePorts,
  readAttachedAddresses,
  enableHairpin,
  removeAllFilters,
  openStampFilter: () => new StampFilter(),
  hasTcx: () => {
    canUseTcx ??= hasTcx(LOOPBACK_INDEX) && canLoadPrograms();
    return canUseTcx;
  },

  exec,
  firewallRules: HOST_RULES,
  openNftSession: (onFailure) => new NftSession(exec, ['nft'], onFailure),
  openRulesetWatch: () => RulesetWatch.open(),
  openCounters: () => NftablesCounters.open(),
  readExpiringElements,

  scanConntrack,
  findConntrackEntry,
  deleteConntrackEntries,
  openConntrackEditor: () => new ConntrackEditor(),
  mirrorConntrack: () => new ConntrackMirror(procSysctls),
  watchUnrepliedEnds: () => new UnrepliedEnds(),
  readConntrackUsage,

  listeningPorts,
  isUdpPortInUse,
  openConnections,
  boundSockets,
  readTcpSockets,
  readNetworkStack,
  outdatedMounts,

  listenAddress,
  pingOnce,
  probePort,
  probeAsContainer,
  broadcastArp,
  refreshArp,
  advertiseAddress,
  openProbeSocket,
  openUdpSender,
  openSocket: (family, protocol, type) => Socket.open(family, protocol, type),
  openPacketLog: (group, onPacket, storedAs) => new PacketLog(group, onPacket, storedAs),
};
