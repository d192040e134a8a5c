/**
 * Keeps `docker-opts` and `--docker` from giving this host's subnet to a second runtime unnoticed. A command that would
 * change the host is refused. One that only prints options just warns, because scripts start Docker with that output.
 */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { networkRemoval } from '../../api/problems/bridges.ts';
import { commandWord } from '../../api/problems/definition.ts';
import { EXIT, systemReason, TsflannelError, type UserError, userError } from '../../lib/errors.ts';
import { bridgeRanges, type Interfaces, isDown } from '../../lib/net/bridges.ts';
import { CNI_RECORD_FILE } from '../../runtime/cni/applied.ts';
import { bridgeOfCni } from '../../runtime/cni/config.ts';
import { readUsualCniFolders } from '../../runtime/cni/host-files.ts';
import { engineSocket } from '../../runtime/engine/engine-socket.ts';
import {
  CNI_BRIDGE,
  DEFAULT_DEVICE,
  DOCKER_BRIDGES,
  NETWORK_DEVICE,
  NETWORK_NAME,
} from '../../runtime/names.ts';
import { MANAGED_NETWORK_FILE } from '../../runtime/networks/network-marker.ts';
import { DOCKER, runtimeOf } from '../../runtime/runtimes.ts';
import { DockerUnit } from '../../runtime/startup/docker-unit.ts';
import { type DockerOptions, subnetsOfOptions } from '../../runtime/startup/options.ts';
import type { Context } from '../context.ts';

/** Who is about to get the subnet: the network `tsflannel`, Docker's default bridge, or a CNI runtime. */
export type Recipient = 'network' | 'docker0' | 'cni';

const BESIDE_PODS =
  'Containers beside a CNI runtime can use a named network: "tsflannel network create NAME".';

/** Throws TsflannelError (exit 7) if another bridge than the recipient's has this host's subnet. */
export async function requireFreeSubnet(
  context: Context,
  options: DockerOptions,
  recipient: Recipient,
  cniBridge?: string,
): Promise<void> {
  const conflict = await findConflict(context, options, recipient, cniBridge);
  if (conflict !== null) throw new TsflannelError(conflict);
}

export async function warnOfTakenSubnet(
  context: Context,
  options: DockerOptions,
  recipient: Recipient,
): Promise<void> {
  const conflict = await findConflict(context, options, recipient);
  if (conflict !== null) context.output.remark(`Warning: ${conflict.text}\n${conflict.fix}`);
}

async function findConflict(
  context: Context,
  options: DockerOptions,
  recipient: Recipient,
  cniBridge: string = CNI_BRIDGE,
): Promise<UserError | null> {
  const subnets = subnetsOfOptions(options);
  const interfaces = await readInterfaces(context);
  const present = bridgeRanges(interfaces, subnets).map(({ bridge }) => bridge);
  const record = join(context.directories.dataDir, CNI_RECORD_FILE);
  // The CNI bridge may not exist yet, because the first pod creates it.
  if (recipient !== 'cni' && existsSync(record)) return keptForPods(subnets, record);
  const holder = await {
    network: () => rivalOfNetwork(context, present, interfaces),
    docker0: () => present.find((bridge) => bridge !== DEFAULT_DEVICE),
    cni: () => rivalOfCni(context, present, cniBridge),
  }[recipient]();
  if (holder === undefined) return null;
  const { name, release } = describe(context, holder);
  const alternative = recipient === 'cni' || holder === CNI_BRIDGE ? ` ${BESIDE_PODS}` : '';
  return userError(
    holder === NETWORK_DEVICE ? 'subnet-in-docker' : 'subnet-on-bridge',
    EXIT.conflict,
    `${name} already has this host's subnet ${subnets.join(' and ')}, and only one bridge can use it.`,
    `${release}${alternative}`,
  );
}

function keptForPods(subnets: readonly string[], record: string): UserError {
  return userError(
    'subnet-on-bridge',
    EXIT.conflict,
    `The CNI configuration already has this host's subnet ${subnets.join(' and ')}, and only one bridge can use it.`,
    `To free it, remove the pods, the file ${record}, and the pods' bridge ("ip link delete ${CNI_BRIDGE}"). ${BESIDE_PODS}`,
  );
}

/**
 * The bridge that keeps the network `tsflannel` from getting the subnet, if any. The runtime's own networks do not
 * count: `applyNetwork` compares the subnet with them. A bridge that is down only gets a warning, unless a runtime
 * would bring it up again.
 */
async function rivalOfNetwork(
  context: Context,
  present: readonly string[],
  interfaces: Interfaces,
): Promise<string | undefined> {
  const { environment } = context.terminal;
  const isDocker = runtimeOf(engineSocket(environment)) === DOCKER;
  const own = isDocker ? [NETWORK_DEVICE, DEFAULT_DEVICE] : [NETWORK_DEVICE];
  const others = present.filter((bridge) => !own.includes(bridge));
  if (others.length === 0) return undefined;
  const engine = await (await import('./docker-apply.ts')).checkEngine(environment);
  const foreign = others.filter((bridge) => !engine?.networks.some(({ device }) => device === bridge));
  const cniNetworks = readUsualCniFolders(context.root).flatMap(({ network }) => network ?? []);
  const owned = [...DOCKER_BRIDGES, ...cniNetworks.map(bridgeOfCni)];
  const rival = foreign.find((bridge) => !isDown(interfaces, bridge) || owned.includes(bridge));
  if (rival !== undefined) return rival;
  for (const bridge of new Set(foreign))
    context.output.remark(
      `Warning: The bridge ${bridge} is down, but has an address in this host's subnet.\n` +
        `Run "ip link delete ${commandWord(bridge, 'BRIDGE')}": the bridge can cut off containers if it comes up.`,
    );
  return undefined;
}

/**
 * The bridge that keeps pods from getting the subnet, if any. The marker file of the network `tsflannel` and Docker's
 * drop-in count as bridges too: a stopped Docker may have no bridge yet, and Podman creates its bridge only for the
 * first container.
 */
async function rivalOfCni(
  context: Context,
  present: readonly string[],
  own: string,
): Promise<string | undefined> {
  const other = present.find((bridge) => bridge !== own);
  if (other !== undefined) return other;
  if (existsSync(join(context.directories.dataDir, MANAGED_NETWORK_FILE))) return NETWORK_DEVICE;
  return existsSync(new DockerUnit().dropInPath) ? DEFAULT_DEVICE : undefined;
}

/** What users call the owner of a bridge, and how they take the subnet from it. */
function describe(context: Context, bridge: string): { readonly name: string; readonly release: string } {
  if (bridge === DEFAULT_DEVICE)
    return {
      name: `Docker's default bridge ${bridge}`,
      release: 'To free it, see "Switching" in docs/guides/docker.md.',
    };
  if (bridge === NETWORK_DEVICE) {
    const runtime = runtimeOf(engineSocket(context.terminal.environment));
    return {
      name: `The ${runtime.name} network ${NETWORK_NAME} (bridge ${bridge})`,
      release: `To free it, run ${networkRemoval(runtime)}.`,
    };
  }
  return {
    name: `The bridge ${bridge}`,
    release: `To free it, remove its containers and the network or CNI configuration that creates it, then run "ip link delete ${commandWord(bridge, 'BRIDGE')}".`,
  };
}

/**
 * Reads the host's interfaces through netlink, because `os.networkInterfaces` omits a bridge without containers. A failure is only
 * reported, so that Docker still starts.
 */
export async function readInterfaces({ deps, output }: Context): Promise<Interfaces> {
  try {
    if (deps.interfaces !== undefined) return await deps.interfaces();
    const { NetlinkKernel } = await import('../../linux/netlink/routing/kernel.ts');
    await using kernel = NetlinkKernel.open();
    return await kernel.interfaces();
  } catch (error) {
    output.remark(`Cannot check whether another bridge has this host's subnet: ${systemReason(error)}.`);
    return { links: [], addresses: [] };
  }
}
