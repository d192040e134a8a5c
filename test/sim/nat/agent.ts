/** The agent of a simulated host: the real path table and endpoint table, wired as the data plane wires them. */
import type { Random } from '../../../raft/sim/random.ts';
import type { Timeline } from '../../../raft/sim/timeline.ts';
import { type LeaseSnapshot, leaseKey, leaseSide } from '../../../src/cluster/state/leases/lease.ts';
import type { NetworkConfig } from '../../../src/config/network-config.ts';
import { EndpointTable, type Outgoing } from '../../../src/dataplane/endpoints/endpoint-table.ts';
import type { Move } from '../../../src/dataplane/endpoints/peer-search.ts';
import type { ProbeMessage } from '../../../src/dataplane/endpoints/probe-codec.ts';
import { stepPausesMs } from '../../../src/dataplane/endpoints/schedule.ts';
import { type Observation, tunnelState } from '../../../src/dataplane/endpoints/tunnel-health.ts';
import { pathTarget } from '../../../src/dataplane/paths/path-setup.ts';
import { PathTable, pathOf } from '../../../src/dataplane/paths/path-table.ts';
import { tunnelOf } from '../../../src/dataplane/tunnels/tunnel-of.ts';
import type { UdpEndpoint } from '../../../src/linux/desired-state.ts';
import type { Kernel } from './kernel.ts';

/** How long nft takes to write a table. */
const NFT_MS = 40;

export interface Environment {
  readonly timeline: Timeline;
  readonly agents: ReadonlyMap<Kernel, Agent>;
  readonly hasHandover: boolean;
  /** Called when a packet has made the round trip through the tunnel. */
  noteRoundTrip(a: Kernel, b: Kernel): void;
}

export class Agent {
  probesSent = 0;
  readonly #kernel: Kernel;
  readonly #world: Environment;
  readonly #paths: PathTable;
  readonly #endpoints: EndpointTable;
  readonly #pathAlarm = this.#alarm(() => this.#stepPaths());
  readonly #endpointAlarm = this.#alarm(() => this.#stepEndpoints());
  #revision = 0;
  #steppedAtMs = Number.NEGATIVE_INFINITY;

  constructor(kernel: Kernel, world: Environment, random: Random) {
    this.#kernel = kernel;
    this.#world = world;
    this.#paths = new PathTable(() => random.next(), this.#now);
    const firstId = Math.ceil(this.#now * 1_000);
    this.#endpoints = new EndpointTable(
      () => random.next(),
      () => firstId + this.probesSent++,
    );
  }

  get #now(): number {
    return this.#world.timeline.now;
  }

  setSnapshot(snapshot: LeaseSnapshot<NetworkConfig>): void {
    const { config } = snapshot;
    const targets = snapshot.peers.flatMap((peer) => {
      const side = leaseSide(peer, 4);
      return side
        ? pathTarget({ config, tunnel: tunnelOf(config), linkMtu: 1500, peer, side, lookup: undefined })
        : [];
    });
    this.#paths.setTargets(targets, new Map(), this.#now);
    this.#endpoints.setSnapshot(snapshot, new Map(), this.#now);
    this.#pathAlarm(this.#now);
    this.#check();
  }

  /** Returns a function that schedules `run`, unless an earlier run is scheduled. Nothing runs in a stopped agent. */
  #alarm(run: () => void): (atMs: number) => void {
    let dueMs = Number.POSITIVE_INFINITY;
    return (atMs) => {
      if (atMs >= dueMs) return;
      dueMs = atMs;
      this.#world.timeline.at(atMs, () => {
        if (dueMs !== atMs || this.#world.agents.get(this.#kernel) !== this) return;
        dueMs = Number.POSITIVE_INFINITY;
        run();
      });
    };
  }

  #stepPaths(): void {
    const { probes, wakeAtMs } = this.#paths.step(this.#now);
    for (const { id, subnet } of probes) {
      const other = this.#find((each) => each.lease.subnet === subnet);
      this.#kernel.tunnel(other, () =>
        other.tunnel(this.#kernel, () => {
          this.#world.noteRoundTrip(this.#kernel, other);
          this.#paths.answered(id, this.#now);
          this.#pathAlarm(this.#now + 20);
        }),
      );
    }
    if (this.#revision !== this.#paths.revision) this.#check();
    this.#revision = this.#paths.revision;
    this.#pathAlarm(wakeAtMs);
  }

  #check(): void {
    this.#endpointAlarm(Math.max(this.#now, this.#steppedAtMs + stepPausesMs(this.#kernel.peers.size).min));
  }

  #stepEndpoints(): void {
    const seen = new Map<string, Observation>();
    for (const [other, { endpoint, receivedBytes }] of this.#kernel.peers) {
      const probed = this.#paths.peers.get(leaseKey(other.lease));
      const evidence = probed && pathOf(probed, 'wireguard')?.evidence;
      const state = tunnelState(evidence ? [evidence] : []);
      seen.set(other.name, { endpoint, receivedBytes, state, rttMs: evidence?.rttMs ?? null, isBusy: true });
    }
    this.#steppedAtMs = this.#now;
    const { probes, moves, wakeAtMs } = this.#endpoints.step(seen, this.#now);
    for (const probe of probes) this.#send(probe);
    for (const move of moves) this.#move(move);
    const { min, poll } = stepPausesMs(seen.size);
    this.#endpointAlarm(Math.min(this.#now + poll, Math.max(this.#now + min, wakeAtMs)));
  }

  #move(move: Move): void {
    const other = this.#find(({ name }) => name === move.publicKey);
    this.#kernel.peer(other).endpoint = move.to;
    this.#paths.hurry(leaseKey(other.lease), 'wireguard', this.#now);
    this.#pathAlarm(this.#now + 1);
    if (move.isContested && this.#world.hasHandover)
      this.#world.timeline.after(NFT_MS, () => this.#kernel.handOver(other, move));
  }

  /** Only the host with the right key can read a message. */
  #send({ publicKey, to, message }: Outgoing): void {
    this.#kernel.send(to, (host, source) => {
      const receiver = this.#world.agents.get(host);
      if (receiver !== undefined && host.name === publicKey) receiver.#receive(this.#kernel, source, message);
    });
  }

  #receive(sender: Kernel, source: UdpEndpoint, message: ProbeMessage): void {
    const reply = this.#endpoints.receive(sender.name, source, message, this.#now);
    if (reply !== null) this.#send(reply);
    this.#check();
  }

  #find(matches: (other: Kernel) => boolean): Kernel {
    const found = [...this.#kernel.peers.keys()].find(matches);
    if (found === undefined) throw new Error(`${this.#kernel.name} has no such peer`);
    return found;
  }
}
