/**
 * The text of the drop-in that makes systemd start Docker in the host's subnet. It adds the lease's options to the ExecStart that is
 * in force on this host. Docker must start even without an agent, so the options come from subnet.env or its copy on the
 * disk. On a host without a lease no options are added.
 *
 * A shell computes the options in a step of its own, and passes them on in a file. It must not wrap dockerd, because
 * systemd derives the SELinux label of docker.sock from the program that ExecStart names.
 *
 * systemd cannot append to an ExecStart, so the drop-in has a copy of it, and a step that refreshes the copy while Docker
 * starts. If that step fails, Docker starts with the copy. Pure.
 */
import { hash } from 'node:crypto';
import { dirname, join } from 'node:path';
import { LEASE_CACHE_FILE } from '../../cluster/state/leases/lease-cache.ts';
import { wordsOf } from '../../linux/systemd/exec-words.ts';
import { commandOfEarlierFormat, isOfFirstRelease, wrappedCommand } from '../../migrate/docker-drop-in.ts';
import { withoutOptions } from './exec-line.ts';
import { SUBNET_FILE_COPY } from './subnet-file.ts';

/** The texts of a unit and its drop-ins, in the order in which systemd applies them. */
export type UnitTexts = readonly string[];

/** The paths of the files that tell Docker's unit the lease of this host. */
export interface LeasePlaces {
  readonly dataDir: string;
  readonly subnetFile: string;
  /** The directory of the command `tsflannel`, if systemd's PATH lacks it. It has no characters that need quoting. */
  readonly commandDir?: string | undefined;
}

/** The environment file to which each start of Docker writes the lease's options, as `OPTIONS_VARIABLE`. */
export const OPTIONS_FILE = '/run/tsflannel-docker.env';
const OPTIONS_VARIABLE = 'FLANNEL_DOCKER_OPTS';
export const OPTIONS_WORD: string = `$${OPTIONS_VARIABLE}`;

/** The last ExecStart of a unit's texts, as it is written there; undefined if there is none, or the last one is empty. */
export function execStart(texts: UnitTexts): string | undefined {
  return serviceSetting(texts, 'ExecStart').at(-1);
}

/** The values of a repeatable setting in [Service]. An empty value discards those before it. */
export function serviceSetting(texts: UnitTexts, name: string): readonly string[] {
  const values = texts.flatMap(serviceLines).flatMap((line) => {
    const [, key, value = ''] = /^(\w+)\s*=\s*(.*)$/.exec(line) ?? [];
    return key === name ? [value] : [];
  });
  return values.slice(values.lastIndexOf('') + 1);
}

/**
 * The setting that the text of a later drop-in empties, so that the options file no longer reaches dockerd; undefined
 * if none.
 */
export function discardedSetting(text: string): 'ExecStartPre' | 'EnvironmentFile' | undefined {
  const emptied = serviceLines(text).map((line) => /^(\w+)\s*=$/.exec(line)?.[1]);
  if (emptied.includes('ExecStartPre')) return 'ExecStartPre';
  return emptied.includes('EnvironmentFile') && !readsFile(text, OPTIONS_FILE)
    ? 'EnvironmentFile'
    : undefined;
}

/** The text of our drop-in. `command` is an ExecStart as it stands in a unit. */
export function dropIn(command: string, { dataDir, subnetFile, commandDir }: LeasePlaces): string {
  const settings = `
[Unit]
# At boot the agent comes first. Docker neither needs nor starts it.
After=tsflannel.service

[Service]
EnvironmentFile=-${OPTIONS_FILE}
# The lease as it was last, then as it is now. Read again before each of the commands below.
EnvironmentFile=-${escaped(join(dataDir, SUBNET_FILE_COPY))}
EnvironmentFile=-${escaped(subnetFile)}
# Updates the copy of Docker's command below if Docker's unit has changed.
${refreshStep(commandDir)}
# Logs it if that has timed out.
${TIMEOUT_STEP}
# A member whose agent has written neither yet gets a minute for it.
ExecStartPre=-/bin/sh -c 'test -n "$$FLANNEL_MTU" || test ! -e ${shellWord(join(dataDir, LEASE_CACHE_FILE))} || \\
  { ${pathSetting(commandDir)} exec tsflannel status --wait lease --subnet-file ${shellWord(subnetFile)}; }'
# Turns the lease into options. On a host without one, Docker starts as if this file were not there.
ExecStartPre=-+/bin/sh -c 'umask 022; echo "${OPTIONS_VARIABLE}=${LEASE_OPTIONS}" \\
  >${OPTIONS_FILE}'
ExecStart=
ExecStart=${onLease(command)}
`;
  return `${HEAD}# ${sha256(settings)}\n${settings}`;
}

/** Whether the drop-in is as this program wrote it. `inForce` is the ExecStart that Docker has without the drop-in. */
export function isAsWritten(text: string, inForce: string): boolean {
  const [, digest, settings = ''] = CHECKSUM.exec(text) ?? [];
  return digest === undefined ? isOfFirstRelease(text, inForce) : digest === sha256(settings);
}

/** Like `isAsWritten`, but a first-release drop-in may have any ExecStart, because Docker's may have changed. */
export function isUnedited(text: string): boolean {
  return isAsWritten(text, execStart([text]) ?? '');
}

/** Whether the checksum shows that the drop-in was written for this command, even if its ExecStart was edited since. */
export function wasWrittenFor(text: string, command: string): boolean {
  const [, digest, settings = ''] = CHECKSUM.exec(text) ?? [];
  const [before] = settings.split('\nExecStart=\n');
  const lines = [onLease(command), wrappedCommand(commandToCopy(command))];
  return lines.some((line) => digest === sha256(`${before}\nExecStart=\nExecStart=${line}\n`));
}

/** Whether the text began as tsflannel's drop-in, edited or not. */
export function hasHeading(text: string): boolean {
  return text.startsWith('# Starts Docker') && commandIn(text) !== undefined;
}

/** Whether a drop-in has the step that refreshes it at Docker's start. Those of 0.8.0 and earlier do not. */
export function refreshesItself(text: string): boolean {
  return text.includes(refreshStep(commandDirIn(text)));
}

/** The drop-in's copy of Docker's command; undefined if the text adds no lease to a command. */
export function commandIn(text: string): string | undefined {
  const line = execStart([text]);
  if (line === undefined || !line.includes('FLANNEL_')) return undefined;
  return commandToCopy(wordsOf(line).includes(OPTIONS_WORD) ? line : commandOfEarlierFormat(line));
}

/** The paths that an unedited drop-in reads. A first-release drop-in names no data directory, so the default is used. */
export function placesIn(text: string, defaultDataDir: string): LeasePlaces {
  const paths = serviceSetting([text], 'EnvironmentFile').map(environmentFilePath);
  const copy = paths.at(-2);
  const dataDir = copy === undefined ? defaultDataDir : dirname(copy);
  return { dataDir, subnetFile: paths.at(-1) ?? '', commandDir: commandDirIn(text) };
}

export function environmentFilePath(setting: string): string {
  return setting.replace(/^-/, '').replaceAll('%%', '%');
}

/** Whether a unit or drop-in has systemd read this file for Docker. */
export function readsFile(text: string, path: string): boolean {
  return text.split('\n').some((line) => !/^\s*[#;]/.test(line) && line.includes(escaped(path)));
}

const HEAD = `# Starts Docker with docker0 on the subnet of this host (docs/guides/docker.md). Written by tsflannel, which removes it when
# the host leaves, unless somebody has changed it. SHA-256 of the lines below this one:
`;

const CHECKSUM = /^# ([0-9a-f]{64})\n([\s\S]*)$/m;

/**
 * The ExecStartPre line that refreshes the drop-in while Docker starts. A refresh must not change this line,
 * because after a reload systemd looks up the running command to find the next step. The "+" lifts any sandbox of
 * Docker's unit. PATH is extended because that unit may set its own.
 */
function refreshStep(commandDir: string | undefined): string {
  return `ExecStartPre=-+/bin/sh -c '${pathSetting(commandDir)} exec timeout -k 5 20 tsflannel docker-opts --refresh'`;
}

/**
 * The step that logs a timeout of the refresh. It is a separate step, because the line of `refreshStep` must not
 * change, and a hung program cannot report its own timeout. `timeout` exits with 124, or dies of its own SIGKILL.
 * "<4>" makes the line a warning. The text is in a variable, because "systemctl status" shows the command of each
 * step, even on a healthy host.
 */
const TIMEOUT_STEP = `Environment="FLANNEL_REFRESH_NOTE=<4>tsflannel: The refresh of the drop-in timed out, so Docker may start with an outdated command. Run tsflannel docker-opts --refresh, and if that updates the drop-in, restart Docker."
ExecStartPre=-+/bin/sh -c '${pathSetting(undefined)} systemctl show --property=ExecStartPre %n | grep -Eq "refresh .* status=(124|137|9)[ /]" || exit 0; \\
  echo "$$FLANNEL_REFRESH_NOTE"'`;

function pathSetting(commandDir: string | undefined): string {
  const more = commandDir === undefined ? '' : `:${commandDir}`;
  return `PATH=$$PATH:/usr/local/bin:/usr/bin${more};`;
}

function commandDirIn(text: string): string | undefined {
  return /^ExecStartPre=.*:\/usr\/bin:([\w./-]+); exec timeout /m.exec(text)?.[1];
}

/** The lease's options, as a shell computes them. A `$$` is a `$` for the shell. */
const LEASE_OPTIONS = `$$\{FLANNEL_SUBNET:+--bip=$$FLANNEL_SUBNET} \\
  $$\{FLANNEL_MTU:+--mtu=$$FLANNEL_MTU} $$\{FLANNEL_IPV6_SUBNET:+--ipv6 --fixed-cidr-v6=$$FLANNEL_IPV6_SUBNET}`;

function onLease(command: string): string {
  return `${commandToCopy(command)} ${OPTIONS_WORD}`;
}

/**
 * An ExecStart in the form in which the drop-in copies it: without `--bip` and `--mtu`, which users of flannel have in
 * Docker's unit. IPv6 options stay: a lease's options come later and win, and without an IPv6 lease the user's own
 * apply.
 */
export function commandToCopy(command: string): string {
  const [, prefix = '', line = ''] = /^([-@:+!|]*)\s*(.*)$/.exec(command) ?? [];
  // Two ExecStart prefixes change the parsing: with "@" argv[0] follows the program, with ":" a "$" is literal.
  const named = prefix.includes('@') ? line.replace(/^(\S+)\s+\S+/, '$1') : line;
  const literal = prefix.includes(':') ? named.replaceAll('$', '$$$$') : named;
  return `${prefix.replace(/[@:]/g, '')}${withoutLeaseOptions(literal)}`;
}

function withoutLeaseOptions(command: string): string {
  const words = wordsOf(command).filter((word) => word !== OPTIONS_WORD);
  const rest = withoutOptions(words.join(' '), ['--bip', '--mtu']);
  // IPv6 options that use this variable come from the lease too, and would be empty on a host without an IPv6 lease.
  return rest.includes('FLANNEL_IPV6_SUBNET') ? withoutIpv6Options(rest) : rest;
}

export function withoutIpv6Options(command: string): string {
  return withoutOptions(command, ['--fixed-cidr-v6']).replace(/ --ipv6(=\w+)?(?= |$)/g, '');
}

function sha256(text: string): string {
  return hash('sha256', text);
}

/** Escapes a path for a unit file, in which a `%` begins a specifier. */
function escaped(path: string): string {
  return path.replaceAll('%', '%%');
}

/** Writes a path as one word of a shell script that stands between single quotes in an Exec line. */
function shellWord(path: string): string {
  const forShell = /^[\w%+,./:=@-]+$/.test(path) ? path : `"${path.replace(/["$`\\]/g, '\\$&')}"`;
  return escaped(forShell.replace(/['\\]/g, '\\$&').replaceAll('$', '$$$$'));
}

function serviceLines(text: string): readonly string[] {
  return sectionLines(text, 'Service');
}

/** The lines of a section, without comments, and with continued lines joined. */
export function sectionLines(text: string, wanted: 'Unit' | 'Service'): readonly string[] {
  const lines = text
    .split(/\r\n?|\n/)
    .filter((line) => !/^\s*[#;]/.test(line))
    .join('\n')
    .replace(/\\(\n|$)/g, ' ')
    .split('\n')
    .map((line) => line.trim());
  let section = '';
  return lines.filter((line) => {
    const [, name] = /^\[(.+)\]$/.exec(line) ?? [];
    section = name ?? section;
    return section === wanted && name === undefined;
  });
}
