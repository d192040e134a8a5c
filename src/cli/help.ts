/** The layout of `--help`: usage and summary, then the commands with one line each, then the options. Pure. */
import type { Command, Help, Option } from 'commander';
import { groupBy } from '../lib/group-by.ts';
import { optionGroups } from './option-groups.ts';

const DEFAULT_WIDTH = 80;

/** Replaces commander's layout, which indents every text by the longest option of the whole page. */
export function formatHelp(command: Command, helper: Help): string {
  const paragraphs = [
    `Usage: ${usageOf(command, helper)}`,
    helper.boxWrap(command.description(), helper.helpWidth ?? DEFAULT_WIDTH),
    ...commandLists(command, helper),
    ...optionLists(command, helper),
  ];
  return `${paragraphs.join('\n\n')}\n`;
}

/** Commander writes `rm|remove`, but the help lists aliases apart. */
function usageOf(command: Command, helper: Help): string {
  return helper.commandUsage(command).replace(`${command.name()}|${command.alias()}`, command.name());
}

/** A command's arguments, and what follows a semicolon in its summary, are left to its own help. */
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
