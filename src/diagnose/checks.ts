/**
 * All checks of `doctor`, in the order in which they are shown. A code never changes its meaning: a new check goes to
 * the end, and the code of one that is dropped is not used again. docs/doctor.md has the same list, which a test
 * compares.
 */
import {
  type Check,
  DEVICE_CODES,
  ENGINE_CODES,
  FORWARDING_CODES,
  HOST_FIREWALL,
  NETWORKD,
  POOL_CODES,
  REVERSE_PATH,
  type Skipped,
  unknown,
} from './check.ts';
import {
  judgeAgent,
  judgeCertificate,
  judgeClock,
  judgeTcp,
  judgeVersion,
  judgeVoters,
  onlyAgentKnows,
} from './checks/cluster.ts';
import { judgeDevices, judgeDirect, judgeMtu, judgeRoutes, judgeTunnels } from './checks/data-plane.ts';
import { judgeFirewall } from './checks/firewall.ts';
import { judgeDisk, judgeEngine, judgeLeftovers, judgeSubnet } from './checks/host.ts';
import type { HostRecord } from './host-record.ts';

/** Skips a check if the host's settings could not be read. They come from other programs' files, which needs no agent. */
function judgeHostSettings({ hostSettings: found }: HostRecord): readonly [] | Skipped {
  return unknown(found) ? { skipped: found.unknown } : [];
}

function judgeAddressPools({ engine: found, snapshot }: HostRecord): readonly [] | Skipped {
  if (snapshot === null || snapshot.own === null) return { skipped: 'this host has no subnet yet' };
  return !unknown(found) && found.value === null ? { skipped: 'no Docker engine runs on this host' } : [];
}

export const CHECKS: readonly Check[] = [
  {
    code: 'D01',
    title: 'routes',
    looksAt:
      'a route of ours to every other subnet, none that leads nowhere, none of others that is used instead',
    problems: [
      'route-missing',
      'foreign-route',
      'route-conflict',
      'contested',
      'kernel-refuses',
      'kernel-forbids',
      'kernel-unreachable',
    ],
    judge: judgeRoutes,
  },
  {
    code: 'D02',
    title: 'route removers',
    looksAt: 'whether systemd-networkd takes away routes and rules that it did not make',
    problems: [NETWORKD],
    judge: judgeHostSettings,
  },
  {
    code: 'D03',
    title: 'devices',
    looksAt: 'flannel.* as they were made; udev, NetworkManager or another flannel that changes them',
    problems: [...DEVICE_CODES, 'device-conflict'],
    judge: judgeDevices,
  },
  {
    code: 'D04',
    title: 'firewall',
    looksAt: "our rules in nftables and iptables, their place before Docker's, and drops of others",
    problems: [
      'docker-nftables-drops',
      'forwarding-blocked',
      'forward-policy-drops',
      'firewall-refused',
      'firewall-tool-missing',
      'firewall-tool-failed',
      'damaged-firewall-file',
      'no-nftables',
    ],
    judge: judgeFirewall,
  },
  {
    code: 'D05',
    title: 'direct paths',
    looksAt: 'whether hosts on this L2 take packets of containers (source/destination check, port security)',
    problems: [],
    judge: judgeDirect,
  },
  {
    code: 'D06',
    title: 'tunnels',
    looksAt: 'whether the tunnel to each host carries packets, and their checksums arrive',
    problems: ['checksum-offload-broken', 'checksum-offload-off', 'wireguard-unavailable'],
    judge: judgeTunnels,
  },
  {
    code: 'D07',
    title: 'MTU',
    looksAt:
      'the interface, our routes, subnet.env, the networks of Docker and what is plugged into its bridge',
    problems: [],
    judge: judgeMtu,
  },
  {
    code: 'D08',
    title: 'reverse path filter',
    looksAt: 'the rp_filter in force, which is the greater of the one for all and the one of the interface',
    problems: [REVERSE_PATH],
    judge: judgeHostSettings,
  },
  {
    code: 'D09',
    title: 'forwarding',
    looksAt: 'forwarding for the host and for our interfaces; router advertisements with IPv6',
    problems: [...FORWARDING_CODES, 'sysctl-refused'],
    judge: judgeHostSettings,
  },
  {
    code: 'D10',
    title: 'UDP between agents',
    looksAt: 'whether datagrams of the agents arrive',
    problems: ['udp-blocked'],
    judge: onlyAgentKnows,
  },
  {
    code: 'D11',
    title: 'TCP between agents',
    looksAt: 'whether the agents of other hosts answer, and what firewalld and ufw let in here',
    problems: [HOST_FIREWALL],
    judge: judgeTcp,
  },
  {
    code: 'D12',
    title: 'clock',
    looksAt: 'the clocks of other hosts beside this one',
    problems: [],
    judge: judgeClock,
  },
  {
    code: 'D13',
    title: 'disk',
    looksAt: 'room, read-only, and who may look into the data directory',
    problems: [],
    judge: judgeDisk,
  },
  {
    code: 'D14',
    title: 'Docker address pools',
    looksAt: 'networks and default-address-pools of Docker that overlap the container network',
    problems: POOL_CODES,
    judge: judgeAddressPools,
  },
  {
    code: 'D15',
    title: 'Docker on the subnet',
    looksAt: 'whether containers of this host are in its subnet',
    problems: ENGINE_CODES,
    judge: judgeEngine,
  },
  {
    code: 'D16',
    title: 'subnet',
    looksAt: "this host's subnet held once, written to subnet.env, and used by nothing else on this host",
    problems: ['displaced', 'network-covered'],
    judge: judgeSubnet,
  },
  {
    code: 'D17',
    title: 'leftovers',
    looksAt: 'an init or join that did not end; routes, devices and rules of a membership that is over',
    problems: [],
    judge: judgeLeftovers,
  },
  {
    code: 'D18',
    title: 'quorum',
    looksAt: 'a leader, and contact with all voters',
    problems: [
      'no-quorum',
      'voter-missing',
      'raft-not-running',
      'newer-epoch',
      'two-clusters',
      'database-damaged',
    ],
    judge: onlyAgentKnows,
  },
  {
    code: 'D19',
    title: 'voters',
    looksAt: 'how many hosts vote: an odd number, and more than one where there are three hosts',
    problems: [],
    judge: judgeVoters,
  },
  {
    code: 'D20',
    title: 'certificate',
    looksAt: 'whether the certificate of this host was renewed in time',
    problems: [],
    judge: judgeCertificate,
  },
  {
    code: 'D21',
    title: 'version',
    looksAt: 'the agent that runs beside the program that is installed, and what those of other hosts know',
    problems: [],
    judge: judgeVersion,
  },
  {
    code: 'D22',
    title: 'other hosts',
    looksAt: 'hosts that answer on no path',
    problems: ['peer-down', 'removed-host-down'],
    judge: onlyAgentKnows,
  },
  {
    code: 'D23',
    title: 'agent',
    looksAt: 'whether it runs and answers, and whatever else "tsflannel status" reports',
    problems: [],
    takesOthers: true,
    judge: judgeAgent,
  },
  {
    code: 'D24',
    title: 'names',
    looksAt:
      'whether containers of this host can ask for others by name, and questions get to their resolvers',
    problems: [
      'names-unavailable',
      'names-not-shared',
      'names-resolver-closed',
      'names-resolver-unreachable',
    ],
    judge: onlyAgentKnows,
  },
];
