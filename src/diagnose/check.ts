/**
 * The type of a check, and the problems that checks build on. A check has a code that never changes its meaning, and a
 * pure function that judges the host record. Problems that `status` reports appear in `doctor` in the same words:
 * `problemsOf` takes them from the agent, or finds them with the agent's own functions where that needs no agent.
 */
import { engineFailure, engineProblems } from '../docker/problems.ts';
import { checkHostSettings } from '../host/checks.ts';
import type { Problem } from '../observe/status.ts';
import { subnetsOf } from '../state/lease.ts';
import { needsOf } from './host-needs.ts';
import type { HostRecord, Part } from './host-record.ts';

export interface Check {
  /** The code, such as `D07`. It never changes its meaning. */
  readonly code: string;
  readonly title: string;
  /** What the check looks at, for users. */
  readonly looksAt: string;
  /** The codes of `status` problems that this check shows. */
  readonly problems: readonly string[];
  /** Shows the `status` problems that belong to no check, and has no others. */
  readonly takesOthers?: true;
  /**
   * Finds further problems. `Skipped` says why nothing could be looked at; it counts only if there are no problems of
   * `status`.
   */
  readonly judge: (record: HostRecord) => readonly Problem[] | Skipped;
}

export interface Skipped {
  readonly skipped: string;
}

export function isSkipped(verdict: readonly Problem[] | Skipped): verdict is Skipped {
  return 'skipped' in verdict;
}

export const NO_AGENT: Skipped = { skipped: 'only a running agent knows this' };

export function unknown<T>(part: Part<T>): part is { readonly unknown: string } {
  return 'unknown' in part;
}

export function warning(code: string, text: string, fix: string): Problem {
  return { code, severity: 'warning', text, fix };
}

export function failed(code: string, text: string, fix: string): Problem {
  return { code, severity: 'error', text, fix };
}

/** The problems of `status`. What this program has just looked at itself replaces what the agent last saw of it. */
export function problemsOf(record: HostRecord): readonly Problem[] {
  const status = record.agent.state === 'running' ? record.agent.status.problems : [];
  const fresh = [hostSettingProblems(record), dockerProblems(record)].filter((part) => part !== null);
  const isFreshProblems = ({ code }: Problem): boolean => fresh.some(({ codes }) => codes.includes(code));
  return [
    ...status.filter((problem) => !isFreshProblems(problem)),
    ...fresh.flatMap(({ problems }) => problems),
  ];
}

interface FreshProblems {
  readonly codes: readonly string[];
  readonly problems: readonly Problem[];
}

export const NETWORKD = 'networkd-foreign-routes';
export const DEVICE_CODES: readonly string[] = ['network-manager-device', 'device-mac-changed'];
export const REVERSE_PATH = 'strict-reverse-path';
export const FORWARDING_CODES: readonly string[] = ['forwarding-off', 'router-advertisements-ignored'];
export const HOST_FIREWALL = 'host-firewall-closed';
export const POOL_CODES: readonly string[] = ['docker-pool-overlap', 'docker-network-overlap'];
export const ENGINE_CODES: readonly string[] = [
  ...[
    'docker0-outside-lease',
    'containers-outside-lease',
    'docker-too-old',
    'docker-unreadable',
    'docker-network-gone',
  ],
];

/**
 * Problems of this host's settings, found now; null if they could not be looked at, so that the agent's view counts.
 */
function hostSettingProblems(record: HostRecord): FreshProblems | null {
  const { hostSettings, snapshot, membership, options } = record;
  const nodeId = membership.state === 'member' ? membership.nodeId : null;
  const needs = needsOf(snapshot, nodeId, record.interface, options.port);
  if (needs === null || unknown(hostSettings)) return null;

  return {
    codes: [NETWORKD, ...DEVICE_CODES, REVERSE_PATH, ...FORWARDING_CODES, HOST_FIREWALL],
    problems: checkHostSettings(hostSettings.value, needs),
  };
}

function dockerProblems({ engine, snapshot }: HostRecord): FreshProblems | null {
  const codes = [...POOL_CODES, ...ENGINE_CODES];
  if (unknown(engine)) return { codes, problems: [engineFailure(engine.unknown)] };
  if (snapshot === null || snapshot.own === null) return null;
  if (engine.value === null) return { codes, problems: [] };
  const { config, own } = snapshot;
  const networks = [config.Network, config.IPv6Network].filter((network) => network !== undefined);
  return { codes, problems: engineProblems(engine.value, { networks, leases: subnetsOf(own) }) };
}
