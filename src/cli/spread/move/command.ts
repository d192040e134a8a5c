/**
 * `spread PLACEMENT --data-from HOST`: moves the arriving services here with their data. The order of the steps is what
 * keeps the data safe if the command is killed, or either host loses power:
 *
 * 1. Check, ask, get the images, and create the networks (check.ts).
 * 2. Stop the old containers, and copy their data into staging directories (take-over.ts).
 * 3. Remove the old containers. A stopped container with `restart: always` would return at a boot.
 * 4. Rename the copies into place. Meanwhile a line in the override file makes plain Compose fail (install.ts).
 * 5. Write the placement, delete the record of the move, and start.
 */
import { EXIT, shortList, TsflannelError } from '../../../lib/errors.ts';
import { readProjectFiles } from '../files.ts';
import { creationCommand } from '../networks.ts';
import { buildersOf } from '../override.ts';
import { localServices } from '../placement.ts';
import { imageOf, keysOf } from '../project.ts';
import {
  confirmRisks,
  dryRunReport,
  provideNetworks,
  reserveAndStart,
  startReport,
  writePlacement,
} from '../steps.ts';
import { type Spread, withoutOverride } from '../survey.ts';
import { type Checked, checkMove, type Move, type Mover } from './check.ts';
import { installCopies } from './install.ts';
import { Journal } from './journal.ts';
import { lockProject } from './lock.ts';
import { OldHost } from './old-host.ts';
import { servicesOf } from './pending.ts';
import { Ssh } from './ssh.ts';
import { discardMove, discardStaging } from './staging.ts';
import { removeOldContainers, requireCurrentCopy, stopAndCopy, withOutcome } from './take-over.ts';
import { delegatedNetworks, moveDocument, moveRisks, nextSteps, REMINDER, summaryOf } from './texts.ts';

/**
 * Moves the arriving services here with their data, and starts the placement. `destination` is the old host, as an
 * argument of `ssh`.
 */
export async function placeWithData(spread: Spread, destination: string): Promise<void> {
  const { context, docker, isDryRun } = spread;
  const { output, terminal } = context;
  await docker.requireCompose();
  await using _lock = isDryRun ? null : await lockProject(process.cwd());
  using ssh = new Ssh(destination, terminal.environment, context.isInteractive);
  const stamp = new Date()
    .toISOString()
    .replace(/[-:]|\..*/g, '')
    .replace('T', '-');
  const run: Mover = { ...spread, oldHost: new OldHost(ssh), stamp, sizes: new Map() };

  const shown = await checkMove(run);
  for (const notice of shown.plan.notices) output.remark(notice);
  if (isDryRun) return reportDryRun(run, shown);
  output.remark(summaryText(run, shown));
  await confirmRisks(context, risksOf(shown));
  await provideImages(run, shown);
  await provideNetworks(run, shown.plan, await createOnOldHost(run, shown));

  // Check again, because the networks now have addresses, and anything else may have changed during the wait.
  const checked = await checkMove(run);
  await confirmRisks(context, risksOf(checked), risksOf(shown));
  if (checked.move === null) await startWithoutMove(run, checked);
  else await moveAndStart(run, checked, checked.move);
}

function risksOf({ plan, move }: Checked): readonly string[] {
  return move === null ? plan.risks : [...moveRisks(plan, move), ...plan.risks];
}

function summaryText({ oldHost }: Mover, { plan, move }: Checked): string {
  return move === null
    ? `No service has data to move here from ${oldHost.destination}.`
    : summaryOf(plan, move);
}

function reportDryRun(run: Mover, checked: Checked): void {
  const { plan, files, move } = checked;
  const { document, text, warning } = dryRunReport({ ...plan, risks: risksOf(checked) }, files);
  run.context.output.report({
    document: { ...document, move: move && moveDocument(plan, move) },
    text: `${summaryText(run, checked)}\n\n${text}`,
    warning,
  });
}

/** Pulls or builds the missing images now, so that neither the wait nor a failure adds to the downtime. */
async function provideImages({ docker }: Mover, { plan, files, move }: Checked): Promise<void> {
  if (move === null) return;
  for (const service of localServices(plan.placement)) {
    const image = imageOf(plan.placement, service);
    const isMissing = async (): Promise<boolean> => (await docker.imageVolumes(image)) === null;
    const run = (...words: string[]): Promise<void> => docker.compose(words, withoutOverride(files));
    const builders = keysOf(buildersOf(plan.placement, service));
    if (await isMissing())
      await run('pull', ...(builders.length > 0 ? ['--ignore-pull-failures'] : []), '--', service.key);
    if (builders.length > 0 && (await isMissing())) await run('build', '--', ...builders);
    if (await isMissing())
      throw TsflannelError.of(
        'compose-failed',
        EXIT.failed,
        `This host lacks the image ${image} of ${service.key}.`,
        'Pull, build or load it, then run the command again.',
      );
  }
}

/** Has the old host create the networks that this host, as a learner, cannot. Returns the names of those created. */
async function createOnOldHost(
  { context, oldHost }: Mover,
  { plan, move }: Checked,
): Promise<readonly string[]> {
  if (move?.record.phase !== 'copying') return [];
  const created: string[] = [];
  for (const network of delegatedNetworks(plan)) {
    if (!(await oldHost.tryAsRoot(creationCommand(network)))) break;
    context.output.remark(`Created network ${network.name} through ${move.record.host}.`);
    created.push(network.name);
  }
  return created;
}

async function startWithoutMove(run: Mover, { plan, files, earlier }: Checked): Promise<void> {
  await writePlacement(run, plan, files);
  if (earlier !== null) await discardMove(run.docker, files.placements, plan.placement.name, earlier);
  await reserveAndStart(run, plan);
  const { document, text } = startReport(plan, files);
  run.context.output.report({ document: { ...document, move: null }, text: `${text}\n\n${REMINDER}` });
}

async function moveAndStart(run: Mover, { plan, files, earlier }: Checked, move: Move): Promise<void> {
  const { context, docker } = run;
  const { record, site, source } = move;
  const journal = new Journal(plan, files, site, record);
  const services = shortList(servicesOf(record));
  const remaining = record.containers.filter((old) => source?.containers.some(({ id }) => id === old.id));
  if (record.phase === 'copying') {
    await discardStaging(docker, earlier?.parts ?? []);
    await stopAndCopy(run, journal);
  }

  try {
    if (source !== null && record.phase !== 'copying') await requireCurrentCopy(run, journal, remaining);
    if (source !== null) await removeOldContainers(run, journal, source, remaining);
    await installCopies(run, journal);
    // Reads the files again, because `installCopies` has changed `.env`.
    await writePlacement(run, plan, await readProjectFiles(files.directory, context.terminal.environment));
    await discardMove(docker, files.placements, plan.placement.name, journal.move);
  } catch (error) {
    const text = `The move has not finished, and ${services} may be down. ${record.host} still has all data.`;
    throw withOutcome(error, { text, fix: 'Repeat the command to complete the move.' });
  }

  const steps = nextSteps(plan, move);
  await reserveAndStart(run, { ...plan, leftovers: [] }).catch((error: unknown) => {
    throw withOutcome(error, { text: `The data of ${services} is on this host now.`, fix: steps });
  });
  const { document, text } = startReport(plan, files);
  const done = { ...move, record: { ...record, parts: journal.move.parts } };
  context.output.report({
    document: { ...document, move: moveDocument(plan, done) },
    text: `${text}\n\n${steps}`,
  });
}
