/**
 * What a command is, and the tree that all commands make. The parser, the completion scripts and the man pages are made
 * from this data.
 */
import type { ExitCode } from '../errors.ts';
import type { Context } from './context.ts';
import type { OptionHelp } from './options.ts';

export interface CommandSpec {
  /** The name and the arguments, in commander's syntax: `reserve <cidr> <node>`. */
  readonly usage: string;
  /** Replaces the arguments of `usage` in the help, where commander cannot express them. */
  readonly synopsis?: string;
  readonly summary: string;
  readonly options?: readonly OptionHelp[];
  /** Shown below the help: a command line and, after at least two spaces, what it does. */
  readonly examples?: readonly string[];
  /** Runs the command. `args` are the words of the command line that are neither commands nor options. */
  readonly run: (context: Context, args: readonly string[]) => Promise<ExitCode>;
}

/** A word with commands below it, such as `member`. */
export interface CommandGroup {
  readonly name: string;
  readonly summary: string;
  readonly commands: readonly CommandSpec[];
}

export interface CommandTree {
  /** The options that every command takes. */
  readonly options: readonly OptionHelp[];
  readonly commands: readonly (CommandSpec | CommandGroup)[];
}

/** What can be completed in the place of an argument or a value. */
export type Value =
  | { readonly kind: 'words'; readonly words: readonly string[] }
  | { readonly kind: 'file' | 'directory' | 'other' };

/** One command or group by its full name, with what may follow it. */
export interface Call {
  /** The full name, `['member', 'promote']`; empty for the program itself. */
  readonly words: readonly string[];
  readonly summary: string;
  /** The commands below this one. */
  readonly commands: readonly { readonly name: string; readonly summary: string }[];
  /** The command's own options, without those that every command takes. */
  readonly options: readonly OptionHelp[];
  readonly args: readonly Value[];
}

/** The program, then every command and group. */
export function callsOf(tree: CommandTree): readonly Call[] {
  const commands = tree.commands.map((command) => ({ name: nameOf(command), summary: command.summary }));
  const program: Call = { words: [], summary: '', commands, options: [], args: [] };
  return [program, ...tree.commands.flatMap(callsBelow)];
}

export function nameOf(command: CommandSpec | CommandGroup): string {
  return 'usage' in command ? (command.usage.split(' ')[0] ?? '') : command.name;
}

/** Parses a hint into the kind of value to complete. `hint` is an option's, or a usage argument without its brackets. */
export function parseValue(hint: string): Value {
  if (/^[a-z0-9-]+(\|[a-z0-9-]+)+$/.test(hint)) return { kind: 'words', words: hint.split('|') };
  if (/^file$/i.test(hint)) return { kind: 'file' };
  return { kind: /^dir$/i.test(hint) ? 'directory' : 'other' };
}

function callsBelow(command: CommandSpec | CommandGroup): readonly Call[] {
  if ('usage' in command) return [callOf(command, [])];
  const { name, summary } = command;
  const commands = command.commands.map((each) => ({ name: nameOf(each), summary: each.summary }));
  const group: Call = { words: [name], summary, commands, options: [], args: [] };
  return [group, ...command.commands.map((each) => callOf(each, [name]))];
}

function callOf(command: CommandSpec, above: readonly string[]): Call {
  const [name = '', ...args] = command.usage.split(' ');
  return {
    words: [...above, name],
    summary: command.summary,
    commands: [],
    options: command.options ?? [],
    args: args.map((arg) => parseValue(arg.replace(/^[<[]|[\]>]$/g, ''))),
  };
}
