/**
 * Finds the commands in a systemd unit's Exec line whose failure may fail that line. Parses inline `sh -c` scripts,
 * but reads no script files. Pure.
 */

import { isOperator, shellTokensOf, unquoted } from '../../linux/systemd/exec-words.ts';

/** A program and its arguments, without their quotes. */
export type Command = readonly string[];

/** Matches the word that precedes an inline script: `eval`, or a shell option such as `-c` or `-ec`. */
const BEFORE_SCRIPT = /^(?:-[a-z]*c[a-z]*|eval)$/;
/** A command substitution between double quotes. */
const SUBSTITUTION = /(?<=\$\(|`)[^()`]+/g;
/** Matches an ending such as `|| true`, which makes a command list succeed whatever has failed before. */
const FALLBACK = /\|\| (?:(?:\S*\/)?true|:|exit 0|(?:echo|logger) [^&|]*)$/;
/** The builtins whose failure ends a shell at once. */
const FATAL_BUILTINS = ['exec', '.'];

/** The commands whose failure may fail an Exec line. `line` is without systemd's prefixes, such as "+". */
export function requiredCommands(line: string): readonly Command[] {
  const lists = split(shellTokensOf(line), (token) => token === ';');
  return lists
    .filter((list) => !FALLBACK.test(list.join(' ')) || FATAL_BUILTINS.includes(list[0] ?? ''))
    .flatMap((list) => split(list, isOperator))
    .flatMap((words) => withNestedCommands(words.map(unquoted)));
}

function withNestedCommands(command: Command): readonly Command[] {
  const isScript = (at: number): boolean => BEFORE_SCRIPT.test(command[at - 1] ?? '');
  const own = command.filter((_, at) => !isScript(at));
  const scripts = command.flatMap((word, at) => (isScript(at) ? [word] : (word.match(SUBSTITUTION) ?? [])));
  return [own, ...scripts.flatMap(requiredCommands)];
}

function split(tokens: readonly string[], isSeparator: (token: string) => boolean): readonly Command[] {
  const parts: string[][] = [[]];
  for (const token of tokens) {
    if (isSeparator(token)) parts.push([]);
    else parts.at(-1)?.push(token);
  }
  return parts;
}
