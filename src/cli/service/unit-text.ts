/** The text of the unit that `service install` writes, and whether an existing unit may be replaced. Pure. */
import { createHash } from 'node:crypto';

/** The unit's heading. It is part of the file format: the scripts of the Debian package look for the first words. */
const HEAD = `# Written by "tsflannel service install". Do not edit: use "systemctl edit tsflannel" or /etc/default/tsflannel.
# SHA-256 of the lines below the next one:
`;

/** The SHA-256 digests of the units of earlier releases, which users of npm copied by hand. */
const RELEASED: ReadonlySet<string> = new Set([
  '8990e57fcfed9ca429d94438e54dfbae5134f3566c704cd2151407bbe7c9e1e9',
  '2cd25e6f20f2472a818ab883df3aa6befaa20e3006c5e00548fbd11c753d2c24',
  '59ffb3c5f2ef04188dfe6db54c0ff1e60bd729a2997a1846d17ef8f9e7977a39',
  'e6a479a322a06d379d3b4f9bc3a7f60047acf76a0ba024d87a513a727ff7fbeb',
  '267471132278fa1ae108936dd8d6a278d9ef261c94ad1b5f04cd080b7e7a7398',
  '2b69a94756d2d03bbf8263e37bfff4b7c3f0d884ecbfb36824e72796945e5001',
]);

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
  return text === shipped || RELEASED.has(sha256(text)) || digest === sha256(settings);
}

/** Quotes one argument of an Exec line, in which `%` begins a specifier and `$` a variable. */
function quoted(word: string): string {
  return JSON.stringify(word).replace(/[%$]/g, '$&$&');
}

function sha256(text: string): string {
  return createHash('sha256').update(text).digest('hex');
}
