/** A random cluster of public hosts, homes and a cloud network, and what its wiring makes possible. */
import type { Random } from '../../../raft/sim/random.ts';
import { Timeline } from '../../../raft/sim/timeline.ts';
import type { EndpointKind } from '../../../src/api/status.ts';
import type { LeaseSnapshot } from '../../../src/cluster/state/leases/lease.ts';
import type { NetworkConfig } from '../../../src/config/network-config.ts';
import { relayAddresses } from '../../../src/dataplane/tunnels/relay-address.ts';
import { wireguardDevice } from '../../../src/dataplane/tunnels/wireguard.ts';
import { type Ip, toIp } from '../../../src/lib/net/ip.ts';
import type { UdpEndpoint } from '../../../src/linux/desired-state.ts';
import { ENCRYPTED, PORT, siteLease, WIREGUARD } from '../../support/samples/sites.ts';
import { Agent, type Environment } from './agent.ts';
import { NAT_KINDS, Network, Router } from './internet.ts';
import { Kernel, type Payload, type Wires } from './kernel.ts';

export type Pair = readonly [Kernel, Kernel];

const LAN_MS = 0.3;

export class World implements Wires, Environment {
  readonly timeline = new Timeline();
  readonly hosts: Kernel[] = [];
  readonly agents = new Map<Kernel, Agent>();
  readonly pairs: readonly Pair[];
  readonly hasHandover: boolean;
  /** The pair of hosts between which no packet passes without a relay. */
  cut: Pair | null = null;
  failure: string | null = null;
  onRoundTrip: (a: Kernel, b: Kernel) => void = () => {};
  readonly #random: Random;
  readonly #internet = new Network<Kernel>();
  readonly #relayed = new Map<string, { relay: Kernel; target: Kernel }>();
  readonly #relayEndpoints = new Map<string, UdpEndpoint>();
  readonly #loss: number;
  #addresses = 0;

  constructor(random: Random, hasHandover: boolean) {
    this.#random = random;
    this.hasHandover = hasHandover;
    this.#loss = random.chance(0.25) ? 0.005 : 0;
    this.#addSites();
    this.pairs = this.hosts.flatMap((a, place) => this.hosts.slice(place + 1).map((b): Pair => [a, b]));
    for (const host of this.hosts) this.#setUpKernel(host);
    for (const host of this.hosts) this.timeline.after(random.integer(0, 2_000), () => this.startAgent(host));
    this.#everySecond();
  }

  /** Two public hosts, then homes that all use one range, perhaps behind one carrier's NAT, and perhaps a cloud network. */
  #addSites(): void {
    const random = this.#random;
    for (const _ of [1, 2]) this.#addHost(this.#internet, this.freshAddress(), false);
    const carrier = this.#router(this.#internet, this.freshAddress());
    for (let home = random.integer(2, 3); home > 0; home--) {
      const router = random.chance(0.3)
        ? this.#router(carrier.inside, toIp(`100.64.0.${home}`))
        : this.#router(this.#internet, this.freshAddress());
      const first = random.integer(50, 51);
      for (let count = random.chance(0.3) ? 2 : 1; count > 0; count--)
        this.#addHost(router.inside, toIp(`192.168.1.${first + count}`), random.chance(0.3));
    }
    if (!random.chance(0.25)) return;
    const cloud = this.#router(this.#internet, this.freshAddress());
    for (const subnet of [1, 2]) this.#addHost(cloud.inside, toIp(`10.0.${subnet}.4`), false);
  }

  #router(outside: Network<Kernel>, ip: Ip): Router<Kernel> {
    const random = this.#random;
    const kind = random.pick(NAT_KINDS) ?? 'kept';
    const options = { kind, hasHairpin: random.chance(0.3), timeoutMs: random.integer(30, 120) * 1_000 };
    return new Router(outside, ip, options, random.fork());
  }

  #addHost(network: Network<Kernel>, ip: Ip, noRelay: boolean): void {
    const publicIp = network.chain.at(-1)?.ip ?? ip;
    const lease = siteLease({ number: this.hosts.length + 1, publicIp, localIp: ip, noRelay });
    this.hosts.push(new Kernel(this, network, ip, lease, this.#random.integer(3, 40)));
  }

  #setUpKernel(host: Kernel): void {
    const snapshot = this.#snapshotOf(host);
    const addresses = relayAddresses(snapshot);
    const { peers } = wireguardDevice(WIREGUARD, null, host.lease, snapshot.peers, 1500);
    for (const other of this.hosts) {
      const peer = peers.find(({ publicKey }) => publicKey === other.name);
      if (peer === undefined) continue;
      host.addPeer(other, peer);
      const endpoint = addresses.endpoint(host.lease, other.lease);
      this.#relayed.set(`${endpoint.ip}:${endpoint.port}`, { relay: host, target: other });
      this.#relayEndpoints.set(host.name + other.name, endpoint);
    }
  }

  #snapshotOf(host: Kernel): LeaseSnapshot<NetworkConfig> {
    const peers = this.hosts.filter((other) => other !== host).map(({ lease }) => lease);
    return { index: 1, config: ENCRYPTED, own: host.lease, peers, memberIps: [] };
  }

  #everySecond(): void {
    for (const host of this.hosts) host.sendKeepalives();
    this.timeline.after(1_000, () => this.#everySecond());
  }

  freshAddress(): Ip {
    this.#addresses += 1;
    return toIp(`203.${this.#addresses}.113.1`);
  }

  startAgent(host: Kernel): void {
    const agent = new Agent(host, this, this.#random.fork());
    this.agents.set(host, agent);
    agent.setSnapshot(this.#snapshotOf(host));
  }

  /** Puts the routers' present addresses into the leases of the hosts whose agents run. */
  announceAddresses(): void {
    for (const host of this.agents.keys()) {
      const publicIp = host.network.chain.at(-1)?.ip ?? host.ip;
      host.lease = { ...host.lease, attributes: { ...host.lease.attributes, publicIp } };
    }
    for (const [host, agent] of this.agents) agent.setSnapshot(this.#snapshotOf(host));
  }

  send(from: Kernel, to: UdpEndpoint, payload: Payload): void {
    const delivery = from.network.carry({ ip: from.ip, port: PORT }, to, this.timeline.now);
    if (delivery === null || this.#isCut(from, delivery.host) || this.#random.chance(this.#loss)) return;
    const { host, source } = delivery;
    const delayMs =
      source.ip === from.ip && host.network === from.network && from.network.gateway
        ? LAN_MS
        : from.latencyMs + host.latencyMs;
    this.timeline.after(delayMs, () => host.isOn && payload(host, source));
  }

  relayed({ ip, port }: UdpEndpoint): { readonly relay: Kernel; readonly target: Kernel } | null {
    return this.#relayed.get(`${ip}:${port}`) ?? null;
  }

  relayEndpoint(relay: Kernel, target: Kernel): UdpEndpoint {
    const endpoint = this.#relayEndpoints.get(relay.name + target.name);
    if (endpoint === undefined) throw new Error(`${relay.name} cannot relay to ${target.name}`);
    return endpoint;
  }

  noteRoundTrip(a: Kernel, b: Kernel): void {
    this.onRoundTrip(a, b);
  }

  fail(text: string): void {
    this.failure ??= `at ${Math.round(this.timeline.now)} ms: ${text}`;
  }

  /** The relay that `a` sends through to reach `b`. */
  relayBetween(a: Kernel, b: Kernel): Kernel | null {
    return this.relayed(a.peer(b).endpoint)?.relay ?? null;
  }

  kindInUse(a: Kernel, b: Kernel): EndpointKind {
    if (this.relayBetween(a, b) !== null) return 'relay';
    return b.network.gateway !== null && a.peer(b).endpoint.ip === b.ip ? 'local' : 'public';
  }

  /** The best kind of endpoint that two hosts are sure to have; a hairpin may give them a better one. */
  bestKind([a, b]: Pair): EndpointKind {
    const [left, right] = [a.network.chain, b.network.chain];
    if (this.#isCut(a, b)) return 'relay';
    if (left.length === 0 || right.length === 0) return 'public';
    if (a.network === b.network) return 'local';
    if (left.at(-1) === right.at(-1)) return 'relay';
    const isOpen = [left, right].some((chain) => chain.every(({ options }) => options.kind === 'open'));
    return isOpen || [...left, ...right].every(({ options }) => options.kind !== 'random')
      ? 'public'
      : 'relay';
  }

  #isCut(a: Kernel, b: Kernel): boolean {
    return this.cut?.includes(a) === true && this.cut.includes(b);
  }
}
