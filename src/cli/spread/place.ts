/**
 * `spread PLACEMENT`: runs this host's part of a Compose project. Every host runs the same command and reaches the same
 * plan, so the hosts exchange nothing but what `ps` and `network ls` show.
 */
import { listItems } from '../../config/user-input.ts';
import { readPendingMove } from '../../services/data/move-record.ts';
import type { Context } from '../context.ts';
import { DEFAULT_WAIT_MS, type OptionSpec, switchOption } from '../options.ts';
import { Docker } from './host/docker.ts';
import { lockProject, requireUnlocked } from './host/lock.ts';
import { recreationRisks } from './host/own-files.ts';
import { type Spread, survey } from './host/survey.ts';
import { planDespite } from './move/pending.ts';
import { discardMove } from './move/staging.ts';
import { readProjectFiles } from './project/files.ts';
import { assignmentText, parseAssignments } from './project/placement.ts';
import {
  confirmRisks,
  dryRunReport,
  provideNetworks,
  reserveAndStart,
  startReport,
  writePlacement,
} from './start/steps.ts';

/**
 * The default time limit for waiting, which is long enough to type the command on the next host, and for that host to
 * pull its images.
 */
export const WAIT_MS: number = 10 * 60_000;

export const DRY_RUN: OptionSpec<boolean> = switchOption('dry-run', 'only show the plan and the override');
export const CONTAINER_ADDRESSES: OptionSpec<readonly string[]> = {
  name: 'container-addresses',
  hint: 'SERVICE,...',
  help: "let these names resolve to the containers' own addresses, not to a service address",
  expected: 'a list of services',
  parse: listItems,
};
/** A name or an IPv6 address, or a URI. `ssh` would take the port of `HOST:PORT` for a part of the name. */
const SSH_DESTINATIONS: readonly RegExp[] = [
  /^(\w[\w.@-]{0,254}@)?(\w[\w.%-]{0,254}|[\w.]{0,4}:[\w.]{0,4}:[\w.:%-]{0,60})$/,
  /^ssh:\/\/(\w[\w.%-]{0,254}@)?(\w[\w.-]{0,254}|\[[\w.:%-]{2,64}\])(:\d{1,5})?$/,
];
export const DATA_FROM: OptionSpec<string> = {
  name: 'data-from',
  hint: '[USER@]HOST',
  help: 'move the services that arrive here, with their data, from this host over SSH',
  expected: 'a destination of SSH, such as root@host-a, or ssh://USER@HOST:PORT for another port',
  parse: (text) => (SSH_DESTINATIONS.some((pattern) => pattern.test(text)) ? text : undefined),
};

/** The options that only apply to a placement. */
export const PLACEMENT_OPTIONS: readonly OptionSpec<unknown>[] = [DATA_FROM, CONTAINER_ADDRESSES];

export const PLACEMENT_EXAMPLES: readonly string[] = [
  'tsflannel spread host-a host-b=db,redis       host-a gets all other services',
  'tsflannel spread host-a=web host-b=web,db     two replicas of web',
  'tsflannel spread host-a host-b=db --data-from host-a    move db with its data',
];

/** Starts the services that the placement in `words` assigns to this host. */
export async function applyPlacement(context: Context, words: readonly string[]): Promise<void> {
  const destination = context.flags.get(DATA_FROM);
  const run = await readArguments(context, words, context.flags.get(CONTAINER_ADDRESSES) ?? []);
  if (destination === undefined) return await placeWithoutData(run);
  const { placeWithData } = await import('./move/command.ts');
  await placeWithData(run, destination);
}

async function placeWithoutData(run: Spread): Promise<void> {
  const { context, docker } = run;
  const { output, terminal } = context;
  let files = await readProjectFiles(process.cwd(), terminal.environment);
  await docker.requireCompose();
  const facts = await survey(run, files);
  const project = facts.placement.name;
  const pending = await readPendingMove(files.placements, project);
  await using _lock = pending === null || run.isDryRun ? null : await lockProject(files.directory);
  if (pending === null && !run.isDryRun) await requireUnlocked(files.directory);
  let plan = planDespite(pending, facts);
  plan = { ...plan, risks: [...plan.risks, ...(await recreationRisks(docker, plan, files))] };
  for (const notice of plan.notices) output.remark(notice);
  if (run.isDryRun) return output.report(dryRunReport(plan, files));
  await confirmRisks(context, plan.risks);

  if (await provideNetworks(run, plan)) {
    // Plan again: the networks now have addresses, and anything else may have changed during the wait.
    const confirmed = plan.risks;
    files = await readProjectFiles(process.cwd(), terminal.environment);
    plan = planDespite(pending, await survey(run, files));
    await confirmRisks(context, plan.risks, confirmed);
  }
  await writePlacement(run, plan, files);
  if (pending !== null) await discardMove(docker, files.placements, project, pending);
  await reserveAndStart(run, plan);
  output.report(startReport(plan, files));
}

export async function readArguments(
  context: Context,
  words: readonly string[],
  withoutAddress: readonly string[],
): Promise<Spread> {
  const { flags, output, terminal } = context;
  const waitMs = context.timeoutMs(WAIT_MS);
  const { node } = await context.ask('status', {}, DEFAULT_WAIT_MS);
  const { data: members } = await context.ask('members', {}, DEFAULT_WAIT_MS);
  const assignments = parseAssignments(words, members);
  const options =
    withoutAddress.length > 0 ? [`--${CONTAINER_ADDRESSES.name}`, withoutAddress.join(',')] : [];
  // `spread` removes no orphan, not even if `.env` asks Compose to.
  const environment = { ...terminal.environment, COMPOSE_REMOVE_ORPHANS: 'false' };
  return {
    context,
    docker: new Docker(environment, (line) => output.remark(line)),
    assignments,
    thisHost: members.find(({ id }) => id === node.id)?.name ?? node.name,
    words: [...assignments.map(assignmentText), ...options],
    withoutAddress,
    isDryRun: flags.isOn(DRY_RUN),
    waitMs,
  };
}
