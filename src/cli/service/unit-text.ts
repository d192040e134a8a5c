/** The text of the unit that `service install` writes, and whether an existing unit may be replaced. Pure. */
import { hash } from 'node:crypto';
import { isCopiedUnit } from '../../migrate/copied-unit.ts';

/** The unit's heading. It is part of the file format: the scripts of the Debian package look for the first words. */
const HEAD = `# Written by "tsflannel service install". Do not edit: use "systemctl edit tsflannel" or /etc/default/tsflannel.
# SHA-256 of the lines below the next one:
`;

/** The ExecStart setting, with the comment above it and its continuation lines. */
const EXEC_START = /^(#.*\n)*ExecStart=(.*\\\n)*.*$/m;

/**
 * The shipped unit, changed to run exactly this Node and this program. The shell turns a missing Node into exit code
 * 127, after which systemd does not restart the service. The shell also lets SELinux start a Node from any directory.
 * deploy/tsflannel.service explains why `env` is needed.
 */
export function unitText(shipped: string, node: string, program: string): string {
  const command = `ExecStart=/usr/bin/env /bin/sh -c 'test -e "$$1" || exit 127; exec "$$0" "$$@"' ${quoted(node)} ${quoted(program)} agent`;
  const settings = shipped.replace(EXEC_START, () => command);
  return `${HEAD}# ${sha256(settings)}\n${settings}`;
}

/** Whether a unit is unedited: as `unitText` returned it, or a copy of the shipped unit of some release. */
export function isUnedited(text: string, shipped: string): boolean {
  const [, digest, settings = ''] = /^(?:#.*\n)*?# ([0-9a-f]{64})\n([\s\S]*)$/.exec(text) ?? [];
  return text === shipped || isCopiedUnit(text) || digest === sha256(settings);
}

/** Quotes one argument of an Exec line, in which `%` begins a specifier and `$` a variable. */
function quoted(word: string): string {
  return JSON.stringify(word).replace(/[%$]/g, '$&$&');
}

function sha256(text: string): string {
  return hash('sha256', text);
}
