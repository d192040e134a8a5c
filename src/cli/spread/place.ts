/**
 * `spread PLACEMENT`: runs this host's part of a Compose project. Every host runs the same command and reaches the same
 * plan, so the hosts exchange nothing but what `ps` and `network ls` show.
 */
import { listItems } from '../../config/user-input.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { pollUntil } from '../../lib/async/poll.ts';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import type { Context } from '../context.ts';
import { DEFAULT_WAIT_MS, type OptionSpec, switchOption } from '../options.ts';
import { table } from '../text/format.ts';
import type { Report } from '../text/output.ts';
import { Docker } from './docker.ts';
import { changesFiles, overridePath, type ProjectFiles, readProjectFiles, writeFiles } from './files.ts';
import { creationCommand } from './networks.ts';
import { OVERRIDE_FILE } from './override.ts';
import { assignmentText, enabledServices, localServices, parseAssignments } from './placement.ts';
import { deviation, type Plan, planSpread } from './plan.ts';
import { keysOf } from './project.ts';
import { updateReservations } from './reserve.ts';
import { POLL_MS, startServices } from './start.ts';
import { type Spread, survey } from './survey.ts';

/** Long enough to type the command on the next host, and for that host to pull its images. */
export const WAIT_MS: number = 10 * 60_000;

export const DRY_RUN: OptionSpec<boolean> = switchOption('dry-run', 'only show the plan and the override');
const CONTAINER_ADDRESSES: OptionSpec<readonly string[]> = {
  name: 'container-addresses',
  hint: 'SERVICE,...',
  help: "let these names resolve to the containers' own addresses, not to a service address",
  expected: 'a list of services',
  parse: listItems,
};

/** The options that only apply to a placement. */
export const PLACEMENT_OPTIONS: readonly OptionSpec<unknown>[] = [CONTAINER_ADDRESSES];

export const PLACEMENT_EXAMPLES: readonly string[] = [
  'tsflannel spread host-a host-b=db,redis       host-a gets all other services',
  'tsflannel spread host-a=web host-b=web,db     two replicas of web',
];

/** Starts the services that the placement in `words` assigns to this host. */
export async function applyPlacement(context: Context, words: readonly string[]): Promise<void> {
  const { output, terminal } = context;
  const run = await readArguments(context, words);
  let files = await readProjectFiles(process.cwd(), terminal.environment);
  await run.docker.requireCompose();
  let plan = planSpread(await survey(run, files));
  for (const notice of plan.notices) output.remark(notice);
  if (run.isDryRun) return output.report(dryRunReport(plan, files));
  await confirmRisks(context, plan.risks);

  if (await provideNetworks(run, plan)) {
    // The networks now have addresses, and anything else may have changed during the wait.
    const confirmed = plan.risks;
    files = await readProjectFiles(process.cwd(), terminal.environment);
    plan = planSpread(await survey(run, files));
    await confirmRisks(
      context,
      plan.risks.filter((risk) => !confirmed.includes(risk)),
    );
  }
  await writeFiles(plan, files, () => requireEffect(run, plan));
  await reserveAndStart(run, plan);
  const started = keysOf(localServices(plan.placement)).join(', ') || 'nothing';
  const text = `Started ${started} of project ${plan.placement.name} on ${run.thisHost}.`;
  output.report({ document: documentOf(plan, files), text: `${placementTable(plan)}\n\n${text}` });
}

async function readArguments(context: Context, words: readonly string[]): Promise<Spread> {
  const { flags, output, terminal } = context;
  const waitMs = context.timeoutMs(WAIT_MS);
  const withoutAddress = flags.get(CONTAINER_ADDRESSES) ?? [];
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

async function confirmRisks(context: Context, risks: readonly string[]): Promise<void> {
  if (risks.length > 0) await context.confirm(risks.join('\n'));
}

/** Creates the missing networks, or on a learner waits for them. Returns false if all were ready. */
async function provideNetworks({ context, docker, waitMs }: Spread, plan: Plan): Promise<boolean> {
  const { output } = context;
  const unready = async (): Promise<readonly string[]> => {
    const { networks = [] } = await context.ask('status', {}, DEFAULT_WAIT_MS);
    const inDocker = await docker.networks();
    const ready = networks.filter(({ name, state }) => state === 'ready' && inDocker.includes(name));
    return plan.replacements
      .map(({ name }) => name)
      .filter((name) => !ready.some((each) => each.name === name));
  };
  const missing = plan.replacements.filter(({ existing }) => existing === undefined);
  if (missing.length === 0 && (await unready()).length === 0) return false;

  const commands = missing.map(creationCommand).join(' && ');
  const onVoter = `Run the same "tsflannel spread" on a voter. If none of its hosts is a voter, run "${commands}" on a voter.`;
  const needsVoter = plan.cluster.isLearner && missing.length > 0;
  if (needsVoter) output.remark(`Waiting for the networks, which a learner cannot create. ${onVoter}`);
  else if (missing.length === 0)
    output.remark(`Waiting for the network ${(await unready()).join(', ')} on this host`);
  for (const { name, internal } of needsVoter ? [] : missing) {
    const created = await context.ask(
      'networkCreate',
      { name, internal, subnet: null, ifNeeded: true },
      DEFAULT_WAIT_MS,
    );
    if (created.changed) output.remark(`Created network ${name} (${created.subnet}).`);
  }
  if (await pollUntil(async () => (await unready()).length === 0, deadline(waitMs), POLL_MS)) return true;
  const text = `Network ${(await unready()).join(', ')} is not ready on this host.`;
  throw TsflannelError.of('timed-out', EXIT.timeout, text, needsVoter ? onVoter : 'See "tsflannel status".');
}

async function reserveAndStart(run: Spread, plan: Plan): Promise<void> {
  const { context, docker } = run;
  const remark = (text: string): void => context.output.remark(text);
  for (const name of plan.leftovers) {
    await docker.removeContainer(name);
    remark(`Removed ${name}, which Compose created without ${OVERRIDE_FILE} and which has never run.`);
  }
  // The start may fail or be interrupted, so the names that are free are reserved first.
  let warnings = await updateReservations(docker, plan);
  try {
    await startServices({ ...run, ask: context.ask.bind(context), remark }, plan);
    // The project's containers have now left their original networks.
    if (warnings.length > 0) warnings = await updateReservations(docker, plan);
  } finally {
    for (const warning of warnings) remark(warning);
  }
  if (plan.reservations.length > 0 && warnings.length === 0)
    remark(
      `Reserved the network ${plan.reservations.join(', ')} as a safeguard: if you start Compose here without ${OVERRIDE_FILE}, it fails instead of running a second database.`,
    );
}

/** Unless plain Compose sees the plan, it would start remote services here. */
async function requireEffect({ docker }: Spread, plan: Plan): Promise<void> {
  const difference = deviation(plan, await docker.project());
  if (difference === null) return;
  const fix = 'Check the COMPOSE_ variables in .env and in the environment.';
  throw TsflannelError.of(
    'compose-failed',
    EXIT.failed,
    `Despite ${OVERRIDE_FILE}, Compose ${difference}.`,
    fix,
  );
}

function placementTable({ placement }: Plan): string {
  const rows = enabledServices(placement).map(({ key, hosts }) => [key, hosts.join(', ')]);
  return table(['SERVICE', 'HOSTS'], rows);
}

function documentOf(plan: Plan, files: ProjectFiles): object {
  const { placement, replacements, override, risks, notices } = plan;
  return {
    project: placement.name,
    host: placement.thisHost,
    services: enabledServices(placement).map(({ key, hosts }) => ({ name: key, hosts })),
    networks: replacements.map(({ name, internal }) => ({ name, internal })),
    override,
    changed: changesFiles(plan, files),
    risks,
    notices,
  };
}

function dryRunReport(plan: Plan, files: ProjectFiles): Report {
  const missing = plan.replacements.filter(({ existing }) => existing === undefined);
  const steps = [
    ...missing.map((replacement) => `Would run "${creationCommand(replacement)}".`),
    ...plan.leftovers.map((name) => `Would remove ${name}, which has never run.`),
    ...plan.reservations.map((name) => `Would reserve the network ${name}.`),
    `Would list ${overridePath(files, plan.placement.name)} in COMPOSE_FILE in .env, with this content:`,
  ];
  return {
    document: documentOf(plan, files),
    text: [placementTable(plan), steps.join('\n'), plan.override].join('\n\n'),
    warning: plan.risks.length > 0 ? ['This needs --yes:', ...plan.risks].join('\n') : undefined,
  };
}
