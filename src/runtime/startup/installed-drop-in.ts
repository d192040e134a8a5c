/** Finds tsflannel's drop-in among the files of Docker's unit, and compares its copy of Docker's command with the original. */
import { realpath } from 'node:fs/promises';
import { join } from 'node:path';
import type { CommandChange, Override } from '../../api/problems/docker-start.ts';
import { wordsOf } from '../../linux/systemd/exec-words.ts';
import type { DockerUnit, UnitFile } from './docker-unit.ts';
import {
  commandIn,
  commandToCopy,
  discardedSetting,
  execStart,
  hasHeading,
  isUnedited,
  OPTIONS_WORD,
  wasWrittenFor,
  withoutIpv6Options,
} from './drop-in.ts';
import { optionsOnlyIn } from './exec-line.ts';

/** Where systemd looks for a program. */
const PROGRAM_DIRECTORIES = ['usr/local/sbin', 'usr/local/bin', 'usr/sbin', 'usr/bin', 'sbin', 'bin'];

export interface InstalledDropIn extends UnitFile {
  readonly isEdited: boolean;
  /** Docker's command in the drop-in, and in the other files of the unit. */
  readonly copy: string;
  readonly original: string;
  /** How the original differs from the copy; null if the two are equivalent. */
  readonly change: CommandChange | null;
  /** The later drop-in that keeps tsflannel's options from reaching Docker; null if there is none. */
  readonly override: Override | null;
  /** Whether a later drop-in breaks the options file, which the drop-ins of 0.9.0 and earlier do not need. */
  readonly losesOptionsFile: boolean;
}

/** Finds tsflannel's drop-in; null if Docker has no command, or no drop-in of tsflannel that replaces it. */
export async function readInstalledDropIn(unit: DockerUnit): Promise<InstalledDropIn | null> {
  const files = await unit.files();
  const own = files.findLast((file) => unit.isOwn(file) || hasHeading(file.text));
  if (own === undefined) return null;
  const copy = commandIn(own.text);
  const others = files.filter((file) => file !== own && !unit.isOwn(file));
  const command = execStart(others.map(({ text }) => text));
  if (copy === undefined || command === undefined) return null;

  const original = commandToCopy(command);
  const isCurrent = wasWrittenFor(own.text, original) || (await isEquivalent(unit, copy, original));
  const change = { added: optionsOnlyIn(original, copy), removed: optionsOnlyIn(copy, original) };
  const last = files.findLast(({ text }) => execStart([text]) !== undefined) ?? own;
  const replaced: Override | null = last === own ? null : { overriddenBy: last.path, setting: 'ExecStart' };
  const discarded = optionsFileOverride(files.slice(files.indexOf(own) + 1));
  return {
    ...own,
    isEdited: !isUnedited(own.text),
    copy,
    original,
    change: isCurrent ? null : change,
    override: replaced ?? (own.text.includes(OPTIONS_WORD) ? discarded : null),
    losesOptionsFile: discarded !== null,
  };
}

function optionsFileOverride(later: readonly UnitFile[]): Override | null {
  for (const { path, text } of later) {
    const setting = discardedSetting(text);
    if (setting !== undefined) return { overriddenBy: path, setting };
  }
  return null;
}

/**
 * Whether the drop-in's copy of Docker's command has the same effect as the original. The drop-in that is meant for
 * configuration management tools fits several distributions: it has no path for dockerd, and always has Debian's
 * `$DOCKER_OPTS`. If these differences counted as a change, tsflannel and the tool would keep overwriting each
 * other's file.
 */
async function isEquivalent(unit: DockerUnit, copy: string, original: string): Promise<boolean> {
  const variables = await unit.variables();
  // With an IPv6 lease, ignore the unit's own IPv6 options, because the lease's options replace them.
  const wordsInForce = (command: string): readonly string[] =>
    wordsOf(variables.has('FLANNEL_IPV6_SUBNET') ? withoutIpv6Options(command) : command);
  const [copiedProgram = '', ...copiedWords] = wordsInForce(copy);
  const [program = '', ...words] = wordsInForce(original);
  const isUnused = !words.includes('$DOCKER_OPTS') && !variables.get('DOCKER_OPTS')?.value;
  const effective = copiedWords.filter((word) => !(isUnused && word === '$DOCKER_OPTS'));
  if (effective.join(' ') !== words.join(' ')) return false;
  if (copiedProgram === program) return true;
  const file = await findProgram(unit.root, copiedProgram);
  return file !== null && file === (await findProgram(unit.root, program));
}

/** The file that a unit's command starts; null if there is none. */
export async function findProgram(root: string, program: string): Promise<string | null> {
  for (const directory of program.startsWith('/') ? [''] : PROGRAM_DIRECTORIES) {
    const file = await realpath(join(root, directory, program)).catch(() => null);
    if (file !== null) return file;
  }
  return null;
}
