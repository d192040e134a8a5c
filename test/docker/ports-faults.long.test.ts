/**
 * Seeded faults of entry hosts and target hosts, with real Docker. After each, `port ls`, `status` and `why` agree with the
 * connections of external clients. Host a is the only voter; a and d are entry hosts, b and c target hosts. Only in the long run.
 */
import { once } from 'node:events';
import { join } from 'node:path';
import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import type { PortDetails } from '../../src/api/ports.ts';
import { ENGINES, type Engine, startEngine } from '../support/docker/docker-engine.ts';
import { passes, readOnce } from '../support/eventually.ts';
import { Agent } from '../support/lab/agent.ts';
import { type Site, siteWithClient } from '../support/lab/forwarded-ports.ts';
import { open } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { SEED } from '../support/seed.ts';

/** Enough addresses for the hash to reach both target hosts. */
const CLIENTS = Array.from({ length: 8 }, (_, index) => `198.51.100.${20 + index}`);
const CONNECT_MS = 1_500;
const AGREEMENT_MS = 90_000;

let site: Site;
let voter: Agent;
let entries: readonly Agent[];
let targets: readonly Agent[];
const engines = new Map<Agent, Engine>();
/** The hosts whose agents are stopped. */
const stopped = new Set<Agent>();

interface Round {
  readonly entry: Agent;
  readonly target: Agent;
}

interface Fault {
  readonly apply: (round: Round) => Promise<unknown>;
  readonly repair: (round: Round) => Promise<unknown>;
  /** `unknown`: the reports may say so. `why`: only `why` has to find it. */
  readonly allows?: 'unknown' | 'why';
}

const FAULTS = {
  'a flush of nftables on a target host': {
    apply: ({ target }) => target.host.run(['nft', 'flush', 'ruleset']),
    repair: ({ target }) => restartDocker(target),
  },
  "a flush of Docker's NAT on a target host": {
    apply: ({ target }) => target.host.run(['iptables', '-t', 'nat', '-F', 'DOCKER']),
    repair: ({ target }) => restartDocker(target),
  },
  'a flush of the filter table under the policy DROP on a target host': {
    apply: ({ target }) => target.host.run(['sh', '-ec', 'iptables -P FORWARD DROP; iptables -F']),
    repair: ({ target }) => restartDocker(target),
  },
  'a flush of nftables on an entry host': {
    apply: ({ entry }) => entry.host.run(['nft', 'flush', 'ruleset']),
    repair: async () => undefined,
  },
  'a stopped engine': {
    apply: ({ target }) => engineOf(target).stop(),
    repair: ({ target }) => restartDocker(target),
  },
  'a wrong container port': {
    apply: ({ target }) => deploy(target, 8080),
    repair: ({ target }) => deploy(target),
    allows: 'why',
  },
  'a stopped agent on a target host, whose container then ends': {
    async apply({ target }) {
      await stop(target);
      await engineOf(target).docker(['rm', '--force', 'web']);
    },
    repair: ({ target }) => Promise.all([deploy(target), start(target)]),
    allows: 'unknown',
  },
  'a stopped agent on an entry host': {
    apply: ({ entry }) => stop(entry),
    repair: ({ entry }) => start(entry),
    allows: 'unknown',
  },
  'a removed target host': {
    apply: ({ target }) => remove(target),
    repair: ({ target }) => joinAsNew(target),
  },
  'a removed entry host': {
    apply: () => remove(learnerEntry()),
    repair: () => joinAsNew(learnerEntry()),
  },
  'a restore of the voter with a new identity': {
    apply: restoreVoter,
    async repair() {
      for (const agent of [...stopped]) await joinAgain(agent);
    },
  },
} satisfies Record<string, Fault>;

const NAMES = Object.keys(FAULTS) as (keyof typeof FAULTS)[];
const sampled = <T>(arbitrary: fc.Arbitrary<T>, numRuns: number): Promise<T[]> =>
  fc.sample<T>(arbitrary, { seed: SEED, numRuns, plugins: [fc.unbiased()] });
const [order = NAMES] = await sampled(fc.shuffledSubarray(NAMES, { minLength: NAMES.length }), 1);
const choices = await sampled(
  fc.record({ entry: fc.nat(1), target: fc.nat(1), isOnlyTarget: fc.boolean() }),
  NAMES.length,
);
const ROUNDS = choices.map((choice, index) => ({ ...choice, name: order[index] ?? expect.unreachable() }));

function engineOf(agent: Agent): Engine {
  return engines.get(agent) ?? expect.unreachable();
}

function learnerEntry(): Agent {
  return entries[1] ?? expect.unreachable();
}

async function deploy(target: Agent, containerPort = 80): Promise<void> {
  const engine = engineOf(target);
  await engine.docker(['rm', '--force', 'web']);
  await engine.runContainer('web', [`--publish=80:${containerPort}`], ['busybox', 'httpd', '-f']);
}

async function restartDocker(target: Agent): Promise<void> {
  await engines.get(target)?.stop();
  engines.set(target, await startEngine(target.host.netns, target.host.directory, [], ENGINES.at(-1)));
  await deploy(target);
}

async function stop(agent: Agent): Promise<void> {
  await agent.stop();
  stopped.add(agent);
}

async function start(agent: Agent): Promise<void> {
  await agent.agent();
  stopped.delete(agent);
}

async function remove(agent: Agent): Promise<void> {
  await stop(agent);
  await voter.json(['member', 'rm', agent.host.name, '--yes']);
}

async function joinAgain(agent: Agent): Promise<void> {
  await agent.join(await voter.createToken(), [voter.host.address], ['--learner']);
  stopped.delete(agent);
}

async function joinAsNew(agent: Agent): Promise<void> {
  await agent.json(['down', '--purge', '--yes']);
  await joinAgain(agent);
}

async function restoreVoter(): Promise<void> {
  const file = join(voter.host.directory, 'snapshot');
  await voter.json(['snapshot', 'save', file]);
  await Promise.all([...entries, ...targets].map(stop));
  await voter.json(['down', '--purge', '--yes']);
  await voter.json(['snapshot', 'restore', file]);
  await start(voter);
}

/** How many of the clients can connect. */
async function connections({ host }: Agent): Promise<'all' | 'some' | 'none'> {
  const attempts = CLIENTS.map(async (client) => {
    const socket = open(site.client, host.address, 80, client);
    await once(socket, 'connect', { signal: AbortSignal.timeout(CONNECT_MS) }).finally(() =>
      socket.destroy(),
    );
  });
  const made = (await Promise.allSettled(attempts)).filter(({ status }) => status === 'fulfilled');
  if (made.length === 0) return 'none';
  return made.length === CLIENTS.length ? 'all' : 'some';
}

/** Resolves with a line for the log. A host that is no longer a member has no verdict. */
async function expectAgreement(entry: Agent, allows: Fault['allows']): Promise<string> {
  const { name } = entry.host;
  const asker = [...entries, ...targets].find((agent) => !stopped.has(agent)) ?? expect.unreachable();
  const [port] = await asker.json<readonly PortDetails[]>(['port', 'ls']);
  const listed = port?.entries.find((each) => each.name === name)?.state;
  if (listed === undefined) {
    expect(stopped).toContain(entry);
    return `${name}: no member`;
  }
  const status = stopped.has(entry) ? null : await readOnce(entry.status());
  const why = JSON.parse((await asker.cli(['why', `${name}:80`, '--json'])).stdout).conclusion;
  const real = await connections(entry);
  const unknown = allows === 'unknown' ? ['unknown'] : [];

  const truth = allows === 'why' ? ['served'] : { all: ['served'], some: [], none: ['unserved'] }[real];
  expect([...truth, ...unknown], `port ls, when ${real} of the clients of ${name} connect`).toContain(listed);
  expect([real === 'all' ? 'works' : 'cause', ...unknown], why.text).toContain(why.kind);
  if (allows === 'why') expect(real).not.toBe('all');
  if (status !== null) {
    expect(status.ports).toMatchObject([{ state: listed }]);
    expect(status.problems.some(({ code }) => code === 'port-not-served')).toBe(listed === 'unserved');
  }
  return `${name}: ${real} connect, ${listed}, ${why.code}`;
}

async function expectServedBy(serving: readonly Agent[]): Promise<void> {
  const active = serving.map(({ host }) => ({ name: host.name, state: 'ready', active: true }));
  const [port] = await voter.json<readonly PortDetails[]>(['port', 'ls']);
  expect(port?.entries).toMatchObject(
    entries.map(() => ({ state: 'served', targets: expect.arrayContaining(active) })),
  );
  for (const entry of entries) expect(await connections(entry)).toBe('all');
}

describe(`faults of forwarded ports, TSFLANNEL_TEST_SEED=${SEED}`, { timeout: 400_000 }, () => {
  useLab(async (lab) => {
    site = await siteWithClient(lab);
    for (const client of CLIENTS) await site.client.ip(`address add ${client}/24 dev eth0`);
    const agentOn = async (name: string, number: number): Promise<Agent> =>
      new Agent(await site.host(name, number));
    voter = await agentOn('a', 11);
    targets = [await agentOn('b', 12), await agentOn('c', 13)];
    entries = [voter, await agentOn('d', 14)];
    await voter.init();
    for (const agent of [...targets, learnerEntry()]) await joinAgain(agent);
    await Promise.all(targets.map(restartDocker));
  });

  test.each(ROUNDS)('the reports are true after $name', async ({ name, isOnlyTarget, ...chosen }) => {
    const fault: Fault = FAULTS[name];
    const round = {
      entry: entries[chosen.entry] ?? expect.unreachable(),
      target: targets[chosen.target] ?? expect.unreachable(),
    };
    const serving = isOnlyTarget ? [round.target] : targets;
    const to = serving.map(({ host }) => host.name).join(',');
    await voter.json(['port', 'add', '80', '--on', 'a,d', '--to', to]);
    await passes('the port is served', () => expectServedBy(serving), AGREEMENT_MS);

    await fault.apply(round);
    await passes(
      'the reports agree with the clients',
      async () => {
        const lines = await Promise.all(entries.map((entry) => expectAgreement(entry, fault.allows)));
        process.stdout.write(`${name}, --to ${to}: ${lines.join('; ')}\n`);
      },
      AGREEMENT_MS,
    );
    await fault.repair(round);
    // A host that was removed has lost its role.
    if (!name.includes('removed'))
      await passes('the port is served again', () => expectServedBy(serving), AGREEMENT_MS);
  });
});
