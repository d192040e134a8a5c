/** Changes a cluster's settings, and checks that a repair loses none of them without saying so. */
import { expect } from 'vitest';
import type { Random } from '../../../../../raft/sim/random.ts';
import type { ClusterState } from '../../../../../src/cluster/state/state.ts';
import { passes } from '../../../../support/eventually.ts';
import type { Machine } from './machine.ts';
import { pick } from './plan.ts';
import type { Site } from './site.ts';

/** A list of losses that a message has shortened. */
const SHORTENED = /\bloses ((?!\. ).)* and \d+ more\b/;

export interface Setting {
  readonly command: string;
  /** The words by which a message names it. */
  readonly mention: RegExp;
  isIn(state: ClusterState): boolean;
  /** True if a state needs no such setting, as one without the token of a revocation. */
  isNeedlessIn?(state: ClusterState): boolean;
}

export class Settings {
  readonly #site: Site;
  readonly #random: Random;
  /** What the cluster had after the last repair, or has acknowledged since. */
  #acknowledged: readonly Setting[] = [];
  #networks = 0;

  constructor(site: Site, random: Random) {
    this.#site = site;
    this.#random = random;
  }

  get acknowledged(): readonly Setting[] {
    return this.#acknowledged;
  }

  /** The acknowledged settings that the running agents among these hosts have. */
  heldBy(machines: readonly Machine[]): readonly Setting[] {
    const states = machines.flatMap(({ replica }) => replica?.state ?? []);
    return this.#acknowledged.filter((setting) => states.some((state) => setting.isIn(state)));
  }

  /** Tries one change on the leader, and returns whether that was acknowledged. */
  async change(): Promise<boolean> {
    const { leader } = this.#site;
    const state = leader?.replica?.state;
    if (!leader || !state) return false;
    const audited = state.networks.filter(({ policy }) => policy === 'audit');
    const revocable = [...state.tokens.values()].filter(({ revoked }) => !revoked);
    const setting = pick(this.#random, [
      creation(`net${++this.#networks}`),
      ...audited.slice(0, 1).map(({ name }) => enforcement(name)),
      ...revocable.slice(0, 1).map(({ id }) => revocation(id)),
    ]);
    const { code } = await leader.host.run(`${setting.command} --timeout 3s`);
    this.#site.note(leader, `${setting.command}: exit ${code}`);
    if (code === 0) this.#acknowledged = [...this.#acknowledged, setting];
    return code === 0;
  }

  async changeEverywhere(): Promise<void> {
    await passes('the cluster accepts a change', async () => expect(await this.change()).toBe(true));
    await passes('the change reaches all hosts', () => this.#site.expectWhole());
  }

  /**
   * Fails if the repaired cluster lacks one of `expected` that none of the `messages` names. Then forgets
   * what is lost.
   */
  expectKeptOrNamed(expected: Iterable<Setting>, messages: readonly string[]): void {
    const state = this.#site.machines[0]?.replica?.state ?? expect.unreachable();
    const isNamed = ({ mention }: Setting): boolean =>
      messages.some((message) => mention.test(message) || SHORTENED.test(message));
    const lost = [...new Set(expected)].filter((one) => !one.isIn(state) && !one.isNeedlessIn?.(state));
    const unnamed = lost.filter((setting) => !isNamed(setting)).map(({ command }) => command);
    expect(unnamed, 'settings that were lost, and that no advice has named').toEqual([]);
    this.#acknowledged = this.#acknowledged.filter((setting) => setting.isIn(state));
  }
}

function creation(name: string): Setting {
  return {
    command: `network create ${name} --policy audit`,
    mention: new RegExp(`network ${name}\\b`),
    isIn: ({ networks }) => networks.some((network) => network.name === name),
  };
}

function enforcement(name: string): Setting {
  return {
    command: `network update ${name} --policy enforce --yes`,
    mention: new RegExp(`network ${name}\\b`),
    isIn: ({ networks }) => networks.some((network) => network.name === name && network.policy === 'enforce'),
  };
}

function revocation(id: string): Setting {
  return {
    command: `token rm ${id}`,
    mention: new RegExp(id),
    isIn: ({ tokens }) => tokens.get(id)?.revoked === true,
    isNeedlessIn: ({ tokens }) => !tokens.has(id),
  };
}
