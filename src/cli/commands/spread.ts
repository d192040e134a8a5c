/** `spread`: runs a Compose project across hosts, takes this host out of one, or returns one to plain Compose. */
import type { CommandSpec } from '../command-tree.ts';
import { switchOption, WORKER_VARIABLE, YES } from '../options.ts';
import { ALL, SSH_OPTIONS } from '../spread/all/options.ts';
import { leaveProject } from '../spread/exit/leave.ts';
import { undoSpread } from '../spread/exit/undo.ts';
import { lockProject } from '../spread/host/lock.ts';
import { applyPlacement, DRY_RUN, PLACEMENT_EXAMPLES, PLACEMENT_OPTIONS, WAIT_MS } from '../spread/place.ts';
import { usageError } from '../usage-errors.ts';

const LEAVE = switchOption('leave', 'take this host out of the project, and keep its data');
const UNDO = switchOption('undo', 'return to plain Compose, on the host that has all services');

export const spread: CommandSpec = {
  usage: 'spread [host...]',
  synopsis: 'HOST[=SERVICE,...]... | --all | --leave | --undo',
  summary: 'run a Compose project across hosts; --all acts on every host',
  options: [
    ALL,
    DRY_RUN,
    ...PLACEMENT_OPTIONS,
    ...SSH_OPTIONS,
    LEAVE,
    UNDO,
    { ...YES, help: 'continue although data stays behind, or mounts, ports or files change' },
  ],
  timeoutHelp: `how long to wait for a network, a dependency, a pre_stop hook or a started service (default ${WAIT_MS / 60_000}m)`,
  examples: [
    'tsflannel spread --all host-a host-b=db       deploy on both hosts over SSH',
    'tsflannel spread --all                        update, with the last placement',
    ...PLACEMENT_EXAMPLES,
    'tsflannel spread --leave                      on a host that is no longer used',
    'tsflannel spread --undo                       on the last host of the project',
  ],
  async run(context, words) {
    const { flags, argv, terminal } = context;
    if (terminal.environment[WORKER_VARIABLE] === '1')
      return await (await import('../spread/all/command.ts')).serveDeployment(context);
    // TSFLANNEL_ALL does not count, because it may be set for `status`.
    const isAll = flags.isOn(ALL) && argv.includes(`--${ALL.name}`);
    const stray = isAll
      ? undefined
      : SSH_OPTIONS.find(({ name }) => argv.some((word) => word.split('=')[0] === `--${name}`));
    if (stray !== undefined) throw usageError(`--${stray.name} needs --${ALL.name}.`);
    const [mode, secondMode] = [LEAVE, UNDO].filter((option) => flags.isOn(option)).concat(isAll ? ALL : []);
    if (mode === ALL)
      return await (await import('../spread/all/command.ts')).deployEverywhere(context, words);
    if (mode === undefined) {
      if (words.length === 0) throw usageError("Missing required argument 'host'.");
      return await applyPlacement(context, words);
    }
    const other = secondMode ?? PLACEMENT_OPTIONS.find(({ name }) => flags.texts(name) !== undefined);
    if (other !== undefined) throw usageError(`--${mode.name} cannot be combined with --${other.name}.`);
    if (words.length > 0)
      throw usageError(
        `--${mode.name} takes no host or placement, because it acts on this host.`,
        `Give --${mode.name} without a host, in the project's directory on the host that you mean.`,
      );
    // Lock the project. Otherwise a concurrent `spread` that moves a service would lose its saved progress.
    await using _lock = flags.isOn(DRY_RUN) ? null : await lockProject(process.cwd());
    await (mode === LEAVE ? leaveProject(context) : undoSpread(context));
  },
};
