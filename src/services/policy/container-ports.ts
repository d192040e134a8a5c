/**
 * Finds the bridge ports of this host's containers, for the address guard and for enforced networks. A port is found by
 * the container's process, and never by its frames, which it could forge. One search serves until a port or a container
 * is new, because it lists all interfaces.
 */
import { groupBy } from '../../lib/collections/group-by.ts';
import type { BridgePort } from '../../linux/netlink/devices/bridge-ports.ts';
import type { System } from '../../linux/system.ts';
import type { LocalContainer } from '../catalog/local/local-container.ts';

export type PortsByPid = ReadonlyMap<number, readonly BridgePort[]>;

interface Search {
  /** The containers that it covers, each as its process and addresses. */
  readonly keys: ReadonlySet<string>;
  readonly ports: Promise<PortsByPid>;
}

export class ContainerPorts {
  readonly #system: Pick<System, 'findBridgePorts'>;
  #search: Search | null = null;
  /** The names of the ports that were last found, by index. */
  #names: ReadonlyMap<number, string> = new Map();

  constructor(system: Pick<System, 'findBridgePorts'>) {
    this.#system = system;
  }

  /** The ports of the running containers. They may include ports that have been removed since. Rejects with a KernelError. */
  find(containers: readonly LocalContainer[]): Promise<PortsByPid> {
    const running = containers.filter(
      ({ isRunning, pid, addresses }) => isRunning && pid && addresses.length,
    );
    const keys = new Set(running.map(({ pid, addresses }) => `${pid} ${addresses}`));
    if (this.#search === null || !keys.isSubsetOf(this.#search.keys))
      this.#search = { keys, ports: this.#read(running.map(({ pid }) => pid)) };
    return this.#search.ports;
  }

  /**
   * Follows an event for the port with this index, or with null for any port. Returns whether `find` may have another
   * result now: `docker network connect` and `podman network reload` can replace a port, and change nothing else. A known
   * port never leads to another container, but it can be renamed.
   */
  follow(index: number | null, name: string | null): boolean {
    if (index !== null && this.#names.get(index) === name) return false;
    this.#search = null;
    return true;
  }

  async #read(pids: readonly number[]): Promise<PortsByPid> {
    try {
      const found = pids.length === 0 ? [] : await this.#system.findBridgePorts('', pids);
      this.#names = new Map(found.map(({ index, name }) => [index, name]));
      return groupBy(found, ({ pid }) => pid);
    } catch (error) {
      this.#search = null;
      throw error;
    }
  }
}
