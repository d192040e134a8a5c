/** Reads the facts for preconditions.ts. Changes nothing: it binds no port, loads no module and creates no directory. */
import { constants, existsSync } from 'node:fs';
import { access, readFile, stat, statfs } from 'node:fs/promises';
import { release } from 'node:os';
import { dirname } from 'node:path';
import type { WantedPort } from '../../api/problems/preconditions.ts';
import type { AgentOptions } from '../../config/agent-options.ts';
import { narrowNetwork } from '../../config/narrow-network.ts';
import { type NetworkConfig, networkFamilies } from '../../config/network-config.ts';
import { readInterfaceFacts } from '../../dataplane/interface/interface-facts.ts';
import { selectInterface } from '../../dataplane/interface/interface-selection.ts';
import { readLastInterface } from '../../dataplane/interface/last-interface.ts';
import { flannelNetwork, isFlannelDevice, NO_FLANNEL } from '../../dataplane/kernel/flannel.ts';
import { networkConflicts, usedRanges } from '../../dataplane/kernel/network-conflicts.ts';
import { TsflannelError, type UserError } from '../../lib/errors.ts';
import { exec, LIST_TABLES, output } from '../../linux/firewall/exec.ts';
import { HOST_RULES } from '../../linux/firewall/read/rules-reader.ts';
import { NetlinkKernel } from '../../linux/netlink/routing/kernel.ts';
import { hasNetworkAdmin } from '../../linux/proc/capabilities.ts';
import { engineCondition } from '../../runtime/engine/engine-socket.ts';
import { readHeldSubnets } from '../../runtime/networks/held-subnets.ts';
import type { PortUse, PreconditionFacts } from './preconditions.ts';

/** The settings that `init` would run with. */
export interface PlannedSetup {
  readonly dataDir: string;
  readonly options: AgentOptions;
  readonly config: NetworkConfig;
  readonly environment: Readonly<Record<string, string | undefined>>;
}

/** The state of a listening socket in /proc/net/tcp. */
const TCP_LISTEN = '0A';

export async function readPreconditions(setup: PlannedSetup): Promise<PreconditionFacts> {
  await using kernel = NetlinkKernel.open();
  return {
    hasNetworkAdmin: await hasNetworkAdmin(),
    modules: { vxlan: await hasModule('vxlan'), wireguard: await hasModule('wireguard') },
    nft: await toolFailure(output(exec, LIST_TABLES)),
    ...(await readIptables()),
    ports: await readPorts(kernel, setup),
    iface: await interfaceFailure(kernel, setup),
    network: await networkFailure(kernel, setup),
    docker: await engineCondition(setup.environment),
    nowMs: Date.now(),
    disk: await readDisk(setup.dataDir),
  };
}

async function hasModule(name: string): Promise<boolean | null> {
  if (existsSync(`/sys/module/${name}`)) return true;
  const lists = await Promise.all(
    ['builtin', 'dep'].map((list) => readOrEmpty(`/lib/modules/${release()}/modules.${list}`)),
  );
  return lists.join('') === '' ? null : lists.some((list) => list.includes(`/${name}.ko`));
}

async function readIptables(): Promise<Pick<PreconditionFacts, 'iptables' | 'iptablesLacks'>> {
  const reading = HOST_RULES.iptables(4);
  const failure = await toolFailure(reading);
  const lacks = failure === null ? (await reading).lacks : null;
  return { iptables: failure, ...(lacks && { iptablesLacks: lacks }) };
}

async function toolFailure(reading: Promise<unknown>): Promise<UserError | null> {
  try {
    await reading;
    return null;
  } catch (error) {
    if (error instanceof TsflannelError) return error.refusal;
    throw error;
  }
}

/**
 * The ports that `init` needs, and whether each is taken. The port of flannel's own device counts as free,
 * because tsflannel takes that device over.
 */
async function readPorts(
  kernel: NetlinkKernel,
  { options, config: { Backend } }: PlannedSetup,
): Promise<readonly PortUse[]> {
  const { links } = await kernel.read();
  const isOfFlannel = ({ user, port }: WantedPort): boolean =>
    user === 'VXLAN' &&
    links.some((link) => {
      const vni = link.vxlan?.vni;
      return vni !== undefined && isFlannelDevice(link, { name: `flannel.${vni}`, vni, port });
    });
  const taken = { TCP: await boundPorts('tcp'), UDP: await boundPorts('udp') };
  const wanted: readonly WantedPort[] = [
    { protocol: 'TCP', port: options.port, user: 'agent' },
    { protocol: 'UDP', port: options.port, user: 'agent' },
    ...('Port' in Backend ? [{ protocol: 'UDP', port: Backend.Port, user: 'VXLAN' } as const] : []),
  ];
  return wanted.map((use) => ({ ...use, isTaken: taken[use.protocol].has(use.port) && !isOfFlannel(use) }));
}

async function boundPorts(protocol: 'tcp' | 'udp'): Promise<ReadonlySet<number>> {
  const tables = await Promise.all(['', '6'].map((family) => readOrEmpty(`/proc/net/${protocol}${family}`)));
  const sockets = [...tables.join('').matchAll(/^ *\d+: \w+:(\w{4}) \S+ (\w\w)/gm)];
  return new Set(
    sockets
      .filter(([, , state]) => protocol === 'udp' || state === TCP_LISTEN)
      .map(([, port = '']) => Number.parseInt(port, 16)),
  );
}

async function interfaceFailure(kernel: NetlinkKernel, setup: PlannedSetup): Promise<UserError | null> {
  const { dataDir, options, config } = setup;
  const criteria = {
    ...options,
    canReach: options.ifaceCanReach,
    joins: null,
    peers: [],
    families: networkFamilies(config),
    last: await readLastInterface(dataDir, options, null),
  };
  const result = selectInterface(criteria, await readInterfaceFacts(kernel, criteria));
  return result.ok ? null : result.refusal;
}

/**
 * The error for a conflict with the container network; null if there is none, or `init` avoids it by
 * narrowing the network.
 */
async function networkFailure(
  kernel: NetlinkKernel,
  { config, dataDir }: PlannedSetup,
): Promise<UserError | null> {
  if (config.Network === undefined) return null;
  const actual = await kernel.read();
  const held = await readHeldSubnets('/', dataDir, actual);
  const used = usedRanges(
    config.Network,
    actual,
    await kernel.foreignRoutes(config.Network),
    flannelNetwork(config, []),
    held,
  );
  const network = narrowNetwork(config, { used }).Network ?? config.Network;
  return networkConflicts(network, actual, await kernel.foreignRoutes(network), NO_FLANNEL, held).conflict;
}

async function readDisk(path: string): Promise<PreconditionFacts['disk']> {
  const found = await stat(path).catch(() => null);
  if (found === null) return await readDisk(dirname(path));
  const isWritable = await access(path, constants.W_OK).then(
    () => found.isDirectory(),
    () => false,
  );
  const { bavail, bsize } = await statfs(path);
  return { path, isWritable, freeBytes: bavail * bsize };
}

function readOrEmpty(path: string): Promise<string> {
  return readFile(path, 'utf8').catch(() => '');
}
