/** The container runtime's part in `uninstall`: its networks, the containers on them, and its unit. */
import { dirname, join } from 'node:path';
import { commandWord } from '../../api/problems/definition.ts';
import { ownSubnets } from '../../cluster/state/leases/lease.ts';
import { LEASE_CACHE_FILE, readLeaseCache } from '../../cluster/state/leases/lease-cache.ts';
import { RESERVATION_LABEL } from '../../config/domain.ts';
import { DEFAULT_NETWORK } from '../../config/network-config.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { EXIT, shortList, TsflannelError } from '../../lib/errors.ts';
import { type Cidr, cidrCovers, toCidr } from '../../lib/net/cidr.ts';
import { HostFiles } from '../../linux/foreign-files.ts';
import { runningFlanneld } from '../../linux/proc/flanneld.ts';
import { type EngineNetwork, readEngineInfo, readNetworks } from '../../runtime/engine/engine.ts';
import { COMMAND_TIMEOUT_MS, EngineClient, EngineError } from '../../runtime/engine/engine-client.ts';
import { type EngineSocket, engineCondition, engineSocket } from '../../runtime/engine/engine-socket.ts';
import { DEFAULT_BRIDGE } from '../../runtime/names.ts';
import { moveDocker0Steps } from '../../runtime/networks/free-bip.ts';
import { formerSubnetsFile } from '../../runtime/networks/held-subnets.ts';
import { isManagedNetwork } from '../../runtime/networks/managed-network.ts';
import { LABELS, networkDriver } from '../../runtime/networks/network-driver.ts';
import { readUsedRanges } from '../../runtime/networks/used-ranges.ts';
import type { Runtime } from '../../runtime/runtime.ts';
import { runtimeOf } from '../../runtime/runtimes.ts';
import { DockerUnit } from '../../runtime/startup/docker-unit.ts';
import { OPTIONS_FILE } from '../../runtime/startup/drop-in.ts';
import { parseSubnetFile, readSubnetFile, SUBNET_FILE_COPY } from '../../runtime/startup/subnet-file.ts';
import type { Context } from '../context.ts';
import { ownContainers } from '../docker/disconnected-containers.ts';
import { readSubnetEnv } from '../docker/subnet-env.ts';
import { DEFAULTS_FILE } from '../service/service-manager.ts';
import { count } from '../text/format.ts';
import { SUBNET_DIRECTORY } from './directories.ts';
import { dropInObstacles } from './docker-needs.ts';
import type { Installation } from './installation.ts';
import { keptImageNotes } from './kept-images.ts';
import type { DockerPlan, Obstacle } from './plan.ts';
import type { Uninstaller } from './uninstaller.ts';

export interface DockerSurvey {
  readonly plan: DockerPlan;
  readonly obstacles: readonly Obstacle[];
}

interface Contents {
  /** The networks with their running and stopped containers. */
  readonly networks: readonly EngineNetwork[];
  readonly imageNotes: readonly string[];
}

const NO_CONTENTS: Contents = { networks: [], imageNotes: [] };

export async function surveyDocker(
  context: Context,
  { system, installation }: Uninstaller,
): Promise<DockerSurvey> {
  const { dataDir } = context.directories;
  const runtime = runtimeOf(socketOf(context));
  const found = await findContents(context, runtime);
  const { networks, imageNotes } = 'fix' in found ? NO_CONTENTS : found;

  const ranges = await readClusterRanges(dataDir);
  const former = (await formerSubnetsFile(dataDir).read()) ?? [];
  const isIn = ({ subnets }: EngineNetwork, all: readonly Cidr[]): boolean =>
    subnets.some((subnet) => all.some((range) => cidrCovers(range, subnet)));

  const ofCluster = networks.filter((network) => isOwn(network) || isIn(network, ranges));
  const inUse = ofCluster.filter(({ containers }) => containers.length > 0);
  const recorded = [...ranges, ...former];
  // After a purge nothing records the cluster's network, so assume the default network, which most clusters have.
  const ofDocker0 = recorded.length > 0 ? recorded : [toCidr(DEFAULT_NETWORK)];
  const kept = networks.filter(
    (network) =>
      !isOwn(network) &&
      (isIn(network, network.name === DEFAULT_BRIDGE ? ofDocker0 : recorded) ||
        RESERVATION_LABEL in network.labels),
  );
  const used = kept.length > 0 ? await readUsedRanges(system, socketOf(context)) : [];
  const stays = [...kept.map((network) => keptText(network, runtime, used)), ...imageNotes];
  return {
    plan: { runtime, networks: networks.filter(isOwn), stays },
    obstacles: [
      ...('fix' in found ? [found] : []),
      ...inUse.map((network) => containersObstacle(network, runtime)),
      ...(ranges.length > 0 ? await otherContainers(context, inUse) : []),
      ...(await unitObstacles(context, installation)),
    ],
  };
}

function socketOf({ terminal, root }: Context): EngineSocket {
  return engineSocket(terminal.environment, root);
}

function connect(context: Context): Promise<EngineClient> {
  return EngineClient.connect(socketOf(context).path, deadline(context.timeoutMs(COMMAND_TIMEOUT_MS)));
}

function isOwn(network: EngineNetwork): boolean {
  return isManagedNetwork(network) || LABELS.network in network.labels;
}

async function findContents(context: Context, runtime: Runtime): Promise<Contents | Obstacle> {
  const unknown = 'so its networks and containers are unknown';
  // Check the runtime's state before connecting, because a connection would make systemd start a stopped Docker.
  const condition = await engineCondition(context.terminal.environment);
  if (condition === 'missing') return NO_CONTENTS;
  if (condition === 'stopped')
    return {
      text: `${runtime.name} is not running at ${socketOf(context).path}, ${unknown}.`,
      fix: `Start it with "systemctl start ${runtime.unit}". If it has another socket, set DOCKER_HOST.`,
    };

  try {
    if (condition === 'starting') throw new EngineError('it is still starting');
    using client = await connect(context);
    return { networks: await readNetworks(client, 'all'), imageNotes: await keptImageNotes(client) };
  } catch (error) {
    if (!(error instanceof EngineError)) throw error;
    return {
      text: `${runtime.name} is not responding (${error.message}), ${unknown}.`,
      fix: `Wait for it, or see "systemctl status ${runtime.unit}".`,
    };
  }
}

/**
 * The address ranges whose containers belong to the cluster, as in the check of `leave`. Empty once this host has left
 * the cluster.
 */
async function readClusterRanges(dataDir: string): Promise<readonly Cidr[]> {
  const cache = await readLeaseCache(join(dataDir, LEASE_CACHE_FILE));
  const copy = parseSubnetFile((await readSubnetFile(join(dataDir, SUBNET_FILE_COPY))) ?? '');
  return [copy.network, copy.ipv6Network, ...ownSubnets(cache?.snapshot ?? null)].filter(
    (one) => one !== null,
  );
}

/**
 * The note for a network that stays: docker0, a network of the user's in the host's subnet, or a name that `spread` has
 * reserved.
 */
function keptText({ name, subnets }: EngineNetwork, runtime: Runtime, used: readonly Cidr[]): string {
  return name === DEFAULT_BRIDGE
    ? `docker0 keeps ${subnets.join(' and ')}, also after a reboot. To move it, ${moveDocker0Steps(used, runtime)}.`
    : `The network ${name} stays, because you or "spread" created it. To remove it, run "${runtime.cli} network rm ${commandWord(name, 'NETWORK')}".`;
}

function containersObstacle({ name, containers }: EngineNetwork, { cli }: Runtime): Obstacle {
  const network = name === DEFAULT_BRIDGE ? "docker0, which has this host's subnet" : `the network ${name}`;
  const filter = `--filter network=${commandWord(name, 'NETWORK')}`;
  return {
    text: `Containers use ${network}: ${shortList(containers)}.`,
    fix: `Remove them, stopped ones too, with "${cli} compose down" or "${cli} rm -f NAME". "${cli} ps -a ${filter}" lists them.`,
  };
}

/** The obstacles for containers that the runtime has not listed, such as pods. */
async function otherContainers(
  context: Context,
  named: readonly EngineNetwork[],
): Promise<readonly Obstacle[]> {
  const all = await ownContainers(context);
  return all
    .filter(({ subnet }) => !named.some(({ subnets }) => subnets.some((one) => one === subnet)))
    .map(({ subnet, containers }) => ({
      text: `The subnet ${subnet} still has ${count(containers ?? 0, 'container')}.`,
      fix: 'Remove them with the program that runs them. On a Kubernetes or Nomad node, drain the node.',
    }));
}

async function unitObstacles(context: Context, installation: Installation): Promise<readonly Obstacle[]> {
  const unit = new DockerUnit(context.root);
  const { dataDir, runDir } = context.directories;
  const copy = join(dataDir, SUBNET_FILE_COPY);
  const { path, text } = await readSubnetEnv(context);
  // A subnet.env that another program has written stays.
  const isLost =
    text === undefined ||
    (text === (await readSubnetFile(copy)) && (await runningFlanneld(new HostFiles(context.root))) === null);
  const losesDropIn = (await unit.hasRemovableDropIn(path)) || (await unit.hasRemovableDropIn(copy));
  const lost = [copy, DEFAULTS_FILE, ...(isLost ? [path] : []), ...(losesDropIn ? [OPTIONS_FILE] : [])];
  const directories = [
    dataDir,
    runDir,
    installation.kind === 'archive' ? dirname(installation.directory) : installation.directory,
    ...(isLost && dirname(path) === SUBNET_DIRECTORY ? [SUBNET_DIRECTORY] : []),
  ];

  const staying = (await unit.files()).filter((file) => !(losesDropIn && file.path === unit.dropInPath));
  const variables = [...(await unit.variables())];
  const kept = variables.filter(([, { file }]) => !lost.some((one) => join(context.root, one) === file));
  return dropInObstacles(staying, { files: lost, directories, keptVariables: kept.map(([name]) => name) });
}

/**
 * Removes tsflannel's networks, and returns what was removed, in words. The agent must have stopped, or it would
 * recreate them.
 */
export async function removeNetworks(context: Context, plan: DockerPlan): Promise<readonly string[]> {
  const { name: runtime } = plan.runtime;
  if ((await engineCondition(context.terminal.environment)) === 'missing') return [];
  try {
    using client = await connect(context);
    const driver = networkDriver(client, await readEngineInfo(client));
    // List the networks again, because the agent may have created one since the plan was made.
    const networks = (await readNetworks(client, 'all')).filter(isOwn);
    for (const network of networks) {
      if (network.containers.length > 0) throw new EngineError(`new containers use ${network.name}`);
      await driver.remove(network);
    }
    return networks.map(({ name }) => `${runtime} network ${name}`).sort();
  } catch (cause) {
    if (!(cause instanceof EngineError)) throw cause;
    throw TsflannelError.of(
      'not-removed',
      EXIT.failed,
      `The agent is stopped, but its ${runtime} networks cannot be removed: ${cause.message}.`,
      'Correct this, then run "tsflannel uninstall" again.',
      { cause },
    );
  }
}
