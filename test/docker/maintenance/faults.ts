/**
 * The faults. Each swaps addresses while it lasts, and ends with everything running again. Its choices
 * depend only on its seed.
 */
import { setTimeout as delay } from 'node:timers/promises';
import type { Random } from '../../../raft/sim/random.ts';
import { nowMs } from './records.ts';
import type { Server } from './server.ts';
import { connected, type Site } from './site.ts';
import { GRACE_MS } from './verdict.ts';

/** How long a fault lasts after a swap, so that an outdated list would show. */
const EXPOSURE_MS = GRACE_MS + 1_000;
/** How long a partition lasts after its swap. The longest is beyond the timeout of a session. */
const OUTAGES_MS = [0, 0, 2_000, 4_000, 7_000, 15_000];

/** How long learners may take to notice that their only voter is gone, and to turn to each other. */
const VOTER_LOSS_MS = 15_000;

type Action = () => Promise<unknown>;

export class Fault {
  readonly #site: Site;
  readonly #random: Random;
  readonly #victim: Server;
  readonly #other: Server;

  constructor(site: Site, random: Random) {
    this.#site = site;
    this.#random = random;
    this.#victim = this.#pick(site.servers);
    this.#other = this.#pick(site.servers.filter((server) => server !== this.#victim));
  }

  async redeploy(): Promise<void> {
    for (let left = this.#random.integer(1, 3); left > 0; left--) await this.#swap(this.#victim);
  }

  async restartDocker(): Promise<void> {
    await Promise.all([this.#victim.restartDocker(), this.#swap(this.#other)]);
  }

  /** Another host swaps its addresses meanwhile, so the lists on the victim's disk are outdated too. */
  async reboot(how: 'shutdown' | 'power cut'): Promise<void> {
    const victim = this.#victim;
    await victim.swapAtNextStart();
    if (how === 'shutdown') await victim.step('shut down', () => victim.root.shutDown());
    await victim.cutPower();
    await this.#swap(this.#other);
    await delay(this.#pick([0, 3_000]));
    await victim.boot();
  }

  /** All hosts lose power. One voter stays off until the two others have found each other. */
  async blackout(): Promise<void> {
    const { servers, voters } = this.#site;
    const last = this.#pick(voters);
    const others = servers.filter((server) => server !== last);
    await Promise.all(servers.map((server) => server.swapAtNextStart()));
    await Promise.all(servers.map((server) => server.cutPower()));
    await Promise.all(others.map((server) => server.boot()));
    await connected({ ...this.#site, servers: others }, nowMs());
    await this.#swapAndExpose(others);
    await last.boot();
  }

  /** Packets travel, but no lists. */
  closeAgentPort(): Promise<void> {
    return this.#victim.withClosedAgentPort(async () => {
      await this.#swap(...this.#site.servers);
      await delay(EXPOSURE_MS + this.#pick(OUTAGES_MS));
    });
  }

  async restartAgent(): Promise<void> {
    const afterMs = this.#random.integer(0, 1_500);
    const end = this.#pick(['restart', 'kill --kill-who=main --signal=KILL']);
    await Promise.all([this.#swapBoth(), delay(afterMs).then(() => this.#victim.replaceAgent(end))]);
  }

  /** The next agent starts with an outdated log. */
  stopAgent(): Promise<void> {
    return this.#victim.replaceAgent('stop', () => this.#swapAndExpose());
  }

  fillDisk(): Promise<void> {
    return this.#withFullDisk(this.#victim, async () => {
      await this.#swapBoth();
      if (this.#random.chance(0.5)) await this.#victim.replaceAgent('restart');
      await this.#swap(this.#pick(this.#site.servers));
      await delay(EXPOSURE_MS);
    });
  }

  stallDisk(): Promise<void> {
    return this.#withStalledDisk(this.#victim, () => this.#swapAndExpose());
  }

  partition(): Promise<void> {
    return this.#disconnected(this.#victim, async () => {
      await this.#swapBoth();
      await delay(this.#pick(OUTAGES_MS));
    });
  }

  /** Two hosts lose each other, and both still reach the third. */
  async partitionPair(): Promise<void> {
    const pair = [this.#victim, this.#other];
    for (const server of pair) await server.setPort('isolated');
    await this.#swapAndExpose();
    for (const server of pair) await server.setPort('connected');
  }

  /** One voter is cut off. Of three, a second loses its disk, so that two hosts are left to find each other. */
  loseQuorum(): Promise<void> {
    const { servers, voters } = this.#site;
    const lost = this.#pick(voters);
    const remaining = servers.filter((server) => server !== lost);
    const swap = (): Promise<void> => this.#swapAndExpose(remaining);
    return this.#disconnected(lost, () => {
      if (voters.length === 1) return Promise.all([swap(), delay(VOTER_LOSS_MS)]).then(swap);
      const second = this.#pick(remaining);
      return this.#random.chance(0.5)
        ? this.#withFullDisk(second, swap)
        : this.#withStalledDisk(second, swap);
    });
  }

  async #disconnected(server: Server, meanwhile: Action): Promise<void> {
    await server.setPort('disconnected');
    await meanwhile();
    await server.setPort('connected');
  }

  async #withFullDisk(server: Server, meanwhile: Action): Promise<void> {
    await server.step('fill the disk', () => server.disk.fill());
    await meanwhile();
    await server.step('free the disk', () => server.disk.free());
  }

  async #withStalledDisk(server: Server, meanwhile: Action): Promise<void> {
    await server.step('stall the disk', () => server.disk.stall());
    await meanwhile();
    await server.step('resume the disk', () => server.disk.resume());
  }

  async #swapAndExpose(servers: readonly Server[] = [this.#victim, this.#other]): Promise<void> {
    await this.#swap(...servers);
    await delay(EXPOSURE_MS);
  }

  #swapBoth(): Promise<void> {
    return this.#swap(this.#victim, this.#other);
  }

  async #swap(...servers: readonly Server[]): Promise<void> {
    await Promise.all(servers.map((server) => server.swap(this.#pick(['restart', 'recreate'] as const))));
  }

  #pick<T>(items: readonly T[]): T {
    const item = this.#random.pick(items);
    if (item === undefined) throw new Error('there is nothing to pick from');
    return item;
  }
}

export const FAULTS: Readonly<Record<string, (fault: Fault) => Promise<void>>> = {
  redeploy: (fault) => fault.redeploy(),
  'docker-restart': (fault) => fault.restartDocker(),
  reboot: (fault) => fault.reboot('shutdown'),
  'power-cut': (fault) => fault.reboot('power cut'),
  blackout: (fault) => fault.blackout(),
  'closed-port': (fault) => fault.closeAgentPort(),
  'agent-restart': (fault) => fault.restartAgent(),
  'agent-stop': (fault) => fault.stopAgent(),
  'full-disk': (fault) => fault.fillDisk(),
  'stalled-disk': (fault) => fault.stallDisk(),
  partition: (fault) => fault.partition(),
  'partial-partition': (fault) => fault.partitionPair(),
  'quorum-loss': (fault) => fault.loseQuorum(),
};
