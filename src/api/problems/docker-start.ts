/** Problems of how dockerd is started: of the drop-in, of settings that do not fit `--bip`, and of its socket. */

import { defineForRaft, list } from './definition.ts';
import type { RuntimeTerms } from './runtime-terms.ts';

/** The options that Docker's unit has gained and lost, compared with the drop-in's copy of its command. */
export interface CommandChange {
  readonly added: readonly string[];
  readonly removed: readonly string[];
}

/** A drop-in that systemd reads after tsflannel's, and the setting that it replaces. */
export interface Override {
  readonly overriddenBy: string;
  readonly setting: string;
}

/** A setting of Docker that does not fit docker0's subnet. */
export interface SettingConflict {
  /** A key of daemon.json, or an option with its dashes. */
  readonly key: string;
  /** The configuration file that has the key; null for an option of dockerd's command line. */
  readonly file: string | null;
  /** Why the setting does not fit. Completes a sentence that begins with the setting. */
  readonly reason: string;
  readonly stops: 'docker' | 'containers' | 'nothing';
  /** The address to use instead. Without one, the setting has to be removed. */
  readonly replacement?: string;
}

const DROP_IN = '/etc/systemd/system/docker.service.d/tsflannel.conf';
const APPLY = '"tsflannel docker-opts --format dropin --apply"';
const OPTION_CHARS_MAX = 120;

const OUTDATED_FIXES = {
  current: `Docker's next start updates the drop-in. If this warning outlasts a restart, run ${APPLY}`,
  old: `To use the unit's command from now on, run ${APPLY}`,
  edited: `The file was edited, so tsflannel does not update it. Move your settings to override.conf beside it, remove the file, and run ${APPLY}`,
};

const CLOSED_PORT: CommandChange = { added: [], removed: ['-H tcp://0.0.0.0:2375'] };
const REPEATED_MTU: readonly SettingConflict[] = [
  {
    key: 'mtu',
    file: 'daemon.json',
    reason: "is also on dockerd's command line",
    stops: 'docker',
  },
];

export const DOCKER_START_PROBLEMS = {
  'docker-drop-in-outdated': defineForRaft({
    title: "Drop-in hides a change of Docker's command",
    severity: 'warning',
    isAdvisory: true,
    check: 'D15',
    examples: (['current', 'old', 'edited'] as const).map((kind) => ({
      path: DROP_IN,
      change: CLOSED_PORT,
      kind,
    })),
    text: ({ path, change }) =>
      `The drop-in ${path} hides a change of Docker's ExecStart. ${changeText(change)}`,
    fix: ({ kind }, terms) => `${OUTDATED_FIXES[kind]}, then ${reloadAndRestart(terms)}.`,
  }),
  'docker-drop-in-overridden': defineForRaft({
    title: "Another drop-in replaces tsflannel's",
    severity: 'warning',
    isAdvisory: true,
    check: 'D15',
    examples: [
      { path: DROP_IN, overriddenBy: '/etc/systemd/system/docker.service.d/user.conf', setting: 'ExecStart' },
    ],
    text: ({ path, overriddenBy, setting }) =>
      `Docker starts without --bip and --mtu, because ${overriddenBy} replaces the ${setting} of ${path}.`,
    fix: ({ overriddenBy }, terms) =>
      `systemd reads drop-ins in alphabetical order. Give ${overriddenBy} an earlier name, such as 90-docker.conf, then run ${reloadAndRestart(terms)}.`,
  }),
  'docker-on-other-socket': defineForRaft({
    title: 'Docker listens on another socket',
    severity: 'warning',
    isAdvisory: true,
    check: 'D15',
    examples: [
      { expected: '/run/docker.sock', found: '/run/docker-main.sock' as string | null },
      { expected: '/run/docker.sock', found: null },
    ],
    text: ({ expected, found }) =>
      `Docker listens ${found === null ? 'only on TCP' : `at ${socketWord(found)}`}, but tsflannel looks for it at ${expected}, and so does not see its containers.`,
    fix: ({ expected, found }) =>
      found === null
        ? `Add unix://${expected} to dockerd's "hosts" or -H options, and restart Docker.`
        : `Set DOCKER_HOST=unix://${socketWord(found)} for tsflannel (for the service, in /etc/default/tsflannel), and restart any running agent.`,
  }),
  'docker-settings-conflict': defineForRaft({
    title: "Docker's settings conflict with docker0's subnet",
    severity: ({ conflicts, isRunning }) => (stopsDocker(conflicts) && !isRunning ? 'error' : 'warning'),
    isAdvisory: true,
    check: 'D15',
    examples: [true, false].map((isRunning) => ({ conflicts: REPEATED_MTU, isRunning })),
    text: ({ conflicts, isRunning }) => `${consequence(conflicts, isRunning)}: ${conflictsText(conflicts)}.`,
    fix: ({ conflicts, isRunning }, { unit, restart }) =>
      isRunning && stopsDocker(conflicts)
        ? `${correctionText(conflicts)} before Docker restarts.`
        : `${correctionText(conflicts)}, then run "systemctl daemon-reload && systemctl reset-failed ${unit} && ${restart}".`,
  }),
};

function reloadAndRestart({ restart }: RuntimeTerms): string {
  return `"systemctl daemon-reload && ${restart}"`;
}

export function changeText({ added, removed }: CommandChange): string {
  const sentences = [];
  if (added.length > 0) sentences.push(`Added to the unit: ${list(added.map(shownOption))}.`);
  if (removed.length > 0) sentences.push(`Removed from the unit: ${list(removed.map(shownOption))}.`);
  return sentences.join(' ') || 'The options are in another order.';
}

/** A dockerd option, shortened and without proxy or log credentials, because other hosts and support bundles get it. */
function shownOption(option: string): string {
  const shown = option
    .replace(/(:\/\/|proxy[= ](?!.*:\/\/)).*@/, '$1...@')
    .replace(/((?:token|secret|password|key)[\w-]*=)(?!\/).*/i, '$1...');
  return shown.length > OPTION_CHARS_MAX ? `${shown.slice(0, OPTION_CHARS_MAX)}...` : shown;
}

/**
 * A socket's path for use in a command that users paste as root. The path comes from a process's command line and is
 * untrusted, so a placeholder replaces it if it is too long or has special characters.
 */
function socketWord(path: string): string {
  return /^[\w./@-]{1,108}$/.test(path) ? path : '/PATH';
}

export function stopsDocker(conflicts: readonly SettingConflict[]): boolean {
  return conflicts.some(({ stops }) => stops === 'docker');
}

function consequence(conflicts: readonly SettingConflict[], isRunning: boolean): string {
  if (conflicts.every(({ stops }) => stops === 'nothing')) return 'Containers get an outdated address';
  if (!stopsDocker(conflicts)) return "Containers on docker0 fail to start with Docker's settings";
  return isRunning ? 'Docker will fail at its next start' : 'Docker cannot start';
}

export function conflictsText(conflicts: readonly SettingConflict[]): string {
  return conflicts
    .map((conflict) => `${nameOf(conflict)} in ${conflict.file ?? "Docker's unit"} ${conflict.reason}`)
    .join('; ');
}

export function correctionText(conflicts: readonly SettingConflict[]): string {
  const needless = conflicts.filter(({ replacement }) => replacement === undefined);
  const steps = needless.length === 0 ? [] : [`Remove ${needless.map(nameOf).join(', ')}`];
  for (const conflict of conflicts)
    if (conflict.replacement !== undefined)
      steps.push(`Change the address in ${nameOf(conflict)} to ${conflict.replacement}`);
  return steps.join('. ');
}

function nameOf({ key, file }: SettingConflict): string {
  return file === null ? key : `"${key}"`;
}
