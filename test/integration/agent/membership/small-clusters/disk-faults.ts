/** Backs up the hosts' disks, and reverts, clones, damages or reinstalls hosts. */
import { setTimeout as delay } from 'node:timers/promises';
import type { Random } from '../../../../../raft/sim/random.ts';
import { DAMAGES, type DiskImage, type Machine } from './machine.ts';
import { pick } from './plan.ts';
import type { Settings } from './settings.ts';
import { type Site, WINDOW_MS } from './site.ts';

const FAULTS = ['revert', 'clone', 'damage', 'reinstall'] as const;

export class DiskFaults {
  readonly #site: Site;
  readonly #random: Random;
  readonly #images = new Map<Machine, readonly DiskImage[]>();
  /** The first host's disk before any other had joined. */
  #foundingImage: DiskImage | null = null;
  #containers = 0;

  constructor(site: Site, random: Random) {
    this.#site = site;
    this.#random = random;
  }

  async backUpFounder(founder: Machine): Promise<void> {
    this.#foundingImage = await this.#backUp(founder);
  }

  /**
   * Backs up the disks one after another while containers start and settings change, and lets the cluster
   * move on.
   */
  async backUpInTurn(machines: readonly Machine[], settings: Settings): Promise<void> {
    const random = this.#random;
    const hasPeers = this.#site.machines.length > 1;
    for (const machine of random.sample(machines, machines.length)) {
      await this.#backUp(machine);
      await pick(random, this.#site.machines).runContainer(`box${++this.#containers}`);
      if (random.chance(0.5)) await settings.changeEverywhere();
      if (hasPeers && random.chance(0.7)) await delay(WINDOW_MS);
    }
    await settings.changeEverywhere();
    if (hasPeers) await delay(WINDOW_MS);
  }

  /** All these hosts fail together, and each returns from one of its backups. */
  async restore(victims: readonly Machine[]): Promise<void> {
    for (const victim of victims) await victim.powerOff();
    for (const victim of victims) await this.strike(victim, 'revert');
  }

  async strike(victim: Machine, fault: (typeof FAULTS)[number] = pick(this.#random, FAULTS)): Promise<void> {
    const site = this.#site;
    const random = this.#random;
    const images = this.#images.get(victim) ?? [];
    // The latest backup is the usual choice.
    const image = pick(random, random.chance(0.5) ? images.slice(-1) : images);
    site.note(victim, `${fault}, image ${images.indexOf(image) + 1} of ${images.length}`);
    switch (fault) {
      case 'revert':
        return await victim.boot(image);
      case 'clone':
        // Nobody could tell a clone that knows no other host from its original, unless both run.
        if (site.machines.length > 1 && random.chance(0.3) && image !== this.#foundingImage)
          await site.powerOff(victim);
        return await site.add(victim.name).boot(image);
      case 'damage':
        await victim.stop();
        victim.damage(pick(random, DAMAGES));
        return await victim.powerOn();
      case 'reinstall':
        this.#images.delete(victim);
        return await victim.boot(null);
    }
  }

  async #backUp(machine: Machine): Promise<DiskImage> {
    const image = await machine.takeImage();
    this.#images.set(machine, [...(this.#images.get(machine) ?? []), image]);
    return image;
  }
}
