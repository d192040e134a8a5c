/** The layout of `--help`: usage and summary, then the commands with one line each, then the options. */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import type { Command, Help, Option } from 'commander';
import { groupBy } from '../lib/collections/group-by.ts';
import { programDirectory } from '../lib/program/version.ts';
import { optionGroups } from './option-groups.ts';

const DEFAULT_WIDTH = 80;
/** The manual's directory in the Debian package, which does not install it beside the program. */
const DEBIAN_MANUAL = '/usr/share/doc/tsflannel/docs';

/**
 * The closing text of the top-level help. It points to the repository if no manual is installed, as in the container
 * image.
 */
export function closingHelp(): string {
  const manual = [join(programDirectory(), 'docs'), DEBIAN_MANUAL].find((path) => existsSync(path));
  return `
Every option can also be set as the environment variable TSFLANNEL_<NAME>.
The command line takes precedence.

Examples:
  tsflannel init --docker               on the first host; prints the join line
  tsflannel join TOKEN ADDR --docker    on each other host
  tsflannel status --all                on any of them

The manual begins with getting-started.md, in:
  ${manual ?? "the folder docs of tsflannel's repository"}`;
}

/** Formats a command's help. Commander's own layout indents every text by the longest option of the whole page. */
export function formatHelp(command: Command, helper: Help): string {
  const paragraphs = [
    `Usage: ${usageOf(command, helper)}`,
    helper.boxWrap(command.description(), helper.helpWidth ?? DEFAULT_WIDTH),
    ...commandLists(command, helper),
    ...optionLists(command, helper),
  ];
  return `${paragraphs.join('\n\n')}\n`;
}

/** A command's usage line without its alias. Commander writes `rm|remove`, but the help lists aliases apart. */
function usageOf(command: Command, helper: Help): string {
  return helper.commandUsage(command).replace(`${command.name()}|${command.alias()}`, command.name());
}

/**
 * The lists of commands by topic. A command's arguments, and what follows a semicolon in its summary, are left to its
 * own help.
 */
function commandLists(parent: Command, helper: Help): readonly string[] {
  const commands = helper.visibleCommands(parent);
  const width = Math.max(...commands.map((command) => command.name().length));
  const lineOf = (command: Command): string =>
    helper.formatItem(command.name(), width, command.description().replace(/;.*/, ''), helper);

  const topics = groupBy(commands, (command) => command.helpGroup() || 'Commands:');
  return [...topics].map(([heading, listed]) => [heading, ...listed.map(lineOf)].join('\n'));
}

function optionLists(command: Command, helper: Help): readonly string[] {
  const groups = [
    ...optionGroups(helper.visibleOptions(command), (option) => option.name()),
    { heading: 'Global Options', options: helper.visibleGlobalOptions(command) },
  ];
  return groups
    .filter(({ options }) => options.length > 0)
    .map(({ heading, options }) => [`${heading}:`, ...optionLines(options, helper)].join('\n'));
}

function optionLines(options: readonly Option[], helper: Help): readonly string[] {
  const width = Math.max(...options.map(({ flags }) => flags.length));
  return options.map((option) =>
    helper.formatItem(option.flags, width, helper.optionDescription(option), helper),
  );
}
