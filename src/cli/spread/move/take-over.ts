/** The steps of a move on the old host: stop the containers, copy their data, and remove them. */
import { deadline } from '../../../lib/async/deadline.ts';
import { pollUntil } from '../../../lib/async/poll.ts';
import { EXIT, messageOf, shortList, TsflannelError } from '../../../lib/errors.ts';
import { DEFAULT_WAIT_MS } from '../../options.ts';
import { rejectConflicts } from '../placement.ts';
import { type Mover, type Source, writerConflicts } from './check.ts';
import { copyParts, type StagedPart } from './copy.ts';
import { requireUnusedDestinations } from './install.ts';
import type { Journal } from './journal.ts';
import { servicesOf } from './pending.ts';
import type { OldContainer } from './record.ts';
import { isUntouched } from './resume.ts';
import { discardStaging, provideStaging } from './staging.ts';

const KILLED_EXIT_CODE = 137;
/** How long to wait for this host's agent to list the old containers as stopped, which normally takes two seconds. */
const STOP_SEEN_MS = 15_000;
const POLL_MS = 200;

/**
 * Stops the old containers, and brings the move to the phase `copied`. If that fails or is interrupted, it starts them
 * again, and throws a TsflannelError that says how things stand.
 */
export async function stopAndCopy(run: Mover, journal: Journal): Promise<void> {
  using interruption = listenForSignals();
  /** The containers whose stop request has not returned. Docker still stops them even if the connection is lost. */
  const stopping = new Set<OldContainer>();
  try {
    await journal.update({});
    const staged: StagedPart[] = [];
    for (const part of journal.move.parts)
      staged.push({ part, path: await provideStaging(run.docker, part) });

    const containers: OldContainer[] = [];
    for (const container of journal.move.containers) {
      stopping.add(container);
      containers.push(await stop(run, journal.move.host, container, interruption.signal));
      stopping.delete(container);
    }
    const { now: begunAt } = await run.oldHost.engine();
    const parts = await copyParts(run, journal.move, staged, interruption.signal);
    await journal.update({ phase: 'copied', begunAt, containers, parts });
    await requireCurrentCopy(run, journal, containers);
    interruption.signal.throwIfAborted();
  } catch (error) {
    const cause = interruption.signal.aborted ? moveError('The move was interrupted.') : error;
    throw withOutcome(cause, await rollBack(run, journal, stopping));
  }
}

/**
 * Returns a signal that aborts on SIGINT, SIGTERM or SIGHUP. A second SIGINT ends the process at once. The other two
 * never do, because a closing terminal sends several.
 */
function listenForSignals(): Disposable & { readonly signal: AbortSignal } {
  const controller = new AbortController();
  const abort = (): void => controller.abort();
  process.once('SIGINT', abort).on('SIGTERM', abort).on('SIGHUP', abort);
  return {
    signal: controller.signal,
    [Symbol.dispose]: () => void process.off('SIGINT', abort).off('SIGTERM', abort).off('SIGHUP', abort),
  };
}

async function stop(
  { context, oldHost }: Mover,
  host: string,
  old: OldContainer,
  signal: AbortSignal,
): Promise<OldContainer> {
  if (old.wasRunning) context.output.remark(`Stopping ${old.name} on ${host}`);
  await oldHost.stop(old.id, signal);
  const { startedAt, exitCode } = await oldHost.container(old.id);
  if (old.wasRunning && exitCode === KILLED_EXIT_CODE)
    context.output.remark(
      `${old.name} did not stop within its stop_grace_period, and was killed. Its data is as after a crash.`,
    );
  return { ...old, startedAt };
}

/**
 * Checks, just before the old containers are removed, that nothing has written to the data, and nothing uses its
 * destination.
 */
export async function requireCurrentCopy(
  run: Mover,
  journal: Journal,
  containers: readonly OldContainer[],
): Promise<void> {
  const { move } = journal;
  await requireUntouched(run, move.host, containers);
  const [writers, isSeenStopped] = await Promise.all([
    writerConflicts(run, move),
    pollUntil(() => areListedAsStopped(run, containers), deadline(STOP_SEEN_MS), POLL_MS),
    requireUnusedDestinations(journal),
  ]);
  await requireUntouched(run, move.host, containers);
  rejectConflicts(writers);
  // If SSH has reached a clone of the old host, the container ids match, but the real containers are still running.
  if (!isSeenStopped)
    throw moveError(
      `The agent on ${move.host} still reports a container as running that was stopped on ${run.oldHost.destination}.`,
      'Make sure that this is the same machine, and not a clone of it.',
    );
}

async function requireUntouched(
  { oldHost }: Mover,
  host: string,
  containers: readonly OldContainer[],
): Promise<void> {
  for (const old of containers)
    if (!isUntouched(old, await oldHost.container(old.id)))
      throw moveError(`${old.name} was started on ${host} during the move, so the copy is outdated.`);
}

async function areListedAsStopped({ context }: Mover, containers: readonly OldContainer[]): Promise<boolean> {
  const listed = await context.ask('applications', { withConnections: false }, DEFAULT_WAIT_MS);
  return !listed.containers.some(
    ({ id, state, stale }) =>
      id && !stale && state !== 'stopped' && containers.some((old) => old.id.startsWith(id)),
  );
}

/** Removes the old containers that are left, and makes sure that they stay away. From here on, the move can only go forward. */
export async function removeOldContainers(
  { context, oldHost }: Mover,
  { plan, move }: Journal,
  source: Source,
  containers: readonly OldContainer[],
): Promise<void> {
  for (const { id, name } of containers) {
    await oldHost.remove(id);
    context.output.remark(`Removed ${name} on ${source.host}.`);
  }
  await oldHost.flush(source.engine);
  // List the containers again, because `flush` never reports a failure. If the old host lost power before the flush,
  // this request fails or finds a removed container again.
  const present = await oldHost.containers(plan.placement.name);
  const returned = present.find(({ service }) => servicesOf(move).includes(service));
  if (returned !== undefined)
    throw moveError(`${returned.name} has returned on ${source.host}, so the copy may be outdated.`);
}

/**
 * Starts the old containers again, and discards the copy. Returns the text that tells the user the resulting state and
 * what to do next.
 */
async function rollBack(
  { docker, oldHost }: Mover,
  journal: Journal,
  stopping: ReadonlySet<OldContainer>,
): Promise<Outcome> {
  const { host, containers, parts, phase } = journal.move;
  const running = containers.filter(({ wasRunning }) => wasRunning).toReversed();
  const names = running.map(({ name }) => name);
  const ignore = (): void => undefined; // the next attempt cleans up, and the first error matters more
  const restart = async (): Promise<void> => {
    for (const { id } of stopping) await oldHost.stop(id, new AbortController().signal);
    for (const { id } of running) await oldHost.start(id);
  };
  try {
    // Tries twice, because the first request may go to the SSH session that Ctrl-C or the failure has ended.
    await restart().catch(restart);
  } catch {
    if (phase === 'copying') await discardStaging(docker, parts).catch(ignore);
    return {
      text: `${shortList(names)} may be stopped on ${host}, which still has all data.`,
      fix: `Repeat the command to complete the move. Until then, "docker start ${names.join(' ')}" on ${host} ends the downtime.`,
    };
  }
  await journal.cancel().catch(ignore);
  const state =
    names.length === 0
      ? 'Nothing has moved.'
      : `Nothing has moved, and ${shortList(names)} runs on ${host} again.`;
  return { text: state, fix: 'Repeat the command to try again.' };
}

export interface Outcome {
  readonly text: string;
  readonly fix: string;
}

/** Wraps `error` in a TsflannelError that also says in which state the move was left, and what to do next. */
export function withOutcome(error: unknown, { text, fix }: Outcome): TsflannelError {
  const { refusal } =
    error instanceof TsflannelError ? error : moveError(`The move failed: ${messageOf(error).trim()}.`);
  return new TsflannelError(
    { ...refusal, text: `${refusal.text}\n${text}`, fix: `${refusal.fix}\n${fix}`.trim() },
    { cause: error },
  );
}

function moveError(text: string, fix = ''): TsflannelError {
  return TsflannelError.of('move-failed', EXIT.failed, text, fix);
}
