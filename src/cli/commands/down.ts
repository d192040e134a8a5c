/**
 * `down` and `leave`: stop the agent and remove its routes, devices and rules from this host. `leave` first gives the
 * lease back and leaves the cluster, while `down` needs neither an agent nor a cluster.
 */
import { join } from 'node:path';
import type { TeardownOptions, TeardownResult } from '../../agent/control/local-api.ts';
import type { Left } from '../../api/answers.ts';
import { LEASE_CACHE_FILE, readLeaseCache } from '../../cluster/state/leases/lease-cache.ts';
import { isKubernetesNode } from '../../cluster/state/leases/node-record.ts';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import type { CommandSpec } from '../command-tree.ts';
import type { Context } from '../context.ts';
import { disconnectNotice, disconnectWarning, ownContainers } from '../docker/disconnected-containers.ts';
import { readTeardownEffects } from '../docker/teardown-warning.ts';
import { switchOption, YES } from '../options.ts';
import { hasRestartPause, writeRestartPause } from '../service/restart-pause.ts';
import { isService } from '../service/service-manager.ts';
import { stopAgent } from '../start/agent-stop.ts';
import { agentPid } from '../start/run-directory.ts';
import { shortId } from '../text/format.ts';

const PURGE = switchOption('purge', "also delete this host's identity and data");

export const down: CommandSpec = {
  usage: 'down',
  summary: 'stop the agent and remove its routes, devices and rules',
  options: [PURGE, YES],
  async run(context) {
    const isNode = isKubernetesNode(context.directories.runDir);
    if (isNode) await requireNoAgentPod(context);
    // A Kubernetes node has no identity or data to delete.
    const purge = context.flags.isOn(PURGE) && !isNode;
    const cutOff = await ownContainers(context);
    const effects = await readTeardownEffects(context, 'down', cutOff);
    const warnings = [...disconnectWarning(cutOff), ...effects];
    const stillMember = purge ? await stillMemberWarning(context) : [];
    if (purge) await context.confirm([purgeWarning(context), ...warnings, ...stillMember].join(' '));
    else if (warnings.length > 0) await context.confirmAtTerminal(warnings.join(' '));
    const wasRunning = (await agentPid(context.directories.runDir)) !== null;
    await stopAgent(context, { disable: purge });
    const { removed, stays } = await tearDown(context, { purge });
    const changed = wasRunning || removed.length > 0;
    const text = `removed ${removed.length === 0 ? 'nothing' : removed.join(', ')}`;
    context.output.report({
      document: { removed, stays, cutOff, changed, ...(effects.length > 0 && { effects }) },
      text: [text, ...disconnectNotice(cutOff), ...effects, ...stillMember, ...stays].join('\n'),
    });
  },
};

/** Throws TsflannelError (exit 7) if the agent is the main process of a container, which the kubelet would restart. */
async function requireNoAgentPod(context: Context): Promise<void> {
  const running = await context.ask('version', {}).catch(() => null);
  if (running?.pid !== 1) return;
  throw TsflannelError.of(
    'agent-in-pod',
    EXIT.conflict,
    'The agent of this node runs in a pod, and Kubernetes would start it again.',
    'To go back to flannel or to remove tsflannel, change the DaemonSet as docs/guides/kube-flannel.md or docs/guides/kubernetes.md describes.',
  );
}

/** A warning that `down --purge`, unlike `leave`, keeps this host in the member list; none if it has no peers. */
async function stillMemberWarning({ directories }: Context): Promise<readonly string[]> {
  const cache = await readLeaseCache(join(directories.dataDir, LEASE_CACHE_FILE));
  if (cache === undefined || cache.snapshot.peers.length === 0) return [];
  const id = shortId(cache.nodeId);
  return [
    `This host remains a member until you run "tsflannel member rm ${id}" on a voter. Do not ` +
      'run that if this machine is a copy of a host that is still in use.',
  ];
}

function purgeWarning({ directories }: Context): string {
  return `This deletes this host's identity, keys and copy of the cluster state in ${directories.dataDir}.`;
}

export const leave: CommandSpec = {
  usage: 'leave',
  summary: 'release the subnet, leave the cluster and clean up this host',
  options: [YES],
  async run(context) {
    const cutOff = await ownContainers(context);
    const effects = await readTeardownEffects(context, 'leave', cutOff);
    const left = await requestLeave(context, effects);
    await stopAgent(context, { disable: true });
    const { removed, stays } = await tearDown(context, { purge: false, hasLeft: true });
    const text = `${left.node.name} has left${left.subnet === null ? '' : ` and released ${left.subnet}`}`;
    context.output.report({
      document: { ...left, removed, stays, cutOff, changed: true, ...(effects.length > 0 && { effects }) },
      text: [text, ...disconnectNotice(cutOff), ...effects, ...stays].join('\n'),
    });
  },
};

/**
 * Has the agent leave the cluster. If it refuses because of containers, adds to its error all the `effects` that --yes
 * would accept.
 */
async function requestLeave(context: Context, effects: readonly string[]): Promise<Left> {
  try {
    return await context.ask('leave', { yes: context.flags.isOn(YES) });
  } catch (error) {
    if (!(error instanceof TsflannelError) || error.refusal.code !== 'containers-on-lease') throw error;
    throw new TsflannelError({ ...error.refusal, text: [error.refusal.text, ...effects].join(' ') });
  }
}

const UNIT_FILES = '/etc/systemd/system/';

async function tearDown(
  context: Context,
  options: Pick<TeardownOptions, 'purge' | 'hasLeft'>,
): Promise<TeardownResult> {
  const { directories, deps, services } = context;
  const result = await deps.teardown({ ...directories, ...options, log: await context.log('warn') });
  const isPaused = hasRestartPause() && (await isService(services, directories));
  if (isPaused) await writeRestartPause(false);
  if (isPaused || result.removed.some((what) => what.startsWith(UNIT_FILES))) await services.reload();
  return result;
}
