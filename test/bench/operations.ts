/**
 * Compares the CPU time of everyday operations with that of another build, by default the oldest supported release.
 * Each build has two hosts with real Docker. Both are measured at the same time, half a turn apart, so that they meet
 * the same load.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { SERVICE_LABEL } from '../../src/config/domain.ts';
import { executable } from '../support/lab/agent.ts';
import { Lab } from '../support/lab/lab.ts';
import { unpackReleasedBuild } from '../support/releases/build.ts';
import { OLDEST_SUPPORTED } from '../support/releases/releases.ts';
import { usageSoFar } from './agent-usage.ts';
import { PATIENT } from './agents.ts';
import { commandCpuMs } from './cpu-time.ts';
import type { Comparison } from './other-build.ts';
import { type ShopPair, startShopPair } from './shop-hosts.ts';
import { inTurns, middleMean, ratio, round, sum } from './statistics.ts';

/** An agent checks the rules of other programs five seconds after a change. That is part of the change's cost. */
const TURN_MS = 6_000;
/** An agent spends its first half minute shrinking its heap. */
const WARM_UP_MS = 30_000;
const COMMANDS = ['status', 'ps', 'names'];
const RUN = ['run', '--detach', '--stop-timeout=0', '--network=shop'];
const IDLE_PROGRAM = ['busybox', 'sleep', '86400'];

/** Changes by name. Each round makes them in this order, and so ends as it began. */
type Changes = Readonly<Record<string, (hosts: ShopPair) => Promise<unknown>>>;

const NETWORK_CHANGES: Changes = {
  'network create': ([{ agent }]) => agent.json(['network', 'create', 'trial', ...PATIENT]),
  'network rm': ([{ agent }]) => agent.json(['network', 'rm', 'trial', '--yes', ...PATIENT]),
};
const CONTAINER_CHANGES: Changes = {
  'docker run': ([, { engine }]) => engine.docker([...RUN, '--name=trial', ...IDLE_PROGRAM]),
  'docker rm': ([, { engine }]) => engine.docker(['rm', '--force', 'trial']),
};

export interface OperationsOptions {
  readonly short?: boolean | undefined;
  /** The rising numbers of services in the cluster, such as `3,200`. Networks and commands are measured at the first. */
  readonly containers?: string | undefined;
  readonly against?: string | undefined;
}

export async function measureOperations(
  { short, containers = '3,200', against }: OperationsOptions,
  progress: (text: string) => void,
): Promise<readonly Comparison[]> {
  await using released = await unpackReleasedBuild(OLDEST_SUPPORTED);
  await using lab = await Lab.createPlain();
  const pairs = [
    await startShopPair(lab, 't', executable()),
    await startShopPair(lab, 'o', against ?? released.executable),
  ];
  const warm = delay(WARM_UP_MS);
  const rounds = short === true ? 4 : 8;

  const rows: Comparison[] = [];
  let running = 0;
  for (const count of containers.split(',').map(Number)) {
    progress(`operations among ${count} services`);
    await Promise.all(pairs.map((pair) => addServices(pair, running, count)));
    if (running === 0) rows.push(...(await compareCommands(pairs, rounds)));
    await warm;
    const changes = { ...(running === 0 && NETWORK_CHANGES), ...CONTAINER_CHANGES };
    const [own, other] = await Promise.all(
      pairs.map((pair, at) => delay((at * TURN_MS) / 2).then(() => measureChanges(pair, changes, rounds))),
    );
    for (const name of Object.keys(changes)) {
      const [thisBuild = 0, otherBuild = 0] = [own?.get(name), other?.get(name)];
      const what = `${name} among ${count}, CPU ms of both agents`;
      rows.push({ what, thisBuild, otherBuild, ratio: ratio(thisBuild, otherBuild) });
    }
    progress(JSON.stringify(rows));
    running = count;
  }
  return rows;
}

/** Starts the containers with these numbers, on the two hosts in turn. Each is a service of its own. */
async function addServices(pair: ShopPair, from: number, to: number): Promise<void> {
  const addTo = async ({ engine }: ShopPair[number], side: number): Promise<void> => {
    for (let number = from + side; number < to; number += pair.length)
      await engine.docker([...RUN, `--label=${SERVICE_LABEL}=service-${number}`, ...IDLE_PROGRAM]);
  };
  await Promise.all(pair.map(addTo));
}

async function compareCommands(pairs: readonly ShopPair[], rounds: number): Promise<readonly Comparison[]> {
  const rows: Comparison[] = [];
  for (const name of COMMANDS) {
    const [own, other] = await inTurns(pairs, 3 * rounds, ([{ agent }]) =>
      commandCpuMs(agent, agent.commandLine([name])),
    );
    if (own && other)
      rows.push({
        what: `${name}, CPU ms of the command`,
        thisBuild: own.cost,
        otherBuild: other.cost,
        ratio: other.speed,
      });
  }
  return rows;
}

/** The CPU time that each change costs the agents and their tools beyond idling. The first round only warms them up. */
async function measureChanges(
  pair: ShopPair,
  changes: Changes,
  rounds: number,
): Promise<ReadonlyMap<string, number>> {
  const cpuMs = (): number => sum(pair.map(({ agent }) => usageSoFar(agent.program.pid).cpuMs));
  const turn = async (change?: Changes[string]): Promise<{ cpuMs: number; elapsedMs: number }> => {
    const [before, startMs] = [cpuMs(), performance.now()];
    await change?.(pair);
    await delay(TURN_MS);
    return { cpuMs: cpuMs() - before, elapsedMs: performance.now() - startMs };
  };

  for (const change of Object.values(changes)) await change(pair);
  await delay(TURN_MS);
  const turns: { name: string; cpuMs: number; elapsedMs: number }[] = [];
  for (let done = 0; done < rounds; done++)
    for (const name of ['idle', ...Object.keys(changes)])
      turns.push({ name, ...(await turn(changes[name])) });

  const turnsOf = (name: string): typeof turns => turns.filter((each) => each.name === name);
  const idleShare = middleMean(turnsOf('idle').map((each) => each.cpuMs / each.elapsedMs));
  const costOf = (name: string): number =>
    round(middleMean(turnsOf(name).map((each) => each.cpuMs - idleShare * each.elapsedMs)));
  return new Map(Object.keys(changes).map((name) => [name, costOf(name)]));
}
