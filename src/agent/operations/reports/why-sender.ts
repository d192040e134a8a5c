/** Reads the container of `why --from` as it really is: its devices, routes, hosts file and resolv.conf. */
import { join } from 'node:path';
import type { Params } from '../../../api/protocol.ts';
import type { Topology } from '../../../diagnose/topology/topology.ts';
import type { Sender } from '../../../diagnose/why/observations.ts';
import { domainsTriedFirst, parseResolvConf, type ResolvConf } from '../../../diagnose/why/resolv-conf.ts';
import { deadline, untilAborted } from '../../../lib/async/deadline.ts';
import { CONTAINER_FILE_BYTES_MAX, readContainerFile } from '../../../linux/proc/container-files.ts';
import { type ClientSettings, parseClientSettings } from '../../../runtime/containers/client-settings.ts';
import { readArchivedFile } from '../../../runtime/containers/container-archive.ts';
import { type EngineContainer, parseInspection } from '../../../runtime/containers/containers.ts';
import { readDaemonResolvers } from '../../../runtime/containers/resolver-settings.ts';
import { type EngineClient, EngineError } from '../../../runtime/engine/engine-client.ts';
import type { LocalParts, RunningExtras } from '../../extras/agent-parts.ts';
import { hostTopology } from '../../extras/host-topology.ts';

/**
 * The time limit for reading a container. An inspection hangs while its container does, and so does a file on a dead
 * network file system.
 */
const READ_MS = 4_000;
const NEIGHBOURS_MAX = 64;
const ALPINE_RELEASE = '/etc/alpine-release';

/** The running container of this host with the id `client`, or else the one that has the address `from`. */
export async function observeSender(
  agent: LocalParts,
  { client, from, name }: Params<'why'>,
  signal: AbortSignal,
): Promise<Sender | null> {
  const topology = client === undefined && from === null ? null : hostTopology(agent);
  const byId = topology?.containers.find(({ id }) => client !== undefined && id.startsWith(client));
  const container = byId ?? (from && topology?.endpointAt(from)?.container);
  if (!topology || !container) return null;

  const limit = deadline(READ_MS, signal);
  const { id, networkOwner } = container;
  const inspect = (of: string): Promise<ClientSettings | undefined> =>
    askRuntime(agent.extras, limit, (engine) => engine.get(`/containers/${of}/json`, parseClientSettings));
  const own = await inspect(id);
  const owner = networkOwner === null ? own : await inspect(networkOwner);
  const stack = own ? agent.network.system.readNetworkStack({ id, pid: own.pid }) : null;
  const unread = { topology, container, stack, hostsFile: null, resolvConf: null, dnsServers: [] };
  if (own === undefined || owner === undefined || name === undefined) return unread;

  const outdated = agent.network.system.outdatedMounts({ id, pid: own.pid });
  const read = async (path: string, onHost: string): Promise<string | null> =>
    outdated.includes(path) ? null : await readFile(agent, { container: id, path }, onHost, limit);
  const hostsFile = await read('/etc/hosts', own.hostsPath);
  const resolvText = await read('/etc/resolv.conf', own.resolvConfPath);
  const resolvConf = resolvText === null ? null : parseResolvConf(resolvText);
  const usesDaemonServers = owner.dnsServers.length === 0 && topology.isDocker;
  const complete = topology.withInspections(
    await inspectNeighbours(agent.extras, topology, container, limit),
  );
  return {
    ...unread,
    topology: complete,
    container: complete.containers.find((each) => each.id === id) ?? container,
    hostsFile,
    resolvConf,
    ...(resolvConf && (await observeSearch(agent, id, resolvConf, name, signal))),
    dnsServers: usesDaemonServers ? readDaemonResolvers(agent.network.system.root) : owner.dnsServers,
  };
}

async function observeSearch(
  agent: LocalParts,
  container: string,
  resolvConf: ResolvConf,
  name: string,
  signal: AbortSignal,
): Promise<Pick<Sender, 'search'>> {
  const search = { resolvers: resolvConf.nameservers, domains: domainsTriedFirst(resolvConf, name) };
  const fault = await agent.extras.names?.searchFaultFor(container, search, name);
  if (!fault) return {};
  const release = await readFile(agent, { container, path: ALPINE_RELEASE }, '', deadline(READ_MS, signal));
  return { search: { fault, isAlpine: release !== null } };
}

/**
 * Inspects the containers that share a network with the sender, for their aliases. The agent stores those only for the
 * cluster's containers.
 */
async function inspectNeighbours(
  extras: RunningExtras,
  topology: Topology,
  container: EngineContainer,
  signal: AbortSignal,
): Promise<readonly EngineContainer[]> {
  const inspected: EngineContainer[] = [];
  for (const listed of topology.uninspectedNeighbours(container).slice(0, NEIGHBOURS_MAX)) {
    const parse = (value: unknown): EngineContainer => parseInspection(listed, value);
    const result = await askRuntime(extras, signal, (engine) =>
      engine.get(`/containers/${listed.id}/json`, parse),
    );
    if (result !== undefined) inspected.push(result);
  }
  return inspected;
}

/**
 * Reads a file of a container; null if that fails. Tries `onHost` first, the host file that is mounted at `path`. Falls
 * back to the runtime's API, because an agent that runs in a container cannot see the host file.
 */
async function readFile(
  agent: LocalParts,
  file: { readonly container: string; readonly path: string },
  onHost: string,
  signal: AbortSignal,
): Promise<string | null> {
  const text = onHost
    ? await untilAborted(readContainerFile(join(agent.network.system.root, onHost)), signal)
    : null;
  if (typeof text === 'string') return text;
  const archived = await askRuntime(agent.extras, signal, (engine) =>
    readArchivedFile(engine, file, CONTAINER_FILE_BYTES_MAX, signal),
  );
  return archived ?? null;
}

/** Sends a request to the runtime; undefined if it fails, or gets no response in time. */
async function askRuntime<T>(
  { engine: { client } }: RunningExtras,
  signal: AbortSignal,
  request: (engine: EngineClient) => Promise<T>,
): Promise<T | undefined> {
  if (client === null || signal.aborted) return undefined;
  try {
    return await untilAborted(request(client), signal);
  } catch (error) {
    if (error instanceof EngineError) return undefined;
    throw error;
  }
}
