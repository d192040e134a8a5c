/** init and join: interrupted and resumed, at the same time, in the background, and with their token hidden. */

import { existsSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { hasEnded } from '../../support/command.ts';
import { becomes, readOnce, until } from '../../support/eventually.ts';
import { Agent, type InitResult } from '../../support/lab/agent.ts';
import { fourHosts, type Hosts, routed } from '../../support/lab/cluster.ts';
import { Echo } from '../../support/lab/echo.ts';
import { listenTcp } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

/** How often two hosts initialise at once; each time another one may be first. */
const ROUNDS = 5;

describe('init and join', () => {
  let hosts: Hosts;
  let a: Agent;
  let b: Agent;

  useLab(async (lab) => {
    hosts = await fourHosts(lab);
    a = new Agent(hosts.a);
    b = new Agent(hosts.b);
  });

  const forget = async (agent: Agent): Promise<void> => {
    expect((await agent.cli(['down', '--purge', '--yes'])).code).toBe(0);
    rmSync(agent.subnetFile, { force: true });
  };

  test('a killed join is resumed by the same command, and uses only one lease', async () => {
    const { token } = await a.init();
    // test/integration/agent/first-start.test.ts interrupts a join at every step.
    const moments = {
      'b has a key': () => existsSync(join(b.dataDir, 'identity.json')),
      'b is admitted': async () => (await a.members()).length === 2,
    };
    for (const [moment, hasCome] of Object.entries(moments)) {
      b.start(['join', token, hosts.a.address, '--json']);
      await until(moment, hasCome);
      await b.kill();
      await b.join(token, [hosts.a.address]);
      await routed([a, b]);
      expect(await readOnce(a.leases())).toHaveLength(2);
      expect(await readOnce(a.members())).toHaveLength(2);
      expect((await b.cli(['leave', '--yes'])).code).toBe(0);
      rmSync(b.subnetFile, { force: true });
    }
    await forget(a);
  });

  test('when two hosts run init at once and list each other, one is refused and can join the other', async () => {
    const peers = ['--peers', `${hosts.a.address},${hosts.b.address}`];
    for (let round = 0; round < ROUNDS; round++) {
      const pair = [a, b].map((agent) => ({ agent, program: agent.start(['init', ...peers, '--json']) }));
      const settled = await Promise.allSettled(
        pair.map(({ agent, program }) => agent.ready<InitResult>(program)),
      );
      const won = settled.flatMap((outcome) => (outcome.status === 'fulfilled' ? [outcome.value] : []));
      const lost = pair.filter((_, index) => settled[index]?.status === 'rejected');
      expect([round, won.length, lost.length]).toEqual([round, 1, 1]);
      for (const { agent, program } of lost) {
        expect(await program.exited).toBe(7);
        expect(existsSync(agent.subnetFile)).toBe(false);
        const [first] = pair.filter((other) => other.agent !== agent);
        await agent.join(won[0]?.token ?? '', [first?.agent.host.address ?? '']);
      }
      await routed([a, b]);
      for (const agent of [a, b]) await forget(agent);
    }
  });

  test('join warns of a connection that the network cuts', async () => {
    const { token } = await a.init();
    await hosts.router.ip('address add 10.5.0.51/32 dev lo');
    using _ = await Echo.open(hosts.b, hosts.router, '10.5.0.51');
    await b.join(token, [hosts.a.address]);
    await becomes('the output of join', () => b.program.stderr, /a connection with /);
    const named = new Set(b.program.stderr.match(/(?<=a connection with )[\d.]*\d/g));
    await hosts.router.ip('address delete 10.5.0.51/32 dev lo');
    for (const agent of [a, b]) await forget(agent);
    expect([...named]).toEqual(['10.5.0.51']);
  });

  test('--detach warns of a connection that the network cuts, and returns when the agent is ready', async () => {
    await hosts.router.ip('address add 10.5.0.50/32 dev lo');
    using _ = await Echo.open(hosts.a, hosts.router, '10.5.0.50');
    const { stdout, stderr } = await a.cli(['init', '--detach', '--json']);
    await hosts.router.ip('address delete 10.5.0.50/32 dev lo');
    expect(stderr).toMatch(/Warning: .*10\.5\.0\.0\/16.* a connection with 10\.5\.0\.50/);
    const result: InitResult = JSON.parse(stdout);
    expect(result.joinCommand).toContain(result.token);
    const pid = Number(readFileSync(join(a.runDir, 'agent.pid'), 'utf8'));
    expect(hasEnded(pid)).toBe(false);
    expect((await readOnce(a.cli(['status']))).code).toBe(0);
    expect(statSync(a.dataDir).mode & 0o777).toBe(0o700);
    expect(statSync(join(a.runDir, 'agent.sock')).mode & 0o777).toBe(0o600);
    expect(statSync(a.subnetFile).mode & 0o777).toBe(0o644);
    process.kill(pid, 'SIGTERM');
    await until('the agent has ended', () => hasEnded(pid));
    expect((await readOnce(a.cli(['status']))).code).toBe(5);
  });

  test('agent --detach restarts the agent, and status --wait lease works without an agent', async () => {
    expect((await a.cli(['status', '--wait', 'lease'])).code).toBe(0);
    expect((await a.cli(['agent', '--detach'])).code).toBe(0);
    expect((await a.cli(['status', '--wait', 'ready'])).code).toBe(0);
    await forget(a);
  });

  test('a failed --detach prints the cause and exits with its code', async () => {
    const other = await listenTcp(hosts.a, 6473);
    const error = await a.refused(['init', '--detach']);
    expect([error.exitCode, error.text]).toEqual([1, expect.stringContaining('6473')]);
    expect(existsSync(a.subnetFile)).toBe(false);
    await other.stop();
  });

  test('the token comes from a file, standard input or the environment, and never shows in the process list', async () => {
    const { token } = await a.init();
    const file = join(hosts.b.directory, 'token');
    writeFileSync(file, `${token}\n`);
    const sources = [
      { words: ['join', `@${file}`, hosts.a.address], options: {} },
      { words: ['join', hosts.a.address], options: { env: { TSFLANNEL_TOKEN: token } } },
      { words: ['join', '-', hosts.a.address], options: { input: `${token}\n` } },
      { words: ['join', token, hosts.a.address], options: {} },
    ];
    for (const { words, options } of sources) {
      const program = b.start([...words, '--json'], options);
      await b.ready(program);
      await routed([a, b]);
      const secret = token.split('.').at(-1) ?? token;
      expect([words, readFileSync(`/proc/${program.pid}/cmdline`, 'utf8').includes(secret)]).toEqual([
        words,
        false,
      ]);
      expect((await b.cli(['leave', '--yes'])).code).toBe(0);
    }
    await forget(a);
  });
});
