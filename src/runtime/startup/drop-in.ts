/**
 * The text of the drop-in that makes systemd start Docker on the lease. It wraps the ExecStart that is in force on this host
 * in a shell that adds the lease's options. Docker must start even without an agent, so the options come from subnet.env
 * or its copy on the disk. On a host without a lease no options are added. Pure.
 */
import { createHash } from 'node:crypto';
import { join } from 'node:path';
import { LEASE_CACHE_FILE } from '../../cluster/state/leases/lease-cache.ts';
import { SUBNET_FILE_COPY } from './subnet-file.ts';

/** The texts of a unit and its drop-ins, in the order in which systemd applies them. */
export type UnitTexts = readonly string[];

/** The paths of the files that tell Docker's unit the lease of this host. */
export interface LeasePlaces {
  readonly dataDir: string;
  readonly subnetFile: string;
}

/** The last ExecStart of a unit's texts, as it is written there; undefined if there is none, or the last one is empty. */
export function execStart(texts: UnitTexts): string | undefined {
  return serviceSetting(texts, 'ExecStart').at(-1);
}

/** The values of a setting of the section [Service] that may be repeated. An empty value discards those before it. */
export function serviceSetting(texts: UnitTexts, name: string): readonly string[] {
  const values = texts.flatMap(serviceLines).flatMap((line) => {
    const [, key, value = ''] = /^(\w+)\s*=\s*(.*)$/.exec(line) ?? [];
    return key === name ? [value] : [];
  });
  return values.slice(values.lastIndexOf('') + 1);
}

/** The text of our drop-in. `command` is an ExecStart as it stands in a unit. */
export function dropIn(command: string, { dataDir, subnetFile }: LeasePlaces): string {
  const settings = `
[Unit]
# At boot the agent comes first. Docker neither needs nor starts it.
After=tsflannel.service

[Service]
# The lease as it was last, then as it is now. Read again before each of the commands below.
EnvironmentFile=-${escaped(join(dataDir, SUBNET_FILE_COPY))}
EnvironmentFile=-${escaped(subnetFile)}
# A member whose agent has written neither yet gets a minute for it.
ExecStartPre=-/bin/sh -c 'test -n "$$FLANNEL_MTU" || test ! -e ${shellWord(join(dataDir, LEASE_CACHE_FILE))} || \\
  exec tsflannel status --wait lease --subnet-file ${shellWord(subnetFile)}'
# Docker's log keeps its name behind the shell below.
SyslogIdentifier=dockerd
# On a host without a lease Docker starts as if this file were not there.
ExecStart=
ExecStart=${onLease(command)}
`;
  return `${HEAD}# ${sha256(settings)}\n${settings}`;
}

/** Whether the drop-in is as this program wrote it. `inForce` is the ExecStart that Docker has without the drop-in. */
export function isAsWritten(text: string, inForce: string): boolean {
  const [, digest, settings = ''] = /^# ([0-9a-f]{64})\n([\s\S]*)$/m.exec(text) ?? [];
  return digest === undefined ? isOfFirstRelease(text, inForce) : digest === sha256(settings);
}

/** Whether a unit or drop-in has systemd read this file for Docker. */
export function readsFile(text: string, path: string): boolean {
  return text.split('\n').some((line) => !/^\s*[#;]/.test(line) && line.includes(escaped(path)));
}

const HEAD = `# Starts Docker with docker0 on the subnet of this host (docs/guides/docker.md). Written by tsflannel, which removes it when
# the host leaves, unless somebody has changed it. SHA-256 of the lines below this one:
`;

/**
 * The shell wrapper that adds the lease's options. A `$$` is a `$` for the shell. The command follows as arguments, so that
 * systemd reads it as it does in the unit.
 */
const SHELL = `/bin/sh -c 'exec "$$0" "$$@" $$\{FLANNEL_SUBNET:+--bip=$$FLANNEL_SUBNET} \\
  $$\{FLANNEL_MTU:+--mtu=$$FLANNEL_MTU} $$\{FLANNEL_IPV6_SUBNET:+--ipv6 --fixed-cidr-v6=$$FLANNEL_IPV6_SUBNET}' \\
  `;

function onLease(command: string): string {
  const [, prefix = '', line = ''] = /^([-@:+!|]*)\s*(.*)$/.exec(withoutOurs(command)) ?? [];
  // Two ExecStart prefixes change the parsing: with "@" argv[0] follows the program, with ":" a "$" is literal.
  const named = prefix.includes('@') ? line.replace(/^(\S+)\s+\S+/, '$1') : line;
  const literal = prefix.includes(':') ? named.replaceAll('$', '$$$$') : named;
  return `${prefix.replace(/[@:]/g, '')}${SHELL}${literal}`;
}

/**
 * Strips the options that our drop-in adds from a dockerd command, because dockerd does not start if an option is given
 * twice. Users of flannel often have these options in Docker's unit.
 */
function withoutOurs(command: string): string {
  const value = String.raw`("[^"]*"|'[^']*'|\S+)`;
  return command
    .replace(new RegExp(String.raw`\s+--(bip|mtu|fixed-cidr-v6)(=|\s+)${value}`, 'g'), '')
    .replace(/\s+--ipv6(=\S+)?(?=\s|$)/g, '');
}

/** The SHA-256 digests of the first release's drop-ins, without the path and command that differ between hosts. */
const FIRST_RELEASE: ReadonlySet<string> = new Set([
  '19681a6b2e6869927b641c5ed7333489de7d0d660ec4708c5c039a01582d1949',
  'e73ecfd90b8c9ec84b3c70cbdaff03c977eedbdebfa76124edc5f21905b03b1d',
  'e9f251df8354ce88a8059b1d8d1945df147c651c015a2a958dfc352c57abcbe9',
  '43d65d6e744e62870689540d427f05db5f072937b019096754346452b442c1a0',
]);

function isOfFirstRelease(found: string, inForce: string): boolean {
  // Undoes what the removal of the Debian package changes, so that Docker starts without the program.
  const text = found.replace(
    /^ExecStartPre=-(\/usr\/bin\/env tsflannel[\s\S]*?)^EnvironmentFile=-\/var\/lib\/tsflannel\/subnet\.env\n/m,
    'ExecStartPre=$1',
  );
  const [, path = ''] = /^EnvironmentFile=-(.*)$/m.exec(text) ?? [];
  const common = text.replace(`\nExecStart=${withoutOurs(inForce)} `, '\nExecStart= ').replaceAll(path, '');
  return FIRST_RELEASE.has(sha256(common));
}

function sha256(text: string): string {
  return createHash('sha256').update(text).digest('hex');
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

/** The lines of the section [Service], without comments, and with continued lines joined. */
function serviceLines(text: string): readonly string[] {
  const lines = text
    .split('\n')
    .filter((line) => !/^\s*[#;]/.test(line))
    .join('\n')
    .replaceAll('\\\n', ' ')
    .split('\n')
    .map((line) => line.trim());
  let section = '';
  return lines.filter((line) => {
    const [, name] = /^\[(.+)\]$/.exec(line) ?? [];
    section = name ?? section;
    return section === 'Service' && name === undefined;
  });
}
