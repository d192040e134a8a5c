/**
 * A user who repairs a cluster only with the commands that its messages name. Where a message has a condition, such as "if most
 * voters are lost" or "on a clone", the user knows whether it holds.
 */
import { readFileSync } from 'node:fs';
import { setTimeout as delay } from 'node:timers/promises';
import { expect } from 'vitest';
import type { Random } from '../../../../../raft/sim/random.ts';
import type { Survey } from '../../../../../src/agent/control/local-api.ts';
import { loadLife } from '../../../../../src/agent/membership/data-directory.ts';
import { readOwnState } from '../../../../../src/agent/membership/discarded-state.ts';
import { requireMember } from '../../../../../src/agent/membership/life.ts';
import { decodeSnapshotFile } from '../../../../../src/cluster/state/snapshot-file.ts';
import type { UserError } from '../../../../../src/lib/errors.ts';
import type { Machine } from './machine.ts';
import { COMMAND_MS, type Site } from './site.ts';

const POLL_MS = 200;
/** A cluster is at a dead end if no message helps for this long, or if this many steps do not repair it. */
const PATIENCE_MS = 60_000;
const STEPS_MAX = 12;
/** The timeout of a command that cannot succeed, and is run for its advice. */
const HOPELESS_MS = 1_000;

interface Message extends Pick<UserError, 'code' | 'text' | 'fix'> {
  readonly machine: Machine;
}

type Step = () => Promise<void>;

export class Operator {
  /** The networks in the copy that the last repair has chosen; null if it had no choice to make. */
  chosenNetworks: readonly string[] | null = null;
  readonly #site: Site;
  readonly #random: Random;

  constructor(site: Site, random: Random) {
    this.#site = site;
    this.#random = random;
  }

  /** Resolves when the cluster is whole. */
  async repair(): Promise<void> {
    this.chosenNetworks = null;
    for (let count = 0; count < STEPS_MAX; count++) {
      const step = await this.#nextStep();
      if (step === null) return;
      await step();
    }
    throw new Error('the advice goes round in circles');
  }

  /** Waits for a message that can be followed; null if the cluster becomes whole instead. */
  async #nextStep(): Promise<Step | null> {
    const endMs = performance.now() + PATIENCE_MS;
    for (;;) {
      const cause = await this.#site.expectWhole().catch((error: unknown) => error);
      if (cause === undefined) return null;
      const messages = this.#site.machines.flatMap(messagesOf);
      for (const message of messages) {
        const step = this.#stepFor(message);
        if (step === null) continue;
        this.#site.note(message.machine, `follows ${message.code}: ${message.text}`);
        return step;
      }
      if (performance.now() > endMs) {
        const lines = messages.map(({ machine, text, fix }) => `${machine.name}: ${text} ${fix}`);
        throw new Error(`no message helps:\n${lines.join('\n')}`, { cause });
      }
      await delay(POLL_MS);
    }
  }

  #stepFor({ machine, code, fix }: Message): Step | null {
    const site = this.#site;
    const { leader } = site;
    const advises = (command: string): boolean => fix.includes(`"tsflannel ${command}`);
    const hasTwin = site.machines.some((other) => other !== machine && other.name === machine.name);
    if (hasTwin && !machine.isRunning && advises('down --purge')) return () => this.#purgeClone(machine);
    if (code === 'history-diverged' && advises('recover')) return () => this.#chooseHistory(machine, fix);
    if (code === 'older-epoch' && advises('token create')) return () => machine.launch();
    if (advises('recover" again')) return () => this.#recover(fix, 'newest');
    if (leader !== null) {
      const removal = /"tsflannel (member rm [^"]+)" on a voter/.exec(fix)?.[1];
      if (removal !== undefined) return () => this.#replace(machine, leader, removal);
      if (machine.isBlank) return () => this.#join(machine, leader);
      if (hasTwin && fix.includes('another --name')) return () => this.#join(machine, leader, 'clone');
      const named = site.machines.find(({ name }) => fix.startsWith(`Stop the agent on ${name},`));
      if (advises('token create" prints')) return () => this.#join(named ?? machine, leader);
      if (advises('rejoin')) return () => machine.launch((host) => host.rejoin(COMMAND_MS));
    }
    if (site.canElect) return null;
    if (fix.includes('If nobody removed it, restart')) return () => machine.launch();
    if (advises('recover --force-new-cluster') || advises('snapshot restore'))
      return () => this.#recover(fix, 'newest');
    if (advises('rejoin')) return () => machine.launch((host) => host.rejoin(HOPELESS_MS));
    if (advises('init') && site.machines.every(({ isBlank }) => isBlank)) return () => this.#startOver();
    return null;
  }

  /** Takes one of the ways that the report of diverged histories offers. */
  async #chooseHistory(machine: Machine, fix: string): Promise<void> {
    const { leader, machines } = this.#site;
    const state = leader?.replica?.state;
    const other =
      machine === leader && machines.length === 2 ? machines.find((each) => each !== leader) : machine;
    const isListed =
      other !== leader && other?.isRunning && state?.members.has(other.host.agent.cluster.nodeId);
    if (!state || !isListed || !fix.includes('"tsflannel rejoin"') || this.#random.chance(0.5))
      return await this.#recover(fix, 'any');
    this.#site.note(other, 'rejoin');
    this.chosenNetworks = state.networks.map(({ name }) => name);
    await other.launch((host) => host.rejoin(COMMAND_MS));
  }

  async #purgeClone(machine: Machine): Promise<void> {
    await machine.stop();
    await machine.host.text('down --purge --yes');
    await this.#site.discard(machine);
  }

  async #replace(machine: Machine, leader: Machine, removal: string): Promise<void> {
    const { stderr } = await leader.host.run(removal);
    this.#site.note(leader, `${removal} ${stderr}`);
    await this.#join(machine, leader);
  }

  async #join(machine: Machine, leader: Machine, name?: string): Promise<void> {
    const { token, error } = JSON.parse((await leader.host.run('token create --json')).stdout);
    if (error === undefined) await this.#site.join(machine, token, leader, name);
    else this.#site.note(leader, error.text);
  }

  /** Compares the hosts, and restarts the cluster from one. If none is intact, takes the backup that `fix` names. */
  async #recover(fix: string, choice: 'any' | 'newest'): Promise<void> {
    const survivors = await this.#survivors();
    const named = /Stop the agent on (\S+), run/.exec(fix)?.[1];
    const newest =
      survivors.find(({ machine }) => machine.name === named || machine.address === named) ?? survivors[0];
    const { machine } = (choice === 'any' ? this.#random.pick(survivors) : newest) ?? {};
    if (machine === undefined) return await this.#restore(fix);
    const { dataDir } = machine.host;
    const copy = await readOwnState(dataDir, requireMember(await loadLife(dataDir)));
    this.chosenNetworks = copy?.state.networks.map(({ name }) => name) ?? expect.unreachable();
    await this.#beginEpoch(machine, 'recover --force-new-cluster');
  }

  /** Stops all agents. Returns the hosts that could recover the cluster, the most up-to-date first. */
  async #survivors(): Promise<readonly (Survey & { readonly machine: Machine })[]> {
    const survivors = [];
    for (const machine of this.#site.machines) {
      await machine.stop();
      const { code, stdout } = await machine.host.run('recover --force-new-cluster --dry-run --json');
      if (code === 0) survivors.push({ ...JSON.parse(stdout), machine });
    }
    return survivors.sort(
      (a, b) => b.epoch - a.epoch || b.lastTerm - a.lastTerm || b.lastIndex - a.lastIndex,
    );
  }

  async #restore(fix: string): Promise<void> {
    const path = /"tsflannel snapshot restore (\/[^"]+)"/.exec(fix)?.[1];
    const machine = this.#site.machines.find(({ host }) => path?.startsWith(host.dataDir));
    if (path === undefined || machine === undefined) {
      expect(fix).toContain('start over');
      return await this.#startOver();
    }
    this.chosenNetworks = decodeSnapshotFile(readFileSync(path)).state.networks.map(({ name }) => name);
    await this.#beginEpoch(machine, `snapshot restore ${path}`);
  }

  async #beginEpoch(machine: Machine, command: string): Promise<void> {
    const site = this.#site;
    site.note(machine, command);
    const { token } = await machine.host.json(`${command} --yes`);
    await machine.launch();
    for (const other of site.machines.filter((each) => each !== machine)) {
      if (other.name === machine.name) await this.#purgeClone(other);
      else await site.join(other, token, machine);
    }
  }

  async #startOver(): Promise<void> {
    for (const { host } of this.#site.machines) await host.text('down --purge --yes');
    this.chosenNetworks = [];
    await this.#site.form();
  }
}

/** The error that has ended a machine's agent, or else the errors that `status` shows. */
function messagesOf(machine: Machine): readonly Message[] {
  if (machine.error !== null) return [{ ...machine.error, machine }];
  const { problems } = machine.report;
  const shown = problems.filter(
    ({ severity, explainedBy }) => severity === 'error' && explainedBy === undefined,
  );
  return shown.map((problem) => ({ ...problem, machine }));
}
