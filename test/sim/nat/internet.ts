/** A tree of networks that NAT routers join. It says where a UDP packet ends up, and with which source. */
import type { Random } from '../../../raft/sim/random.ts';
import type { Ip } from '../../../src/lib/net/ip.ts';
import type { UdpEndpoint } from '../../../src/linux/desired-state.ts';

/**
 * How a router picks its public port. `kept`: the host's own if it is free. `mapped`: another, but the same for all
 * destinations. `open`: likewise, and anybody may send to it. `random`: another for each destination.
 */
export const NAT_KINDS = ['kept', 'mapped', 'open', 'random'] as const;

export interface RouterOptions {
  readonly kind: (typeof NAT_KINDS)[number];
  readonly hasHairpin: boolean;
  readonly timeoutMs: number;
}

interface Mapping {
  readonly inner: UdpEndpoint;
  readonly port: number;
  /** When a packet last passed, for each remote endpoint. */
  readonly remotes: Map<string, number>;
  usedAtMs: number;
}

export interface Delivery<Host> {
  readonly host: Host;
  readonly source: UdpEndpoint;
}

const keyOf = ({ ip, port }: UdpEndpoint): string => `${ip}:${port}`;

/** One network: the internet, or the inside of a router. */
export class Network<Host> {
  readonly hosts = new Map<Ip, Host>();
  readonly routers: Router<Host>[] = [];
  readonly gateway: Router<Host> | null;

  constructor(gateway: Router<Host> | null = null) {
    this.gateway = gateway;
  }

  /** The routers between this network and the internet, the nearest first. */
  get chain(): readonly Router<Host>[] {
    return this.gateway === null ? [] : [this.gateway, ...this.gateway.outside.chain];
  }

  carry(source: UdpEndpoint, to: UdpEndpoint, nowMs: number): Delivery<Host> | null {
    const host = this.hosts.get(to.ip);
    if (host !== undefined) return { host, source };
    const router = this.routers.find(({ ip }) => ip === to.ip);
    return (router ? router.inbound(source, to, nowMs) : this.gateway?.outbound(source, to, nowMs)) ?? null;
  }
}

export class Router<Host> {
  readonly inside: Network<Host> = new Network(this);
  readonly outside: Network<Host>;
  readonly options: RouterOptions;
  ip: Ip;
  readonly #random: Random;
  readonly #byFlow = new Map<string, Mapping>();
  readonly #byPort = new Map<number, Mapping>();

  constructor(outside: Network<Host>, ip: Ip, options: RouterOptions, random: Random) {
    this.outside = outside;
    this.ip = ip;
    this.options = options;
    this.#random = random;
    outside.routers.push(this);
  }

  /** Forgets all mappings, as after a reboot or with a new address. */
  reset(): void {
    this.#byFlow.clear();
    this.#byPort.clear();
  }

  outbound(source: UdpEndpoint, to: UdpEndpoint, nowMs: number): Delivery<Host> | null {
    if (to.ip === this.ip && !this.options.hasHairpin) return null;
    const flow = this.options.kind === 'random' ? `${keyOf(source)} ${keyOf(to)}` : keyOf(source);
    const mapping = this.#live(this.#byFlow.get(flow), nowMs) ?? this.#map(flow, source, nowMs);
    mapping.usedAtMs = nowMs;
    mapping.remotes.set(keyOf(to), nowMs);
    return this.outside.carry({ ip: this.ip, port: mapping.port }, to, nowMs);
  }

  /** Only packets from inside keep a mapping alive, which is the least that RFC 4787 asks for. */
  inbound(source: UdpEndpoint, to: UdpEndpoint, nowMs: number): Delivery<Host> | null {
    const mapping = this.#live(this.#byPort.get(to.port), nowMs);
    if (mapping === undefined) return null;
    const askedAtMs = mapping.remotes.get(keyOf(source)) ?? Number.NEGATIVE_INFINITY;
    if (this.options.kind !== 'open' && nowMs - askedAtMs > this.options.timeoutMs) return null;
    return this.inside.carry(source, mapping.inner, nowMs);
  }

  #live(mapping: Mapping | undefined, nowMs: number): Mapping | undefined {
    return mapping !== undefined && nowMs - mapping.usedAtMs <= this.options.timeoutMs ? mapping : undefined;
  }

  #map(flow: string, inner: UdpEndpoint, nowMs: number): Mapping {
    let port = this.options.kind === 'kept' ? inner.port : this.#random.integer(1_024, 50_000);
    while (this.#live(this.#byPort.get(port), nowMs)) port = this.#random.integer(1_024, 50_000);
    const mapping = { inner, port, remotes: new Map(), usedAtMs: nowMs };
    this.#byFlow.set(flow, mapping);
    this.#byPort.set(port, mapping);
    return mapping;
  }
}
