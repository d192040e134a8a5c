/** Finds the network namespaces in which connections end on this host, and reads their sockets. */
import { deadline, untilAborted } from '../../../lib/async/deadline.ts';
import type { Ip } from '../../../lib/net/ip.ts';
import type { Tuple } from '../../../linux/netlink/conntrack/conntrack.ts';
import type { ContainerProcess } from '../../../linux/proc/container-sockets.ts';
import type { TcpSockets } from '../../../linux/proc/tcp-sockets.ts';
import type { HostKernel, System } from '../../../linux/system.ts';
import { parseClientSettings } from '../../../runtime/containers/client-settings.ts';
import type { EngineContainer } from '../../../runtime/containers/containers.ts';
import type { EngineWatcher } from '../../../runtime/engine/engine-watcher.ts';
import type { SocketsByAddress } from './client-evidence.ts';

type Engine = Pick<EngineWatcher, 'firstRead' | 'containers' | 'client'>;

/** The total time that one read waits for Docker. Containers whose pid is still unknown by then are skipped. */
const ENGINE_WAIT_MS = 2_000;

export class LocalSockets {
  readonly #system: Pick<System, 'readTcpSockets'>;
  readonly #kernel: Pick<HostKernel, 'interfaces'>;
  #engine: Engine | null = null;

  constructor(system: Pick<System, 'readTcpSockets'>, kernel: Pick<HostKernel, 'interfaces'>) {
    this.#system = system;
    this.#kernel = kernel;
  }

  /** Adds the containers of a runtime. Until this is called, only the host's own sockets are read. */
  includeContainersOf(engine: Engine): void {
    this.#engine = engine;
  }

  /** Reads the sockets of each namespace that has an end of these connections. */
  async read(connections: readonly Tuple[], signal: AbortSignal): Promise<SocketsByAddress> {
    const found = new Map<Ip, TcpSockets>();
    if (connections.length === 0) return found;
    const wanted = new Set(connections.flatMap(({ src, dst }) => [src, dst]));
    const owners = [...(await this.#containers(wanted, signal)), ...(await this.#host(wanted))];
    // One at a time: slow reads would fill Node's thread pool, and hold up all other access to files.
    for (const { process, addresses } of owners) {
      signal.throwIfAborted();
      const sockets = await this.#system.readTcpSockets(process);
      if (sockets !== null) for (const address of addresses) found.set(address, sockets);
    }
    return found;
  }

  async #host(wanted: ReadonlySet<Ip>): Promise<readonly Owner[]> {
    const interfaces = await this.#kernel.interfaces();
    const addresses = interfaces.addresses.map(({ ip }) => ip).filter((ip) => wanted.has(ip));
    return addresses.length === 0 ? [] : [{ process: 'host', addresses }];
  }

  async #containers(wanted: ReadonlySet<Ip>, signal: AbortSignal): Promise<readonly Owner[]> {
    const engine = this.#engine;
    if (engine === null) return [];
    const patience = deadline(ENGINE_WAIT_MS, signal);
    await untilAborted(engine.firstRead, patience);
    const owners: Owner[] = [];
    for (const container of engine.containers.filter(({ state }) => state !== 'stopped')) {
      const addresses = container.endpoints.flatMap((endpoint) => endpoint.addresses);
      if (!addresses.some((ip) => wanted.has(ip))) continue;
      const pid = container.details?.pid ?? (await inspectPid(engine, container, patience));
      if (pid !== undefined) owners.push({ process: { id: container.id, pid }, addresses });
    }
    return owners;
  }
}

interface Owner {
  readonly process: ContainerProcess | 'host';
  readonly addresses: readonly Ip[];
}

/**
 * The pid of a container that the agent has not inspected, such as one in a Compose project with restricted egress.
 * Undefined if Docker fails.
 */
async function inspectPid(
  { client }: Engine,
  { id }: EngineContainer,
  patience: AbortSignal,
): Promise<number | undefined> {
  if (client === null || patience.aborted) return undefined;
  const inspection = client.get(`/containers/${id}/json`, parseClientSettings).catch(() => undefined);
  return (await untilAborted(inspection, patience))?.pid;
}
