/** The machines of one small cluster on a LAN, and what must be true of them once all faults are repaired. */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect } from 'vitest';
import type { ReplicaId } from '../../../../../raft/index.ts';
import { encodeState } from '../../../../../src/cluster/state/state.ts';
import { type Ip, ipAdd, toIp } from '../../../../../src/lib/net/ip.ts';
import { passes } from '../../../../lab/eventually.ts';
import { freePort } from '../../../../support/free-port.ts';
import { FakeNetwork } from '../../../../support/in-process/fake-network.ts';
import { configOf } from '../../../../unit/cluster/state/samples.ts';
import { Machine } from './machine.ts';

const FIRST_ADDRESS = toIp('127.0.0.11');
const ROUTER = toIp('127.0.0.254');
/** The timeout of `join` and `rejoin`. Many clusters share this process. */
export const COMMAND_MS = 60_000;
/** A little more than the documented window in which peers cannot detect an older disk. */
export const WINDOW_MS = 1_500;
const LOG_LINES_SHOWN = 8;

export class Site implements AsyncDisposable {
  machines: readonly Machine[] = [];
  /** What has happened, for the report of a failure. */
  readonly events: string[] = [];
  readonly #images = mkdtempSync(join(tmpdir(), 'tsflannel-images-'));
  readonly #network = new FakeNetwork({ routesPings: true });
  readonly #port: number;
  #added = 0;

  static async create(): Promise<Site> {
    return new Site(await freePort());
  }

  private constructor(port: number) {
    this.#port = port;
  }

  /** The leader of the highest term among the voters that have a quorum. */
  get leader(): Machine | null {
    const termOf = ({ replica }: Machine): number => replica?.raft.term ?? 0;
    const leaders = this.#electable().filter(({ replica }) => replica?.raft.role === 'leader');
    return leaders.sort((a, b) => termOf(b) - termOf(a))[0] ?? null;
  }

  get canElect(): boolean {
    return this.#electable().length > 0;
  }

  /** The voters of the newest epoch whose configuration has a majority of running replicas. */
  #electable(): readonly Machine[] {
    const epochOf = ({ host }: Machine): number => host.agent.cluster.membership.epoch;
    const running = this.machines.filter(({ isRunning }) => isRunning);
    const newest = Math.max(...running.map(epochOf));
    const current = running.filter((machine) => epochOf(machine) === newest);
    const ids = new Set(current.map(({ replica }) => replica?.id));
    const hasMajority = (voters: readonly ReplicaId[]): boolean =>
      2 * voters.filter((id) => ids.has(id)).length > voters.length;
    return current.filter(({ replica }) => {
      if (!replica?.isVoter()) return false;
      const { voters, outgoing } = replica.raft.configuration;
      return hasMajority(voters) && (outgoing.length === 0 || hasMajority(outgoing));
    });
  }

  /** A blank machine at the next address. */
  add(name: string): Machine {
    const address = ipAdd(FIRST_ADDRESS, this.#added++);
    const options = { name, address, router: ROUTER, port: this.#port, network: this.#network, hosts: [] };
    const machine = new Machine(options, this.#images);
    this.machines = [...this.machines, machine];
    return machine;
  }

  /** The machine that a message means by a name or an address. Of a clone and its original, that is the one which runs. */
  named(word: string): Machine {
    const found = this.machines.filter(({ name, address }) => name === word || address === word);
    return (
      found.find(({ isRunning }) => isRunning) ?? found[0] ?? expect.unreachable(`no host is called ${word}`)
    );
  }

  /** True for the one of two machines with the same name that does not run, or else for the later one. */
  isClone(machine: Machine): boolean {
    return this.named(machine.name) !== machine;
  }

  /** What a service manager does for an agent that may heal by a restart, and a user for a Docker with the wrong subnet. */
  async restartUnmarked(): Promise<void> {
    for (const machine of this.machines) {
      if (machine.hasOutdatedDocker) await machine.powerOn();
      else if (machine.error !== null && !machine.isBlank && !machine.isMarked) await machine.launch();
    }
  }

  async discard(machine: Machine): Promise<void> {
    this.machines = this.machines.filter((other) => other !== machine);
    await machine[Symbol.asyncDispose]();
  }

  note({ name, address }: Machine, event: string): void {
    this.events.push(`${new Date().toISOString()} ${name} (${address}): ${event}`);
  }

  /** Runs `init`, and returns its token. */
  async init(machine: Machine, voters: readonly Ip[] = []): Promise<string> {
    const peers = voters.map((ip) => ({ ip, port: this.#port }));
    let token = '';
    await machine.launch(async (host) => {
      ({ token } = await host.init(configOf('{"Network":"10.5.0.0/16"}'), { peers }));
    });
    expect(machine.error).toBeNull();
    return token;
  }

  async join(machine: Machine, token: string, contact: Machine, name: string = machine.name): Promise<void> {
    this.note(machine, `join ${contact.name}`);
    await machine.launch((host) =>
      host.join(token, contact.host, { flags: { name: [name] }, timeoutMs: COMMAND_MS }),
    );
  }

  /** Creates a cluster of all machines, of which three all vote. `onFounded` runs before the others join. */
  async form(onFounded: (founder: Machine) => Promise<void> = async () => {}): Promise<void> {
    const [founder = expect.unreachable(), ...others] = this.machines;
    const peers = others.length === 2 ? this.machines.map(({ address }) => address) : [];
    const token = await this.init(founder, peers);
    await onFounded(founder);
    for (const machine of others) await this.join(machine, token, founder);
    await passes('the cluster has formed', async () => {
      await this.expectWhole();
      for (const { report } of this.machines) expect(report.raft.voters).toBe(peers.length || 1);
    });
  }

  /** Throws unless all agents are healthy members with the same state, and every kernel has a route to every other host. */
  async expectWhole(): Promise<void> {
    const states = new Set<string>();
    for (const machine of this.machines) {
      const { name, error, isRunning } = machine;
      expect({ name, error, isRunning }).toEqual({ name, error: null, isRunning: true });
      const { health, lease, problems } = machine.report;
      expect(health, `${name}: ${JSON.stringify(problems)}`).toBe('healthy');
      const state = machine.replica?.state ?? expect.unreachable();
      const members = [...state.members.values()].map((member) => member.name);
      expect(members.sort()).toEqual(this.machines.map((each) => each.name).sort());
      // Directly, or through the tunnel, whose next hop is the first address of the subnet.
      const via = expect.toBeOneOf([machine.address, lease?.subnet?.split('/')[0]]);
      const route = expect.objectContaining({ dst: lease?.subnet, via });
      for (const other of this.machines)
        if (other !== machine)
          expect(other.host.system.kernel.routes, `routes of ${other.name}`).toContainEqual(route);
      states.add(Buffer.from(encodeState(state)).toString());
    }
    expect(states.size, 'different states').toBe(1);
  }

  /** The events, and the end of each agent's log. */
  describe(): string {
    const logs = this.machines.map(
      ({ name, host }) => `--- ${name}\n${host.log.slice(-LOG_LINES_SHOWN).join('')}`,
    );
    return [...this.events, ...logs].join('\n');
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.machines.map((machine) => machine[Symbol.asyncDispose]()));
    rmSync(this.#images, { recursive: true });
  }
}
