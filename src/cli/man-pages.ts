/**
 * Generates the man pages from the tree of commands: tsflannel(1), and one for each command and group, such as
 * tsflannel-member(1). They have no date, so that a package has the same bytes whenever it is built. Pure.
 */
import { EXIT, type ExitCode } from '../lib/errors.ts';
import { type CommandGroup, type CommandSpec, type CommandTree, nameOf } from './command-tree.ts';
import { optionGroups } from './option-groups.ts';
import { DEFAULT_DATA_DIR, DEFAULT_RUN_DIR, type OptionHelp } from './options.ts';

const EXIT_MEANINGS: Readonly<Record<ExitCode, string>> = {
  [EXIT.ok]: 'success; from status: healthy',
  [EXIT.failed]: 'failed',
  [EXIT.usage]: 'invalid usage or configuration',
  [EXIT.degraded]: 'from status: something is wrong, but the data plane works',
  [EXIT.noQuorum]: 'no quorum',
  [EXIT.noAgent]: 'no agent is running on this host',
  [EXIT.refused]: 'authentication or authorisation failed',
  [EXIT.conflict]: 'conflict with an existing resource',
  [EXIT.timeout]: 'timed out',
  [EXIT.unsafe]: 'unsafe; needs --yes',
};

const FILES: readonly (readonly [path: string, what: string])[] = [
  [DEFAULT_DATA_DIR, 'state and keys of this host'],
  [DEFAULT_RUN_DIR, 'control socket, pid file, and the log of an agent started with --detach'],
  ['/run/flannel/subnet.env', 'the lease of this host, for Docker'],
  ['/etc/default/tsflannel', 'options of the service, as TSFLANNEL_<NAME>=value'],
];

/** The text of each page by its file name, such as `tsflannel-status.1`. */
export function manPages(tree: CommandTree, version: string): ReadonlyMap<string, string> {
  const pages = new Map([['tsflannel.1', overview(tree, version)]]);
  for (const command of tree.commands)
    pages.set(`tsflannel-${nameOf(command)}.1`, commandPage(command, tree, version));
  return pages;
}

function overview(tree: CommandTree, version: string): string {
  return page('tsflannel', 'a container network for Docker hosts', version, [
    ...section('SYNOPSIS', [`.B tsflannel\n${roff('[options] COMMAND [options]')}`]),
    ...section('DESCRIPTION', [
      roff(
        'flannel without etcd: the agents form their own Raft cluster, lease one subnet to each host, and',
      ),
      roff('set up direct routes between the hosts, and VXLAN to hosts behind a router.'),
      '.PP',
      roff(
        '"tsflannel init" creates a cluster on the first host and prints the command that joins the others.',
      ),
    ]),
    ...section('COMMANDS', commandsByTopic(tree)),
    ...section('OPTIONS', tree.options.map(option)),
    ...section(
      'EXIT STATUS',
      Object.entries(EXIT_MEANINGS).map(([code, meaning]) => tagged(`.B ${code}`, meaning)),
    ),
    ...section('ENVIRONMENT', [
      roff(
        'Every option can also be set as the environment variable ' +
          'TSFLANNEL_<NAME>, in upper case with "_" for "-":',
      ),
      roff('--subnet-file is TSFLANNEL_SUBNET_FILE. The command line takes precedence.'),
    ]),
    ...section(
      'FILES',
      FILES.map(([path, what]) => tagged(`.I ${roff(path)}`, what)),
    ),
  ]);
}

function commandsByTopic({ commands }: CommandTree): readonly string[] {
  return commands.flatMap((command, i) => [
    ...(command.topic === commands[i - 1]?.topic ? [] : [`.SS "${roff(command.topic)}"`]),
    tagged(`.BR tsflannel\\-${roff(nameOf(command))} (1)`, command.summary),
  ]);
}

function commandPage(command: CommandSpec | CommandGroup, tree: CommandTree, version: string): string {
  const name = `tsflannel-${nameOf(command)}`;
  const commands = 'usage' in command ? [command] : command.commands;
  const above = 'usage' in command ? 'tsflannel' : `tsflannel ${command.name}`;
  const synopses = commands.map(
    (each) => `.B ${roff(above)} ${roff(nameOf(each))}\n${roff(argumentsOf(each))}`,
  );
  const examples = commands.flatMap((each) => each.examples ?? []);
  return page(name, command.summary, version, [
    ...section('SYNOPSIS', [synopses.join('\n.br\n')]),
    ...('usage' in command
      ? section('OPTIONS', groupedOptions(command.options ?? []))
      : section('COMMANDS', commands.flatMap(subcommand))),
    ...section('GLOBAL OPTIONS', tree.options.map(option)),
    ...section('EXAMPLES', examples.length === 0 ? [] : ['.nf', ...examples.map(roff), '.fi']),
    ...section('SEE ALSO', ['.BR tsflannel (1)']),
  ]);
}

function groupedOptions(all: readonly OptionHelp[]): readonly string[] {
  const groups = optionGroups(all, ({ name }) => name);
  if (groups.length === 1) return all.map(option);
  return groups.flatMap(({ heading, options }) => [`.SS "${roff(heading)}"`, ...options.map(option)]);
}

/** The entry of a command on the page of its group, with its options indented below. */
function subcommand(command: CommandSpec): readonly string[] {
  const options = command.options === undefined ? [] : ['.RS', ...command.options.map(option), '.RE'];
  return [tagged(`.B ${roff(nameOf(command))}`, command.summary), ...options];
}

function argumentsOf({ usage, synopsis, options = [] }: CommandSpec): string {
  if (synopsis !== undefined) return synopsis;
  const [, ...args] = usage.split(' ');
  return [...(options.length > 0 ? ['[options]'] : []), ...args].join(' ') || '[options]';
}

function option({ name, short, hint, valueHint, help }: OptionHelp): string {
  const shortFlag = short === undefined ? '' : `\\-${short}, `;
  const flag = `${shortFlag}\\-\\-${roff(name)}${valueHint === undefined ? '' : `[=${roff(valueHint)}]`}`;
  return tagged(hint === null ? `.B ${flag}` : `.BI "${flag} " "${roff(hint)}"`, help);
}

function tagged(tag: string, text: string): string {
  return `.TP\n${tag}\n${roff(text)}`;
}

function section(title: string, body: readonly string[]): readonly string[] {
  return body.length === 0 ? [] : [`.SH "${title}"`, ...body];
}

function page(name: string, summary: string, version: string, body: readonly string[]): string {
  const head = [
    `.TH "${roff(name.toUpperCase())}" "1" "" "tsflannel ${roff(version)}" "tsflannel"`,
    '.\\" Left-aligned and without hyphenation, which would break options.',
    '.nh',
    '.ad l',
    ...section('NAME', [`${roff(name)} \\- ${roff(summary)}`]),
  ];
  return [...head, ...body, ''].join('\n');
}

/** Escapes text that roff would read as a request, an escape, or a typographic dash or quote. */
function roff(text: string): string {
  return text
    .replaceAll('\\', '\\e')
    .replaceAll('-', '\\-')
    .replaceAll('"', '\\(dq')
    .replaceAll("'", '\\(aq')
    .replaceAll('^', '\\(ha')
    .replaceAll('~', '\\(ti')
    .replace(/^\./, '\\&.');
}
