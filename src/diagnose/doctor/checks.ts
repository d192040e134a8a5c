/**
 * The list of `doctor`'s checks, and the function that runs them on a host record. Pure. A check's code (`D07`) never
 * changes its meaning: a new check goes to the end, and the code of a removed check is not reused. docs/reference/doctor.md has
 * the same list, which a test compares.
 *
 * The problems that `status` reports appear in `doctor` in the same words, each under the check that its entry in the catalogue names.
 */

import { entryOf, fixNeedsAgent, inTermsOf, problem } from '../../api/problems/catalogue.ts';
import { CLOSED_PORT_PROBLEMS } from '../../api/problems/closed-ports.ts';
import type { CheckCode } from '../../api/problems/definition.ts';
import { DOCKER_PROBLEMS } from '../../api/problems/docker.ts';
import { markExplained } from '../../api/problems/explain.ts';
import { HOST_SETTING_PROBLEMS } from '../../api/problems/host-settings.ts';
import { isKubernetes } from '../../api/problems/runtime-terms.ts';
import type { Problem } from '../../api/status.ts';
import { containerNetwork, engineFailure, engineProblems } from '../../runtime/networks/problems.ts';
import { checkHostSettings } from '../host/checks.ts';
import { conntrackProblems } from '../host/conntrack.ts';
import { evaluateUdp } from './checks/agent-port.ts';
import {
  bootNotes,
  contactNotes,
  evaluateAgent,
  evaluateCertificate,
  evaluateClock,
  evaluateTcp,
  evaluateVoters,
  skipWithoutAgent,
} from './checks/cluster.ts';
import {
  evaluateDevices,
  evaluateDirect,
  evaluateMtu,
  evaluateRoutes,
  evaluateTunnels,
  relayNotes,
} from './checks/data-plane.ts';
import { engineNotes, evaluateEngine, isLeaseTaken } from './checks/docker.ts';
import { evaluateFirewall } from './checks/firewall.ts';
import { toolNotes } from './checks/firewall-tools.ts';
import { gatewayNotes } from './checks/gateway.ts';
import {
  evaluateDisk,
  evaluateLeftovers,
  evaluateSubnet,
  skipWithoutEngine,
  skipWithoutSettings,
} from './checks/host.ts';
import { ipv6ClientNotes } from './checks/ipv6-clients.ts';
import { masqueradeNotes } from './checks/masquerade.ts';
import { podNotes } from './checks/pods.ts';
import type { Verdict } from './checks/verdict.ts';
import { evaluateVersion, versionNotes } from './checks/versions.ts';
import { expectedNeeds } from './expected.ts';
import { type HostRecord, isUnknown } from './host-record.ts';
import { termsOf } from './terms.ts';

interface Check {
  /** The code, such as `D07`. */
  readonly code: CheckCode;
  readonly title: string;
  /** What the check examines, in words for users. */
  readonly looksAt: string;
  /** Finds problems beyond those of `status`. A skip is reported only if `status` has no problem for this check. */
  readonly evaluate: (record: HostRecord) => Verdict;
  /** Finds the check's notes: facts that are worth knowing, but are no problems. */
  readonly notes?: (record: HostRecord) => readonly string[];
}

export interface CheckResult extends Pick<Check, 'title' | 'looksAt'> {
  /** The code of a check, or of one of the preconditions in preconditions.ts. */
  readonly code: CheckCode;
  readonly state: 'ok' | 'warning' | 'failed' | 'skipped';
  /** Why the check was skipped; null if it was not. */
  readonly reason: string | null;
  readonly findings: readonly Problem[];
  /** What `--fix` did about the findings, one sentence for each fix. */
  readonly done: readonly string[];
  /** Facts that are worth knowing, but are no problems. Left out if there are none. */
  readonly notes?: readonly string[];
}

/** The check that shows problems which are not in the catalogue, such as those of a newer agent. */
const OTHER_PROBLEMS: CheckCode = 'D23';

/** The checks that are skipped on a Kubernetes node: those of Raft, the data directory, Docker and DNS. */
const NOT_FOR_NODES: readonly CheckCode[] = [
  'D10',
  'D11',
  'D12',
  'D13',
  'D14',
  'D15',
  'D18',
  'D19',
  'D20',
  'D24',
];

export const CHECKS: readonly Check[] = [
  {
    code: 'D01',
    title: 'routes',
    looksAt: 'whether a route to the subnet of another host is missing, stale or overridden',
    evaluate: evaluateRoutes,
  },
  {
    code: 'D02',
    title: 'route cleanup',
    looksAt: 'whether systemd-networkd may be why routes or rules keep disappearing',
    evaluate: skipWithoutSettings,
  },
  {
    code: 'D03',
    title: 'devices',
    looksAt: 'whether udev, NetworkManager or another flannel has changed the flannel.* devices',
    evaluate: evaluateDevices,
  },
  {
    code: 'D04',
    title: 'firewall',
    looksAt:
      "whether tsflannel's firewall rules exist and precede Docker's, whether other rules drop its packets, and whether a saved ruleset still loads with tsflannel's",
    evaluate: evaluateFirewall,
    notes: (record) => [
      ...toolNotes(record),
      ...masqueradeNotes(record),
      ...gatewayNotes(record),
      ...podNotes(record),
    ],
  },
  {
    code: 'D05',
    title: 'direct paths',
    looksAt:
      'whether hosts on the local network accept container packets (source/destination check, port security)',
    evaluate: evaluateDirect,
  },
  {
    code: 'D06',
    title: 'tunnels',
    looksAt: 'whether the tunnel to each host carries packets with intact checksums',
    evaluate: evaluateTunnels,
    notes: relayNotes,
  },
  {
    code: 'D07',
    title: 'MTU',
    looksAt: "the MTU of the interface, tsflannel's routes, subnet.env, Docker networks and containers",
    evaluate: evaluateMtu,
  },
  {
    code: 'D08',
    title: 'reverse path filter',
    looksAt: "whether rp_filter is strict on tsflannel's interfaces",
    evaluate: skipWithoutSettings,
  },
  {
    code: 'D09',
    title: 'forwarding',
    looksAt: "IP forwarding on the host and on tsflannel's interfaces; router advertisements with IPv6",
    evaluate: skipWithoutSettings,
  },
  {
    code: 'D10',
    title: 'UDP between agents',
    looksAt: 'whether UDP datagrams pass between the agents',
    evaluate: evaluateUdp,
  },
  {
    code: 'D11',
    title: 'TCP between agents',
    looksAt:
      "whether the agents of other hosts respond (a learner may only dial out), and which ports the host's firewall allows",
    evaluate: evaluateTcp,
    notes: contactNotes,
  },
  {
    code: 'D12',
    title: 'clock',
    looksAt: 'whether the clocks of other hosts agree with this one',
    evaluate: evaluateClock,
    notes: contactNotes,
  },
  {
    code: 'D13',
    title: 'disk',
    looksAt: 'whether the data directory has free space, is writable, and is private to root',
    evaluate: evaluateDisk,
  },
  {
    code: 'D14',
    title: 'Docker address pools',
    looksAt: 'networks and default-address-pools of Docker that overlap the container network',
    evaluate: skipWithoutEngine,
  },
  {
    code: 'D15',
    title: 'Docker subnet',
    looksAt: 'whether containers of this host are in its subnet, and whether Docker can start with its --bip',
    evaluate: evaluateEngine,
    notes: (record) => [...engineNotes(record), ...ipv6ClientNotes(record)],
  },
  {
    code: 'D16',
    title: 'subnet',
    looksAt:
      'whether the subnet of this host is in subnet.env and on its bridge, and used by no other host or program',
    evaluate: evaluateSubnet,
  },
  {
    code: 'D17',
    title: 'leftovers',
    looksAt: 'an unfinished init or join; routes, devices and rules left from an earlier cluster',
    evaluate: evaluateLeftovers,
  },
  {
    code: 'D18',
    title: 'quorum',
    looksAt: 'whether there is a leader and all voters respond',
    evaluate: skipWithoutAgent,
  },
  {
    code: 'D19',
    title: 'voters',
    looksAt:
      'whether the number of voters is odd and, if three hosts can vote, at least three; whether the voters can connect to each other',
    evaluate: evaluateVoters,
  },
  {
    code: 'D20',
    title: 'certificate',
    looksAt: 'whether the certificate of this host was renewed in time',
    evaluate: evaluateCertificate,
  },
  {
    code: 'D21',
    title: 'version',
    looksAt: 'whether the agent runs the installed version, and whether any host runs an older one',
    evaluate: evaluateVersion,
    notes: versionNotes,
  },
  {
    code: 'D22',
    title: 'other hosts',
    looksAt: 'hosts that are unreachable on every path',
    evaluate: skipWithoutAgent,
  },
  {
    code: 'D23',
    title: 'agent',
    looksAt: 'whether the agent is running and responding, and all other problems of "tsflannel status"',
    evaluate: evaluateAgent,
    notes: bootNotes,
  },
  {
    code: 'D24',
    title: 'names',
    looksAt: 'whether DNS names resolve to the right containers, and which resolver settings interfere',
    evaluate: skipWithoutAgent,
  },
  {
    code: 'D25',
    title: 'conntrack',
    looksAt: 'whether the conntrack table has room for new connections',
    evaluate: ({ conntrack }) => conntrackProblems(conntrack),
  },
];

/** Runs all checks, and returns the list that `doctor` prints. */
export function examine(record: HostRecord): readonly CheckResult[] {
  const all = statusProblems(record);
  const terms = termsOf(record);
  const results = CHECKS.map(({ code, title, looksAt, evaluate, notes: findNotes }): CheckResult => {
    const verdict =
      isKubernetes(terms) && NOT_FOR_NODES.includes(code)
        ? { skipped: 'not used with Kubernetes' }
        : evaluate(record);
    const own = 'skipped' in verdict ? [] : verdict;
    const reported = all.filter((problem) => checkOf(problem) === code);
    // The check's own finding replaces a problem of `status` with the same code, because it says more.
    const findings = [
      ...reported.filter(({ code }) => own.every((finding) => finding.code !== code)),
      ...own,
    ].map((finding) => inTermsOf(terms, finding));
    const reason = findings.length === 0 && 'skipped' in verdict ? verdict.skipped : null;
    const state = reason === null ? stateOf(findings) : 'skipped';
    const notes = findNotes?.(record) ?? [];
    return { code, title, looksAt, done: [], state, reason, findings, ...(notes.length > 0 && { notes }) };
  });
  const everything = results.flatMap(({ findings }) => findings);
  const isMarked = record.agent.state === 'stopped' && record.agent.mark !== undefined;
  // No agent starts on a host that is marked for recovery. So the advice on how to recover replaces every fix that
  // needs a running agent, here or on a peer.
  const explain = (finding: Problem): readonly Problem[] =>
    isMarked && fixNeedsAgent(finding)
      ? [{ ...finding, explainedBy: 'agent-not-running' }]
      : markExplained([finding], everything);
  return results.map((result) => ({ ...result, findings: result.findings.flatMap(explain) }));
}

/**
 * The check under which a problem of `status` is listed. A problem that belongs to a precondition is listed under
 * OTHER_PROBLEMS, because preconditions are not checked on a host that has an agent.
 */
function checkOf({ code }: Problem): CheckCode {
  const check = entryOf(code)?.check;
  return check?.startsWith('D') ? check : OTHER_PROBLEMS;
}

function stateOf(findings: readonly Problem[]): CheckResult['state'] {
  if (findings.some(({ severity }) => severity === 'error')) return 'failed';
  return findings.length > 0 ? 'warning' : 'ok';
}

/**
 * The problems of `status`. Those of the host's settings and of Docker are found again with the agent's own functions,
 * because the record is newer than the agent's last check, and there may be no agent. Only `doctor` reads saved rulesets.
 */
function statusProblems(record: HostRecord): readonly Problem[] {
  const [settings, docker] = [settingProblems(record), dockerProblems(record)];
  const replaced = {
    ...(settings && { ...HOST_SETTING_PROBLEMS, ...CLOSED_PORT_PROBLEMS }),
    ...(docker && DOCKER_PROBLEMS),
  };
  const isReplaced = (code: string): boolean =>
    Object.hasOwn(replaced, code) && !entryOf(code)?.isJudgedByAgent;
  const reported = record.agent.state === 'running' ? record.agent.status.problems : [];
  const kept = reported.filter(({ code }) => !isReplaced(code));
  const added = (docker ?? []).filter((found) => !kept.some(({ code }) => code === found.code));
  // Prefer the agent's version of the same finding. Its advice is better, because it knows other hosts' containers.
  const advised = added.map((found) => reported.find(({ text }) => text === found.text) ?? found);
  const saved = (record.unloadableRulesets ?? []).map((file) => problem('saved-ruleset-unloadable', file));
  return [...kept, ...(settings ?? []), ...advised, ...saved];
}

/** The problems of this host's settings; null if the record does not suffice to tell. */
function settingProblems(record: HostRecord): readonly Problem[] | null {
  const needs = expectedNeeds(record);
  if (needs === null || isUnknown(record.hostSettings)) return null;
  return checkHostSettings(record.hostSettings.value, needs);
}

/** The problems of the Docker engine; null if the record does not suffice to tell. */
function dockerProblems(record: HostRecord): readonly Problem[] | null {
  const { engine, snapshot } = record;
  if (isUnknown(engine)) return [engineFailure(engine.unknown)];
  const network = containerNetwork(snapshot);
  if (network === null) return null;
  if (engine.value === null) return [];
  return engineProblems(engine.value, {
    ...network,
    forwardRules: record.options.forwardRules,
    isLeaseTaken: isLeaseTaken(record),
  });
}
