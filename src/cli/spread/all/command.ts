/** `spread --all`: connects deploy.ts to this host's project, the user's terminal and the other hosts. */
import { realpath } from 'node:fs/promises';
import { dirname } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import { EXIT, TsflannelError } from '../../../lib/errors.ts';
import { Context } from '../../context.ts';
import { DEFAULT_WAIT_MS, type Environment, Flags } from '../../options.ts';
import { Output } from '../../text/output.ts';
import { usageError } from '../../usage-errors.ts';
import { Docker } from '../host/docker.ts';
import { loadProfiles, withoutOverride } from '../host/survey.ts';
import { OldHost } from '../move/old-host.ts';
import { CONTAINER_ADDRESSES, readArguments } from '../place.ts';
import { overridePath, type ProjectFiles, readProjectFiles, readStoredPlacement } from '../project/files.ts';
import { wordsOfOverride } from '../project/override.ts';
import { assignmentText, type Placement, place, rejectConflicts } from '../project/placement.ts';
import { keysOf, type Project } from '../project/project.ts';
import { serve } from './channel.ts';
import type { User } from './consent.ts';
import { deploy, type Target } from './deploy.ts';
import { Ledger } from './files/ledger.ts';
import { readReferences } from './files/references.ts';
import { openSource, type Source } from './files/source.ts';
import { Tree } from './files/tree.ts';
import { dataPaths } from './files/usage.ts';
import { Logins } from './logins.ts';
import { onHost } from './texts.ts';
import { Worker } from './worker.ts';

/** The variables that any login has, or that only say how to run Docker. */
const LOGIN_VARIABLE: RegExp = /^(PATH|HOME|PWD|USER|LOGNAME|SHELL|TMPDIR|(DOCKER|XDG|SSH)_.*)$/;

/** Takes the steps that a `spread --all` on another host sends. */
export async function serveDeployment(context: Context): Promise<void> {
  const { stdin, stdout } = context.terminal;
  await serve(stdin, stdout, (remark) => new Worker(withRemarks(context, remark), { isSource: false }));
}

/** Brings all hosts to the placement in `typed`, or to the last one if that is empty. */
export async function deployEverywhere(context: Context, typed: readonly string[]): Promise<void> {
  const { flags, output, terminal } = context;
  const { environment } = terminal;
  const docker = new Docker(environment);
  const { cluster } = await context.ask('status', {}, DEFAULT_WAIT_MS);
  const files = await readProjectFiles(process.cwd(), environment);
  await docker.requireCompose();
  const { enabled, whole } = await loadProfiles(docker, files);
  await requireNoShellVariables(environment, files, enabled);
  const { record, override } = await readStoredPlacement(files, enabled.name);

  const last = typed.length > 0 ? null : lastArguments(override.text);
  const withoutAddress = flags.get(CONTAINER_ADDRESSES) ?? last?.withoutAddress ?? [];
  const run = await readArguments(context, last?.words ?? typed, withoutAddress);
  const placement = place(whole ?? enabled, keysOf(enabled.services), run.assignments, run.thisHost);
  const tree = await Tree.of(await composeDirectory(environment), environment);
  const data = await dataPaths(tree, placement, record, await docker.allContainers());
  const source = await readSource(docker, { tree, placement, data, knowsAllMounts: whole !== null }, files);

  const { data: members } = await context.ask('members', {}, DEFAULT_WAIT_MS);
  const { hosts } = await context.ask('applications', { withConnections: false }, DEFAULT_WAIT_MS);
  const unreachable = hosts.filter(({ state }) => state === 'unreachable').map(({ name }) => name);
  using logins = new Logins(context, members);
  const oldSsh = logins.oldHost();
  await using oldHost = oldSsh && new OldHost(oldSsh);
  await using opened = new AsyncDisposableStack();
  const local = withRemarks(context, (text) => output.remark(onHost(run.thisHost, text)));
  const worker = opened.use(new Worker(local, { isSource: true, oldHost }));
  const targets: Target[] = [];
  // One login after the other, because each may ask for a password.
  for (const member of placement.hosts.flatMap((host) => members.find(({ name }) => name === host) ?? [])) {
    const { id, name, role } = member;
    const host =
      name === run.thisHost ? worker : opened.use(await logins.open(member, unreachable.includes(name)));
    targets.push({ id, name, isLearner: role === 'learner', host });
  }

  const report = await deploy({
    placement,
    targets,
    source,
    user: userOf(context),
    cluster: { members: members.map(({ name }) => name), unreachable },
    opening: {
      cluster: cluster.id ?? '',
      project: placement.name,
      directory: tree.directory,
      waitMs: run.waitMs,
    },
    arguments: { words: run.assignments.map(assignmentText), withoutAddress },
    line: run.words,
    lastLine: last?.line ?? null,
    sshWords: logins.words,
    isDryRun: run.isDryRun,
    move: oldHost === undefined ? null : (risks) => worker.move(risks),
  });
  output.report(report);
}

/** The arguments with which an override was written. Throws TsflannelError (exit 2) if there is none. */
function lastArguments(override: string): Record<'line' | 'words' | 'withoutAddress', readonly string[]> {
  const line = wordsOfOverride(override);
  if (line === null)
    throw usageError(
      'This host has no placement of the project yet.',
      'Give one, as in "tsflannel spread --all host-a host-b=db".',
    );
  const option = line.indexOf(`--${CONTAINER_ADDRESSES.name}`);
  if (option < 0) return { line, words: line, withoutAddress: [] };
  return { line, words: line.slice(0, option), withoutAddress: line[option + 1]?.split(',') ?? [] };
}

/** The working directory as Compose names it, which is with the links of PWD. */
async function composeDirectory({ PWD = '' }: Environment): Promise<string> {
  const isCurrent = PWD.startsWith('/') && (await realpath(PWD).catch(() => '')) === process.cwd();
  return isCurrent ? PWD : process.cwd();
}

/** Refuses a project that takes values from the user's shell, because the other hosts would run it without them. */
async function requireNoShellVariables(
  environment: Environment,
  files: ProjectFiles,
  project: Project,
): Promise<void> {
  const plain = Object.fromEntries(Object.entries(environment).filter(([name]) => LOGIN_VARIABLE.test(name)));
  if (isDeepStrictEqual(project, await new Docker(plain).project(withoutOverride(files)).catch(() => null)))
    return;
  rejectConflicts([
    {
      text: "The project uses variables of this shell's environment, which the other hosts do not have.",
      fix: 'Put their values into .env.',
    },
  ]);
}

async function readSource(
  docker: Docker,
  known: {
    readonly tree: Tree;
    readonly placement: Placement;
    readonly data: readonly string[];
    readonly knowsAllMounts: boolean;
  },
  files: ProjectFiles,
): Promise<Source> {
  const { name } = known.placement;
  const override = overridePath(files, name);
  return await openSource({
    ...known,
    references: await readReferences(docker, known.tree.directory, name, files.files),
    versions: (await Ledger.read(dirname(override))).current.versions,
    envBytes: Buffer.from(files.envText(override), files.env.encoding),
    nowMs: Date.now(),
  });
}

function userOf(context: Context): User {
  const withoutYes = new Context({ ...context, flags: new Flags({}, {}) });
  return {
    remark: (text) => context.output.remark(text),
    confirm: (text) => context.confirm(text),
    async confirmInPerson(text) {
      if (context.isInteractive) return await withoutYes.confirm(text);
      const fix =
        'Copy that version to this host, or rename it there. To replace it, run the command on a terminal, because --yes does not.';
      throw TsflannelError.of('not-confirmed', EXIT.unsafe, text, fix);
    },
  };
}

/** A context whose remarks go to a function. */
function withRemarks(context: Context, remark: (text: string) => void): Context {
  const sink = { write: remark };
  return new Context({ ...context, output: new Output(sink, sink, {}, { json: false, stacks: false }) });
}
