/** Finds the unit files and drop-ins that would keep Docker from starting once tsflannel is uninstalled. Pure. */
import { basename } from 'node:path';
import type { UnitFile } from '../../runtime/startup/docker-unit.ts';
import { environmentFilePath, sectionLines, serviceSetting } from '../../runtime/startup/drop-in.ts';
import type { Obstacle } from './plan.ts';
import { type Command, requiredCommands } from './required-commands.ts';

export interface Loss {
  /** The files that will be missing, such as subnet.env. */
  readonly files: readonly string[];
  /** The directories that will be missing, with all that is in them. */
  readonly directories: readonly string[];
  /** The unit's environment variables that are still set afterwards, by files that stay. */
  readonly keptVariables: readonly string[];
}

const COMMANDS = ['ExecCondition', 'ExecStartPre', 'ExecStart', 'ExecStartPost'];
/** The settings with lists of paths that must exist. */
const PATH_LISTS = ['WorkingDirectory', 'ReadWritePaths', 'ReadOnlyPaths', 'BindPaths', 'BindReadOnlyPaths'];
const SERVICE = 'tsflannel.service';
const PROGRAM = /^(?:.*\/s?bin\/)?tsflannel$/;
/** The programs that run none of their arguments, so that "tsflannel" is only a name or a comment there. */
const TAKES_TEXT = /^(?:echo|printf|logger|ip6?tables(?:-\w+)?|nft|dockerd)$/;
/** The settings by which Docker fails without the service, or stops together with it. */
const DEPENDENCY = /^(?:Requires|Requisite|BindsTo|PartOf)\s*=(?:.*\s)?tsflannel\.service(?:\s|$)/;
/**
 * Matches a non-negated condition or assertion on a path. A triggering condition ("|") matches too, because its
 * alternatives may fail as well.
 */
const PATH_CHECK = /^(?:Condition|Assert)(?:Path|File|Directory)\w+\s*=\s*\|?\s*([/%].*)$/;
/** A shell's expansion that allows for a missing variable, such as `${FLANNEL_MTU:+--mtu=$FLANNEL_MTU}`. */
const GUARDED = /\$+\{\w+:?[+-][^}]*\}/g;
/**
 * Matches the variables of subnet.env that hold a value of the lease. A variable that holds whole options is not
 * matched: when unset, it expands to nothing and leaves no option without its value.
 */
const LEASE_VARIABLE = /(?<=\$\{?)FLANNEL_(?:IPV6_)?(?:SUBNET|NETWORK|MTU|IPMASQ)\b/g;

/**
 * An obstacle for each file of Docker's unit that depends on something in `loss`. `files` are the unit's files that
 * remain after the uninstall, in the order in which systemd applies them.
 */
export function dropInObstacles(files: readonly UnitFile[], loss: Loss): readonly Obstacle[] {
  const texts = files.map(({ text }) => text);
  return files.flatMap(({ path, text }) => {
    const need = needOf(text, texts, loss);
    if (need === undefined) return [];
    return {
      text: `${path} makes Docker depend on ${need}, so Docker may not start afterwards.`,
      fix: 'Take that out of the file, or delete the file, and run "systemctl daemon-reload".',
    };
  });
}

/**
 * Names a dependency of the unit file `text` that the uninstall removes, if any. `texts` are all of the unit's files.
 */
function needOf(text: string, texts: readonly string[], loss: Loss): string | undefined {
  // A later file may have discarded a setting.
  const inForce = (name: string): readonly string[] =>
    serviceSetting([text], name).filter((value) => serviceSetting(texts, name).includes(value));
  const commands = COMMANDS.flatMap(inForce)
    .filter(isRequired)
    .flatMap((line) => requiredCommands(line.replace(/^[@:+!]*/, '')));
  const words = commands.flat();
  const unitLines = sectionLines(text, 'Unit');
  const paths = [
    ...inForce('EnvironmentFile').filter(isRequired),
    ...PATH_LISTS.flatMap(inForce)
      .flatMap((list) => list.split(/\s+/))
      .filter(isRequired)
      .map((path) => path.replace(/^\+|:.*/g, '')),
    ...checksInForce(texts)
      .filter((line) => unitLines.includes(line))
      .flatMap((line) => PATH_CHECK.exec(line)?.[1] ?? []),
  ].map(plainPath);

  if (commands.some(runsProgram) || paths.some((path) => PROGRAM.test(path))) return 'the program tsflannel';
  if (
    unitLines.some((line) => DEPENDENCY.test(line)) ||
    [...paths, ...words].some((one) => basename(one) === SERVICE)
  )
    return SERVICE;

  // A directory counts only in a setting, not in a command, because the command may be the one that creates it.
  const inCommands = words.map((word) => plainPath(word.replace(/^(?:[\w-]+=|<)/, '')));
  const path =
    paths.find((one) => loss.directories.includes(one)) ??
    [...paths, ...inCommands].find((one) => isLostFile(one, loss));
  if (path !== undefined) return path;

  const variables = inForce('ExecStart').flatMap(
    (one) => one.replace(GUARDED, '').match(LEASE_VARIABLE) ?? [],
  );
  const variable = variables.find((name) => !loss.keptVariables.includes(name));
  return variable && `${variable} from subnet.env`;
}

/** Whether a setting's failure fails the unit. systemd ignores the failure if the value begins with "-". */
function isRequired(value: string): boolean {
  return !/^[@:+!]*-/.test(value);
}

/** The unit's conditions and assertions. An empty one discards all earlier ones of its kind. */
function checksInForce(texts: readonly string[]): readonly string[] {
  const lines = texts.flatMap((text) => sectionLines(text, 'Unit'));
  return ['Condition', 'Assert'].flatMap((kind) => {
    const checks = lines.filter((line) => line.startsWith(kind));
    return checks.slice(checks.findLastIndex((line) => /^\w+\s*=$/.test(line)) + 1);
  });
}

/** Whether a command runs tsflannel. Any argument counts, as after `timeout 60` or `systemctl start`. */
function runsProgram(command: Command): boolean {
  const name = basename(command.find((word) => !['exec', 'then', 'else', 'do'].includes(word)) ?? '');
  return name === 'tsflannel' || (!TAKES_TEXT.test(name) && command.some((word) => PROGRAM.test(word)));
}

function plainPath(path: string): string {
  const expanded = path.replace(/^(?:%t|\/var\/run)\//, '/run/').replace(/^%S\//, '/var/lib/');
  return environmentFilePath(expanded).replace(/\/+$/, '');
}

/** Whether a path names a file that will be missing. `path` may have wildcards; a class of characters counts as any character. */
function isLostFile(path: string, { files, directories }: Loss): boolean {
  if (files.includes(path) || directories.some((directory) => path.startsWith(`${directory}/`))) return true;
  const literal = path.replace(/\[[^\]]+\]/g, '?').replace(/[^\w*?]/g, '\\$&');
  const pattern = new RegExp(`^${literal.replaceAll('?', '[^/]').replace(/\*+/g, '[^/]*')}$`);
  return files.some((file) => pattern.test(file));
}
