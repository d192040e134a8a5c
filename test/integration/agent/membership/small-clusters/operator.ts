/**
 * A user who repairs a cluster with the first command of the advice on any one host, and with no other. That
 * command must work. Where the advice has a condition, such as "if that host is reinstalled" or "on a clone",
 * the user knows whether it holds.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { expect } from 'vitest';
import type { Random } from '../../../../../raft/sim/random.ts';
import { type Advice, doctorAdvice, statusAdvice } from './advice.ts';
import { previewRecovery, repairLostHosts } from './lost-hosts.ts';
import type { Machine } from './machine.ts';
import { COMMAND_MS, type Site } from './site.ts';

const POLL_MS = 500;
/**
 * A person reads advice seconds after a boot, and not in the moment before the hosts have heard of each
 * other.
 */
const READING_MS = 4_000;
/** A cluster is at a dead end if no message helps for this long, or if this many steps do not repair it. */
const PATIENCE_MS = 90_000;
const STEPS_MAX = 12;
const REVOKE_AND_REJOIN = /" on (a voter|[\w.-]+), then "tsflannel rejoin(?: (\S+))?" on ([\w.-]*\w)/;

type Step = () => Promise<void>;

export class Operator {
  /** The advice that the last repair has followed. */
  followed: readonly Advice[] = [];
  /** What the user has read during the last repair: that advice, and what `recover` says before it acts. */
  read: string[] = [];
  /** True if the last repair had to do without a reinstalled or damaged host. */
  hasLostHosts = false;
  readonly #site: Site;
  readonly #random: Random;
  readonly #pasted = new Map<Machine, string>();

  constructor(site: Site, random: Random) {
    this.#site = site;
    this.#random = random;
  }

  /** Resolves when the cluster is whole. */
  async repair(beforeEachStep?: () => void): Promise<void> {
    this.followed = [];
    this.read = [];
    this.hasLostHosts = false;
    this.#pasted.clear();
    for (let count = 0; count < STEPS_MAX; count++) {
      const step = await this.#nextStep();
      if (step === null) return;
      beforeEachStep?.();
      await step();
    }
    throw new Error('the advice goes round in circles');
  }

  /** Waits for advice that can be followed; null if the cluster becomes whole instead. */
  async #nextStep(): Promise<Step | null> {
    const site = this.#site;
    const endMs = performance.now() + PATIENCE_MS;
    let settled = { gist: '', sinceMs: 0 };
    for (;;) {
      const cause = await site.expectWhole().catch((error: unknown) => error);
      if (cause === undefined) return null;
      const all = (await Promise.all(site.machines.map(statusAdvice))).filter((one) => one !== null);
      const gist = all.map(({ machine, code, fix }) => `${machine.address} ${code} ${fix}`).join('\n');
      if (gist !== settled.gist) settled = { gist, sinceMs: performance.now() };
      const step = performance.now() - settled.sinceMs >= READING_MS ? await this.#stepFor(all) : null;
      if (step !== null) return step;
      if (performance.now() > endMs) throw new Error(`no message helps:\n${gist}`, { cause });
      await delay(POLL_MS);
      await site.restartUnmarked();
    }
  }

  async #stepFor(all: readonly Advice[]): Promise<Step | null> {
    const site = this.#site;
    // On a clone that keeps running, the purge is the second choice of the advice.
    const clone = all.find(
      ({ machine, fix }) =>
        site.isClone(machine) &&
        (!machine.isRunning || this.followed.length > 0) &&
        fix.includes('"tsflannel down --purge"'),
    );
    if (clone !== undefined) return () => this.#purge(clone.machine);
    for (const advice of this.#random.sample(all, all.length)) {
      const step = this.#stepOf(advice);
      if (step === null) continue;
      if (!(await this.#agreesWithDoctor(advice))) return null;
      for (const { machine, code, text, fix } of all) site.note(machine, `says ${code}: ${text} ${fix}`);
      const survivors = all.filter(({ first }) => first?.command.includes('recover'));
      expect(
        new Set(survivors.map(({ first }) => site.named(first?.on ?? ''))).size,
        'hosts to recover on',
      ).toBeLessThan(2);
      return async () => {
        site.note(advice.machine, `follows ${advice.code}`);
        this.followed = [...this.followed, advice];
        this.read.push(`${advice.text} ${advice.fix}`);
        await step();
      };
    }
    const lastResort = repairLostHosts(site, all, this.read);
    this.hasLostHosts ||= lastResort !== null;
    return lastResort;
  }

  /** Advice is followed only while `doctor` gives it too, so a lasting difference is a dead end. */
  async #agreesWithDoctor({ machine, text, fix }: Advice): Promise<boolean> {
    const ofDoctor = await doctorAdvice(machine);
    const agrees = ofDoctor?.text === text && ofDoctor.fix === fix;
    if (!agrees) this.#site.note(machine, `doctor disagrees: ${ofDoctor?.text} ${ofDoctor?.fix}`);
    return agrees;
  }

  /** Null for advice that only says to wait, or that has no first command. */
  #stepOf({ machine, first, fix }: Advice): Step | null {
    if (first === null || machine.isBlank) return null;
    const site = this.#site;
    const { command, on } = first;
    if (command.startsWith('tsflannel status')) return null;
    const target = on === 'here' || on === machine.name ? machine : site.named(on);
    const [, verb, address] = command.split(' ');
    if (command === 'systemctl start tsflannel') {
      const survivor =
        /reinstalled or damaged, run "tsflannel recover --force-new-cluster" on (\S+) instead/.exec(fix)?.[1];
      if (survivor === undefined || !(target.isBlank || target.isDamaged)) return null;
      return () => {
        this.hasLostHosts = true;
        return this.#recover(site.named(survivor));
      };
    }
    if (verb === 'recover') return () => this.#recover(target);
    if (verb === 'rejoin') return () => this.#rejoin(target, address);
    if (verb === 'token') return this.#revocationStep(command, fix);
    if (verb === 'join') {
      const named = /prints on (a voter|[\w.-]*\w)/.exec(fix)?.[1] ?? '';
      const voter = named === 'a voter' ? site.leader : site.named(named);
      if (voter === null) return null;
      return async () => this.#join(target, (await voter.host.json('token create')).token, voter);
    }
    if (command === 'tsflannel down --purge')
      return async () => {
        if (site.machines.some((other) => other !== target && other.name === target.name))
          return await this.#purge(target);
        this.#paste(target, command);
        await target.boot(null);
      };
    return null;
  }

  /** Repeats the lost revocations on a voter, and then rejoins the host that has them. */
  #revocationStep(commands: string, fix: string): Step | null {
    const site = this.#site;
    const [, voterName = '', address, next = ''] = REVOKE_AND_REJOIN.exec(fix) ?? expect.unreachable(fix);
    const voter = voterName === 'a voter' ? site.leader : site.named(voterName);
    if (voter === null) return null;

    return async () => {
      site.note(voter, commands);
      for (const command of commands.split('; ')) await voter.host.text(command.replace('tsflannel ', ''));
      await this.#rejoin(site.named(next), address);
    };
  }

  #paste(machine: Machine, line: string): void {
    this.#site.note(machine, line);
    // A host that must be replaced is no restored host, and its runbook has more steps.
    if (!this.hasLostHosts)
      expect(this.#pasted.get(machine), `a line before "${line}" on ${machine.name}`).toBeUndefined();
    this.#pasted.set(machine, line);
  }

  async #purge(clone: Machine): Promise<void> {
    this.#paste(clone, 'down --purge');
    await clone.stop();
    await clone.host.text('down --purge --yes');
    await this.#site.discard(clone);
  }

  async #rejoin(machine: Machine, address: string | undefined): Promise<void> {
    this.#paste(machine, `rejoin ${address ?? ''}`);
    const contacts = address === undefined ? [] : [this.#site.named(address.split(':')[0] ?? '').host];
    await machine.launch((host) => host.rejoin(COMMAND_MS, contacts));
    expect(machine.error).toBeNull();
  }

  async #join(machine: Machine, token: string, voter: Machine): Promise<void> {
    this.#paste(machine, 'join');
    await this.#site.join(machine, token, voter);
    expect(machine.error).toBeNull();
  }

  async #recover(survivor: Machine): Promise<void> {
    const site = this.#site;
    this.#paste(survivor, 'recover');
    await survivor.stop();
    this.read.push(await previewRecovery(site, survivor));
    const { token } = await survivor.host.json('recover --force-new-cluster --yes');
    await survivor.launch();
    expect(survivor.error).toBeNull();
    for (const other of site.machines.filter((each) => each !== survivor && !each.isBlank)) {
      if (other.name !== survivor.name && !site.isClone(other)) await this.#join(other, token, survivor);
      else await this.#purge(other);
    }
  }
}
