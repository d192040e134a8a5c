/** Three voters and 40 learners with containers are upgraded from 0.8.0. Two learners are real agents, and the others share a process. */
import { join } from 'node:path';
import { afterAll, describe, expect, test } from 'vitest';
import { FleetLab } from '../../bench/fleet-lab.ts';
import type { Program } from '../../support/command.ts';
import { becomes, passes, readOnce, until } from '../../support/eventually.ts';
import { type Agent, executable } from '../../support/lab/agent.ts';
import { leaderOf } from '../../support/lab/cluster.ts';
import { LightHost } from '../../support/lab/light-containers.ts';
import { commits, exchange } from '../../support/lab/rolling-upgrade.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { unpackReleasedBuild } from '../../support/releases/build.ts';
import { FULL_LISTS_RELEASE } from '../../support/releases/releases.ts';
import { repository } from '../../support/repository.ts';
import type { RackReport } from './upgraded-rack.ts';

const VOTERS = 3;
const LEARNERS = 40;
const SIMULATED = LEARNERS - 2;
const RACK = join(repository, 'dist/test/lab/upgrade/upgraded-rack.js');
const ALARMS = /rolled.back|history-diverged|replica-failed/;

const released = await unpackReleasedBuild(FULL_LISTS_RELEASE);
afterAll(() => released[Symbol.asyncDispose]());

async function containersKnownTo(agent: Agent): Promise<readonly string[]> {
  const entries = await agent.ask('names', { name: null });
  const containers = entries.filter(({ kind }) => kind === 'container');
  return containers.map(({ name }) => name.replace(/\..*/, '')).sort();
}

async function leasesKnownTo(agent: Agent): Promise<readonly string[]> {
  return (await agent.leases()).map(({ nodeName, subnet }) => `${subnet} ${nodeName}`).sort();
}

async function expectNoAlarm(agent: Agent): Promise<void> {
  const { problems } = await readOnce(agent.status());
  expect(problems.map(({ code }) => code).join()).not.toMatch(ALARMS);
  expect(agent.program.stderr).not.toMatch(ALARMS);
}

describe.each(['voters', 'learners'] as const)('with the %s first', (first) => {
  const hosts: LightHost[] = [];
  const agents: Agent[] = [];
  const containers = new Map<LightHost, string>();
  let fleet: FleetLab;
  let rack: Program;
  let leases: readonly string[] = [];
  let changes = 0;

  useLab(async (lab) => {
    fleet = await FleetLab.start(lab, { build: released.executable, simulatedMax: SIMULATED });
    const withEngine = async ({ host }: Agent): Promise<Agent> => {
      const light = await LightHost.on(lab, host);
      light.agent.executable = released.executable;
      hosts.push(light);
      agents.push(light.agent);
      return light.agent;
    };
    for (const voter of fleet.voters) {
      await voter.stop();
      await (await withEngine(voter)).agent();
    }
    for (let learners = SIMULATED; learners < LEARNERS; learners++)
      await fleet.join(await withEngine(await fleet.createAgent()));
    await (await leaderOf(agents)).json(['network', 'create', 'shop', '--timeout=60s']);
  });
  afterAll(() => Promise.all(hosts.map(({ engine }) => engine[Symbol.asyncDispose]())));

  function report(): RackReport {
    return JSON.parse(rack.stdout.split('\n').at(-2) ?? '');
  }

  /** Replaces a container on each of these agents and on two hosts of the rack, and waits until all know of that. */
  async function changesReach(running: readonly Agent[]): Promise<void> {
    changes += 1;
    rack.kill('SIGHUP');
    for (const host of hosts.filter(({ agent }) => running.includes(agent))) {
      const name = `web-${host.agent.host.name}-${changes}`;
      const { entry } = await host.describe(name, 'shop', {});
      host.removeAll();
      host.start(entry);
      containers.set(host, name);
    }
    await becomes('the changes in the rack', () => report().changes, changes);
    const expected = [...containers.values(), ...report().containers].sort();
    for (const agent of running)
      await passes(`the containers on ${agent.host.name}`, async () =>
        expect(await containersKnownTo(agent)).toEqual(expected),
      );
    const subnets = leases.map((lease) => lease.replace(/ .*/, ''));
    const view = { subnets, containers: expected, lists: LEARNERS - 1 };
    await passes('the views of the rack', async () => expect(report().views).toEqual([view]));
  }

  async function works(): Promise<void> {
    await changesReach(agents);
    await commits(agents);
    const { raft } = await readOnce((await leaderOf(agents)).status());
    await until('the rack follows the log', () => report().applied >= Number(raft.commitIndex));
    for (const agent of agents) {
      await becomes(`the leases on ${agent.host.name}`, () => leasesKnownTo(agent), leases);
      await expectNoAlarm(agent);
    }
    expect(rack.stderr).not.toMatch(ALARMS);
  }

  /** Half of the rack is upgraded together with each real learner. */
  async function upgrade(role: 'voters' | 'learners'): Promise<void> {
    for (const agent of role === 'voters' ? agents.slice(0, VOTERS) : agents.slice(VOTERS)) {
      await exchange(agent, executable());
      if (role === 'learners') {
        const { upgraded } = report();
        rack.kill('SIGUSR2');
        await becomes('the upgraded hosts of the rack', () => report().upgraded, upgraded + SIMULATED / 2);
      }
      await works();
    }
  }

  test('all hosts know each other under 0.8.0', async () => {
    rack = fleet.startRack(SIMULATED, [released.executable], RACK).program;
    await rack.line(/^\{/, 120_000);
    await passes('all leases', async () => {
      leases = await leasesKnownTo(await leaderOf(agents));
      expect(leases).toHaveLength(VOTERS + LEARNERS);
    });
    await works();
  });

  test('leases stay and lists arrive while these are upgraded', () => upgrade(first));

  test('lists pass between the versions without a quorum', async () => {
    const stopped = agents.slice(1, VOTERS);
    await Promise.all(stopped.map((agent) => agent.stop()));
    await changesReach(agents.filter((agent) => !stopped.includes(agent)));
    await Promise.all(stopped.map((agent) => agent.agent()));
    await works();
  });

  test('leases stay and lists arrive while the others are upgraded', () =>
    upgrade(first === 'voters' ? 'learners' : 'voters'));
});
