/**
 * The list of `doctor`'s checks, and the function that runs them on a host record. Pure. A check's code (`D07`) never
 * changes its meaning: a new check goes to the end, and the code of a removed check is not reused. docs/reference/doctor.md has
 * the same list, which a test compares.
 *
 * The problems that `status` reports appear in `doctor` in the same words, each under the check that lists its code.
 */

import type { Problem } from '../../api/status.ts';
import { containerNetwork, engineFailure, engineProblems } from '../../runtime/problems.ts';
import { checkHostSettings } from '../host/checks.ts';
import {
  evaluateAgent,
  evaluateCertificate,
  evaluateClock,
  evaluateTcp,
  evaluateVersion,
  evaluateVoters,
  skipWithoutAgent,
} from './checks/cluster.ts';
import {
  evaluateDevices,
  evaluateDirect,
  evaluateMtu,
  evaluateRoutes,
  evaluateTunnels,
} from './checks/data-plane.ts';
import { evaluateFirewall } from './checks/firewall.ts';
import {
  evaluateDisk,
  evaluateEngine,
  evaluateLeftovers,
  evaluateSubnet,
  skipWithoutEngine,
  skipWithoutSettings,
} from './checks/host.ts';
import type { Verdict } from './checks/verdict.ts';
import { expectedNeeds } from './expected.ts';
import { type HostRecord, isUnknown } from './host-record.ts';

interface Check {
  /** The code, such as `D07`. */
  readonly code: string;
  readonly title: string;
  /** What the check examines, in words for users. */
  readonly looksAt: string;
  /** The codes of the `status` problems that this check shows. `others`: all that no other check shows. */
  readonly problems: readonly string[] | 'others';
  /** Finds problems beyond those of `status`. A skip is reported only if `status` has no problem for this check. */
  readonly judge: (record: HostRecord) => Verdict;
}

export interface CheckResult extends Pick<Check, 'code' | 'title' | 'looksAt'> {
  readonly state: 'ok' | 'warning' | 'failed' | 'skipped';
  /** Why the check was skipped; null if it was not. */
  readonly reason: string | null;
  readonly findings: readonly Problem[];
  /** What `--fix` did about the findings, one sentence for each fix. */
  readonly done: readonly string[];
}

/** The codes of the problems that `checkHostSettings` can find. */
const SETTING_CODES = {
  networkd: ['networkd-foreign-routes'],
  devices: ['network-manager-device', 'device-mac-changed'],
  reversePath: ['strict-reverse-path'],
  forwarding: ['forwarding-off', 'router-advertisements-ignored'],
  firewall: ['host-firewall-closed'],
};

/** The codes of the problems that `engineProblems` and `engineFailure` can find. */
const DOCKER_CODES = {
  pools: ['docker-pool-overlap', 'docker-network-overlap'],
  engine: [
    'docker0-outside-lease',
    'containers-outside-lease',
    'docker-too-old',
    'docker-unreadable',
    'docker-object-unreadable',
    'docker-network-gone',
  ],
};

export const CHECKS: readonly Check[] = [
  {
    code: 'D01',
    title: 'routes',
    looksAt: 'whether a route to the subnet of another host is missing, stale or overridden',
    problems: [
      'route-missing',
      'foreign-route',
      'route-conflict',
      'contested',
      'kernel-refuses',
      'kernel-forbids',
      'kernel-unreachable',
    ],
    judge: evaluateRoutes,
  },
  {
    code: 'D02',
    title: 'route removers',
    looksAt: 'whether systemd-networkd removes routes and rules that it did not make',
    problems: SETTING_CODES.networkd,
    judge: skipWithoutSettings,
  },
  {
    code: 'D03',
    title: 'devices',
    looksAt: 'whether udev, NetworkManager or another flannel has changed the flannel.* devices',
    problems: [...SETTING_CODES.devices, 'device-conflict'],
    judge: evaluateDevices,
  },
  {
    code: 'D04',
    title: 'firewall',
    looksAt: "whether our rules exist and come before Docker's, and whether other rules drop our packets",
    problems: [
      'docker-nftables-drops',
      'docker-rules-missing',
      'forwarding-blocked',
      'allowed-source-blocked',
      'forward-policy-drops',
      'firewall-refused',
      'interface-name-unsupported',
      'iptables-table-incompatible',
      'firewall-tool-missing',
      'firewall-tool-failed',
      'damaged-firewall-file',
      'no-nftables',
    ],
    judge: evaluateFirewall,
  },
  {
    code: 'D05',
    title: 'direct paths',
    looksAt: 'whether hosts on this L2 accept container packets (source/destination check, port security)',
    problems: [],
    judge: evaluateDirect,
  },
  {
    code: 'D06',
    title: 'tunnels',
    looksAt: 'whether the tunnel to each host carries packets with intact checksums',
    problems: [
      'checksum-offload-broken',
      'checksum-offload-off',
      'wireguard-unavailable',
      'unencrypted-traffic',
    ],
    judge: evaluateTunnels,
  },
  {
    code: 'D07',
    title: 'MTU',
    looksAt: 'the MTU of the interface, our routes, subnet.env, Docker networks and containers',
    problems: ['mtu-mismatch'],
    judge: evaluateMtu,
  },
  {
    code: 'D08',
    title: 'reverse path filter',
    looksAt: 'whether rp_filter is strict for our interfaces',
    problems: SETTING_CODES.reversePath,
    judge: skipWithoutSettings,
  },
  {
    code: 'D09',
    title: 'forwarding',
    looksAt: 'forwarding for the host and for our interfaces; router advertisements with IPv6',
    problems: [...SETTING_CODES.forwarding, 'sysctl-refused'],
    judge: skipWithoutSettings,
  },
  {
    code: 'D10',
    title: 'UDP between agents',
    looksAt: 'whether UDP datagrams pass between the agents',
    problems: ['udp-blocked'],
    judge: skipWithoutAgent,
  },
  {
    code: 'D11',
    title: 'TCP between agents',
    looksAt: 'whether the agents of other hosts answer, and what firewalld and ufw let in here',
    problems: SETTING_CODES.firewall,
    judge: evaluateTcp,
  },
  {
    code: 'D12',
    title: 'clock',
    looksAt: 'whether the clocks of other hosts agree with this one',
    problems: [],
    judge: evaluateClock,
  },
  {
    code: 'D13',
    title: 'disk',
    looksAt: 'whether the data directory has free space, is writable, and is private to root',
    problems: [],
    judge: evaluateDisk,
  },
  {
    code: 'D14',
    title: 'Docker address pools',
    looksAt: 'networks and default-address-pools of Docker that overlap the container network',
    problems: DOCKER_CODES.pools,
    judge: skipWithoutEngine,
  },
  {
    code: 'D15',
    title: 'Docker on the subnet',
    looksAt: 'whether containers of this host are in its subnet',
    problems: DOCKER_CODES.engine,
    judge: evaluateEngine,
  },
  {
    code: 'D16',
    title: 'subnet',
    looksAt: 'whether the subnet of this host is in subnet.env, and used by no other host or program',
    problems: ['displaced', 'network-covered', 'subnet-file-in-use'],
    judge: evaluateSubnet,
  },
  {
    code: 'D17',
    title: 'leftovers',
    looksAt: 'an unfinished init or join; routes, devices and rules of an earlier membership',
    problems: [],
    judge: evaluateLeftovers,
  },
  {
    code: 'D18',
    title: 'quorum',
    looksAt: 'whether there is a leader, and all voters answer',
    problems: [
      'no-quorum',
      'voter-missing',
      'raft-not-running',
      'newer-epoch',
      'two-clusters',
      'database-damaged',
    ],
    judge: skipWithoutAgent,
  },
  {
    code: 'D19',
    title: 'voters',
    looksAt: 'whether the number of voters is odd, and more than one from three hosts on',
    problems: [],
    judge: evaluateVoters,
  },
  {
    code: 'D20',
    title: 'certificate',
    looksAt: 'whether the certificate of this host was renewed in time',
    problems: [],
    judge: evaluateCertificate,
  },
  {
    code: 'D21',
    title: 'version',
    looksAt: 'whether the agent runs the installed version, and whether any host runs an older one',
    problems: [],
    judge: evaluateVersion,
  },
  {
    code: 'D22',
    title: 'other hosts',
    looksAt: 'hosts that answer on no path',
    problems: ['peer-down', 'removed-host-down', 'learner-missing'],
    judge: skipWithoutAgent,
  },
  {
    code: 'D23',
    title: 'agent',
    looksAt: 'whether the agent runs and answers, and all other problems of "tsflannel status"',
    problems: 'others',
    judge: evaluateAgent,
  },
  {
    code: 'D24',
    title: 'names',
    looksAt: 'whether names lead containers to the right others, and which resolver settings prevent that',
    problems: [
      'names-unavailable',
      'names-not-shared',
      'names-resolver-closed',
      'names-resolver-unreachable',
      'names-conflict',
      'names-ambiguous',
      'names-cross-project',
      'names-withheld',
      'names-senders-unknown',
      'names-ndots',
      'names-wildcard-search',
      'names-shadow-lan',
    ],
    judge: skipWithoutAgent,
  },
];

/** Runs all checks, and returns the list that `doctor` prints. */
export function examine(record: HostRecord): readonly CheckResult[] {
  const all = statusProblems(record);
  const listed = CHECKS.flatMap(({ problems }) => (problems === 'others' ? [] : problems));
  return CHECKS.map(({ code, title, looksAt, problems, judge }) => {
    const verdict = judge(record);
    const own = 'skipped' in verdict ? [] : verdict;
    const reported = all.filter(({ code }) =>
      problems === 'others' ? !listed.includes(code) : problems.includes(code),
    );
    // The check's own finding replaces a problem of `status` with the same code, because it says more.
    const findings = [
      ...reported.filter(({ code }) => own.every((finding) => finding.code !== code)),
      ...own,
    ];
    const reason = findings.length === 0 && 'skipped' in verdict ? verdict.skipped : null;
    const state = reason === null ? stateOf(findings) : 'skipped';
    return { code, title, looksAt, done: [], state, reason, findings };
  });
}

function stateOf(findings: readonly Problem[]): CheckResult['state'] {
  if (findings.some(({ severity }) => severity === 'error')) return 'failed';
  return findings.length > 0 ? 'warning' : 'ok';
}

/**
 * The problems of `status`. Those of the host's settings and of Docker are found again with the agent's own functions,
 * because the record is newer than the agent's last check, and there may be no agent.
 */
function statusProblems(record: HostRecord): readonly Problem[] {
  const [settings, docker] = [settingProblems(record), dockerProblems(record)];
  const replaced = [
    ...Object.values(settings ? SETTING_CODES : {}),
    ...Object.values(docker ? DOCKER_CODES : {}),
  ].flat();
  const reported = record.agent.state === 'running' ? record.agent.status.problems : [];
  return [...reported.filter(({ code }) => !replaced.includes(code)), ...(settings ?? []), ...(docker ?? [])];
}

/** The problems of this host's settings; null if the record does not suffice to tell. */
function settingProblems(record: HostRecord): readonly Problem[] | null {
  const needs = expectedNeeds(record);
  return needs === null || isUnknown(record.hostSettings)
    ? null
    : checkHostSettings(record.hostSettings.value, needs);
}

/** The problems of the Docker engine; null if the record does not suffice to tell. */
function dockerProblems({ engine, snapshot }: HostRecord): readonly Problem[] | null {
  if (isUnknown(engine)) return [engineFailure(engine.unknown)];
  const network = containerNetwork(snapshot);
  if (network === null) return null;
  return engine.value === null ? [] : engineProblems(engine.value, network);
}
