/**
 * Decides what responds to the probes of simulated hosts. Whatever has an address responds, unless a test says otherwise:
 * routes and firewall rules are not applied, and no packet is sent.
 */
import type { Ip } from '../../../src/lib/net/ip.ts';
import type { PortState } from '../../../src/linux/probes/tcp-probe.ts';

/** A host with its containers. */
export interface Machine {
  /** The open TCP ports at an address; null if nothing on the machine has it. */
  portsAt(ip: Ip): readonly number[] | null;
}

export class FakeNetwork {
  /** The open TCP ports of external hosts, by address. */
  readonly external: Map<string, readonly number[]> = new Map();
  /** The addresses that respond to nothing. */
  readonly unresponsive: Set<string> = new Set();
  readonly machines: Set<Machine> = new Set();
  /** The machines that exchange no probes with others. Their agents stay connected. */
  readonly cutOff: Set<Machine> = new Set();
  /** Whether a ping reaches only the machine to which the sender routes it. For a LAN in which a host has a copy. */
  readonly #routesPings: boolean;

  constructor({ routesPings = false } = {}) {
    this.#routesPings = routesPings;
  }

  /** `nextHop` is the gateway of the sender's route, or the far end of its tunnel; null if there is neither. */
  respondsToPing(from: Machine, to: Ip, nextHop: Ip | null): boolean {
    if (!this.responds(from, to)) return false;
    if (!this.#routesPings || nextHop === null) return true;
    return [...this.machines].some((machine) => [nextHop, to].every((ip) => machine.portsAt(ip) !== null));
  }

  responds(from: Machine, to: Ip): boolean {
    return this.#portsAt(from, to) !== null;
  }

  portState(from: Machine, to: Ip, port: number): PortState {
    const open = this.#portsAt(from, to);
    if (open === null) return 'filtered';
    return open.includes(port) ? 'open' : 'closed';
  }

  /** The sender's own machine comes first, because every host has the addresses of Docker's own networks. */
  #portsAt(from: Machine, to: Ip): readonly number[] | null {
    if (this.unresponsive.has(to)) return null;
    const local = from.portsAt(to);
    if (local !== null || this.cutOff.has(from)) return local;
    const others = [...this.machines].filter((machine) => !this.cutOff.has(machine));
    const found = others.map((machine) => machine.portsAt(to)).find((ports) => ports !== null);
    return found ?? this.external.get(to) ?? null;
  }
}
