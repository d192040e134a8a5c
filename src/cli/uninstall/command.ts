/**
 * `uninstall`: runs the steps of `leave`, `down --purge`, `service uninstall` and the installer's removal in order. It
 * finds all obstacles before it changes anything. Each step can be repeated and the program is removed last, so repeating
 * an interrupted command completes it without any saved progress.
 */
import { existsSync } from 'node:fs';
import type { TeardownResult } from '../../agent/control/local-api.ts';
import { nodeDirectory } from '../../cluster/state/leases/node-record.ts';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import type { CommandSpec } from '../command-tree.ts';
import type { Context } from '../context.ts';
import { YES } from '../options.ts';
import { stopAgent } from '../start/agent-stop.ts';
import { withServiceDocker } from '../start/service-defaults.ts';
import { wrap } from '../text/wrap.ts';
import { findDeparture } from './departure.ts';
import { placementObstacles, removeDirectories } from './directories.ts';
import { removeNetworks, surveyDocker } from './docker.ts';
import { programStays } from './installation.ts';
import { type Plan, planText, rejectObstacles } from './plan.ts';
import type { Uninstaller } from './uninstaller.ts';

export const uninstall: CommandSpec = {
  usage: 'uninstall',
  summary:
    'leave the cluster and remove tsflannel from this host; the last host deletes the cluster. Containers and volumes stay',
  options: [{ ...YES, help: 'do not ask before uninstalling' }],
  examples: [
    'tsflannel uninstall          shows the plan and asks',
    'tsflannel uninstall --yes    for scripts',
  ],
  async run(given) {
    const uninstaller = await given.deps.uninstaller();
    requireOrdinaryHost(given, uninstaller);
    const context = await withServiceDocker(given);
    const plan = await confirmedPlan(context, uninstaller);

    const left = plan.departure === 'leave' ? await context.ask('leave', { yes: false }) : null;
    await stopAgent(context, { disable: true });
    const { removed, stays } = await removeAll(context, plan, uninstaller);

    const deletedCluster = plan.departure === 'delete';
    const lines = [
      ...(left === null ? [] : [`${left.node.name} has left the cluster.`]),
      ...(deletedCluster ? ['Deleted the cluster.'] : []),
      wrap(`Removed ${removed.length === 0 ? 'nothing' : removed.join(', ')}.`),
      ...(stays.length === 0 ? ['tsflannel is uninstalled.'] : ['', 'What remains:']),
      ...stays.map((text) => `  - ${text}`),
    ];
    context.output.report({
      document: { left, deletedCluster, removed, stays, changed: removed.length > 0 },
      text: lines.join('\n'),
    });
  },
};

function requireOrdinaryHost({ directories }: Context, { installation, isRoot }: Uninstaller): void {
  const elsewhere = (text: string, page: string): TsflannelError =>
    TsflannelError.of('cannot-uninstall', EXIT.conflict, `${text} Nothing was changed.`, `Follow ${page}.`);

  if (existsSync(nodeDirectory(directories.runDir)))
    throw elsewhere('Kubernetes runs the agent of this node.', 'docs/guides/kubernetes.md#remove');
  if (installation.kind === 'image')
    throw elsewhere('This program runs from the container image.', 'docs/guides/removing.md#container-image');
  if (!isRoot)
    throw TsflannelError.of(
      'permission-denied',
      EXIT.failed,
      'Uninstalling needs root.',
      'Run "sudo tsflannel uninstall".',
    );
}

async function confirmedPlan(context: Context, uninstaller: Uninstaller): Promise<Plan> {
  const plan = await makePlan(context, uninstaller);
  if (context.flags.isOn(YES)) {
    // With --json the notes on what stays in Docker are printed too: if this command is interrupted after deleting the
    // data, a second one cannot work them out.
    if (context.output.json) context.output.remark(plan.docker.stays.join('\n'));
    else context.output.remark(`${planText(plan)}\n\n`);
    return plan;
  }

  await context.confirm(planText(plan));
  // Plans again, because the host may have changed while the prompt was waiting.
  const current = await makePlan(context, uninstaller);
  return current.departure === plan.departure ? current : await confirmedPlan(context, uninstaller);
}

/** Works out what `uninstall` will do, and changes nothing. Throws TsflannelError (exit 7) if there are obstacles. */
async function makePlan(context: Context, uninstaller: Uninstaller): Promise<Plan> {
  const [departure, docker] = await Promise.all([
    findDeparture(context, uninstaller),
    surveyDocker(context, uninstaller),
  ]);
  const isBlocked = typeof departure !== 'string';
  rejectObstacles([
    // List spread Compose projects first: their fixes save their data, so they must precede the advice to remove
    // containers.
    ...(await placementObstacles(context.root)),
    ...docker.obstacles,
    ...(isBlocked ? [departure] : []),
    ...(await uninstaller.findObstacles()),
  ]);
  return {
    departure: isBlocked ? 'none' : departure,
    dataDir: context.directories.dataDir,
    docker: docker.plan,
    installation: uninstaller.installation,
  };
}

/** Removes the networks, the host's rules and data, the service and the program. The agent must have stopped. */
async function removeAll(context: Context, plan: Plan, uninstaller: Uninstaller): Promise<TeardownResult> {
  const { directories, deps, services } = context;
  // The networks are removed first, because the teardown keeps the firewall rules of any bridge that still exists.
  const networks = await removeNetworks(context, plan.docker);
  const log = await context.log('warn');
  const host = await deps.teardown({ ...directories, purge: true, isUninstalling: true, log });
  const service = await uninstaller.removeService(services);
  const stays = [
    ...host.stays,
    ...plan.docker.stays,
    ...service.stays,
    ...(await removeDirectories(context.root, directories.runDir)),
    ...programStays(plan.installation),
  ];
  const program = await uninstaller.removeProgram();
  return { removed: [...networks, ...host.removed, ...service.removed, ...program], stays };
}
