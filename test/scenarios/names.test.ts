/**
 * Names of containers on two hosts whose resolver is the router between them. The engines are fakes that say which
 * containers there are; the programs in the containers, the kernel and its firewall are real.
 */
import { fileURLToPath } from 'node:url';
import { afterAll, describe, expect, test } from 'vitest';
import { Agent } from '../lab/agent.ts';
import { fourHosts, routed } from '../lab/cluster.ts';
import type { Program } from '../lab/command.ts';
import { eventually, until } from '../lab/eventually.ts';
import type { Container } from '../lab/lab.ts';
import { useLab } from '../lab/use-lab.ts';
import { FakeEngine } from '../support/fake-engine.ts';

const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const SERVER = fileURLToPath(new URL('../../dist/test/support/dns-server.js', import.meta.url));
const CLIENT = fileURLToPath(new URL('../../dist/test/support/dns-client.js', import.meta.url));
const RESOLVER = '10.99.1.1';
const LONGEST = `const s = require('dgram').createSocket('udp4');
  s.send(Buffer.alloc(65507), 53, '${RESOLVER}', () => s.close());`;
/** The resolver of host b: the host's own address, as with a Pi-hole there. */
const OWN_RESOLVER = '10.99.1.12';
/** How long agents are killed and restarted under 200 lookups a second. The everyday run does each once. */
const LOOKUPS_MS = LONG ? 50_000 : 0;
const LOOKUPS_MAX = 65_536;
/** When the client repeats an unanswered query; no common resolver does so earlier. */
const AGAIN_MS = 2_000;
/** A script that prints the addresses which Node's two resolvers find for a name. */
const NODE = `const dns = require('dns/promises');
  Promise.all([dns.lookup(process.argv[1], 4), dns.resolve4(process.argv[1])])
    .then(([{ address }, addresses]) => console.log([address, ...addresses].join()));`;
const NETWORK = { Id: 'n'.repeat(64), Name: 'tsflannel', Driver: 'bridge' };

describe('names of containers', () => {
  let agents: readonly [Agent, Agent];
  let engines: readonly [FakeEngine, FakeEngine];
  let boxes: readonly [Container, Container];
  afterAll(async () => {
    for (const engine of engines) await engine[Symbol.asyncDispose]();
  });

  useLab(async (lab) => {
    const { router, a, b } = await fourHosts(lab);
    await router.start([process.execPath, SERVER]).line(/listening/);
    await b.start([process.execPath, SERVER]).line(/listening/);
    engines = [await FakeEngine.start(), await FakeEngine.start()];
    const [first, second] = [a, b].map((host, index) => {
      host.resolvConf(`nameserver ${[RESOLVER, OWN_RESOLVER][index]}\n`);
      return new Agent(host, undefined, { DOCKER_HOST: `unix://${engines[index]?.socket}` });
    });
    if (first === undefined || second === undefined) throw new Error('two hosts');
    agents = [first, second];
    // Many users drop all input by default.
    for (const host of [a, b]) {
      await host.run(['iptables', '-P', 'INPUT', 'DROP']);
      await host.run(['iptables', '-A', 'INPUT', '-i', 'lo', '-j', 'ACCEPT']);
      await host.run(['iptables', '-A', 'INPUT', '-i', 'eth0', '-j', 'ACCEPT']);
    }
    const { token } = await first.init();
    await second.join(token, [a.address]);
    await routed(agents);
    boxes = [await first.container(lab), await second.container(lab)];
    for (const [index, box] of boxes.entries()) {
      box.resolvConf(`nameserver ${[RESOLVER, OWN_RESOLVER][index]}\n`);
      begin(index, { name: `box${index + 1}`, address: box.address });
      await agents[index]?.letOut();
    }
  });

  function begin(host: number, { name, address }: { readonly name: string; readonly address: string }): void {
    const engine = engines[host];
    if (engine === undefined) throw new Error('two hosts');
    engine.networks = [NETWORK];
    engine.containers.push({
      Id: name,
      Names: [`/${name}`],
      networks: [NETWORK.Id],
      address,
      aliases: [`${name}-alias`],
    });
    engine.emit({ Type: 'container', Action: 'start' });
  }

  /** The addresses that glibc finds for a name. */
  async function resolve(box: Container, name: string): Promise<string> {
    const { stdout } = await box.tryRun(['getent', 'ahostsv4', name]);
    return [...new Set(stdout.split('\n').map((line) => line.replace(/ .*/, '')))].join(' ').trim();
  }

  /** Waits until the container of host a finds a name, and resolves with the addresses. */
  const known = (name: string): Promise<string> =>
    eventually(`${name} is known`, async () => (await resolve(boxes[0], name)) || undefined);

  test('of its own host and of hosts are answered, and all others as before', async () => {
    const [box] = boxes;
    expect(await known('box1')).toBe(box.address);
    expect(await resolve(box, 'b')).toBe('10.99.1.12');
    expect(await resolve(box, 'www.example.org')).toBe('192.0.2.1');
    expect(await resolve(box, 'nobody')).toBe('');
    // A query of the greatest possible length must not disturb the next one.
    await box.run([process.execPath, '-e', LONGEST]);
    expect(await resolve(box, 'b')).toBe('10.99.1.12');
  });

  test('of another host are known there soon after a container starts, and go with it', async () => {
    const [box, other] = boxes;
    expect(await known('box2')).toBe(other.address);
    await until('box1', async () => (await resolve(other, 'box1.a')) === box.address);
    expect(await resolve(other, 'box1-alias')).toBe(box.address);
    expect(await resolve(other, 'www.example.org')).toBe('192.0.2.1');
    begin(1, { name: 'box1', address: other.address.replace(/\d+$/, '99') });
    await until('both', async () => (await resolve(box, 'box1')).split(' ').length === 2);
    expect((await resolve(other, 'box1')).split(' ')[0]).toMatch(/\.99$/);
    expect((await agents[0].cli(['names', 'box2'])).stdout).toContain(other.address);
  });

  test('are found by busybox and by both resolvers of Node', async () => {
    const [box, other] = boxes;
    for (const [name, address] of [
      ['box2', other.address],
      ['box2.b', other.address],
      ['www.example.org', '192.0.2.1'],
    ] as const) {
      expect(await box.run(['busybox', 'nslookup', name])).toContain(address);
      expect(await box.run([process.execPath, '-e', NODE, name])).toBe(`${address},${address}\n`);
    }
  });

  test('leave a resolver alone that the firewall of the host hides from the agent', async () => {
    const [box] = boxes;
    const [agent] = agents;
    const rule = ['OUTPUT', '-p', 'udp', '--dport', '53', '-d', RESOLVER, '-j', 'DROP'];
    await agent.host.run(['iptables', '-I', ...rule]);
    // The first query is lost, and glibc repeats it.
    expect(await resolve(box, 'www.example.org')).toBe('192.0.2.1');
    expect((await agent.doctor()).problems).toContain('D24 names-resolver-closed');
    await agent.host.run(['iptables', '-D', ...rule]);
    await known('box2');
    expect(await resolve(box, 'www.example.org')).toBe('192.0.2.1');
    expect((await agent.doctor()).problems).not.toContain('D24 names-resolver-closed');
  });

  test('are lost with the agent, and no other name is', async () => {
    const [box] = boxes;
    const [agent] = agents;
    // The client asks for three seconds on one socket, as programs that use c-ares do.
    const ask = async (): Promise<Program> => {
      const client = box.start([process.execPath, CLIENT, RESOLVER, 'www.example.org', '600', '5']);
      await client.line(/asking/);
      return client;
    };
    const whileKilled = await ask();
    await agent.kill();
    const answers = await answersOf(whileKilled);
    expect(new Set(answers)).toEqual(new Set(['192.0.2.1', null]));
    // The kernel stops redirecting queries a second after the agent's last sign of life.
    expect(new Set(answers.slice(-200))).toEqual(new Set(['192.0.2.1']));
    expect(await resolve(box, 'box2')).toBe('');
    await agent.agent();
    await known('box2');
    const whileStopped = await ask();
    await agent.stop();
    expect(new Set(await answersOf(whileStopped))).toEqual(new Set(['192.0.2.1']));
  });

  test('are right, and all others are answered, while agents are killed and upgraded', async () => {
    const [box, other] = boxes;
    const [own, peer] = agents;
    const right = new Map([
      ['box1.a', box.address],
      ['box2', other.address],
      ['b', '10.99.1.12'],
      ['www.example.org', '192.0.2.1'],
    ]);
    const names = [...right.keys()];
    await own.agent();
    await known('box2');
    const client = box.start(
      [process.execPath, CLIENT, RESOLVER, names.join(), LOOKUPS_MAX, 5, AGAIN_MS].map(String),
    );
    await client.line(/asking/);
    const beganMs = Date.now();
    /** The times without an agent that knows the names. Queries then reach the resolver, which knows no containers. */
    const away: { readonly fromMs: number; readonly toMs: number }[] = [];
    do {
      for (const end of ['kill', 'stop'] as const) {
        const fromMs = Date.now();
        await own[end]();
        await own.agent();
        await known('box2');
        away.push({ fromMs, toMs: Date.now() });
        await peer[end]();
        await peer.agent();
      }
    } while (Date.now() - beganMs < LOOKUPS_MS);
    client.kill();
    const { answers, askedAt }: { answers: (string | null)[]; askedAt: number[] } = JSON.parse(
      await client.line(/^\{/),
    );
    const wrong = answers
      .map((answer, index) => ({
        name: names[index % names.length] ?? '',
        answer,
        atMs: askedAt[index] ?? 0,
      }))
      .filter(({ name, answer }) => answer !== right.get(name));
    // The only wrong answer that may occur is "no such name", for a container or a host.
    expect(wrong.filter(({ name, answer }) => answer !== 'rcode 3' || name === 'www.example.org')).toEqual(
      [],
    );
    // The kernel also bypasses an agent that gets no processor for a second, so a few are lost while it runs.
    const lost = wrong.filter(
      ({ atMs }) => !away.some(({ fromMs, toMs }) => atMs + AGAIN_MS >= fromMs && atMs <= toMs),
    );
    expect(lost.length).toBeLessThan(answers.length / 10);
    expect(answers.length * 5).toBeGreaterThan(LOOKUPS_MS);
  });

  /** Waits for the end of a DNS client, and resolves with its answers. */
  async function answersOf(client: Program): Promise<readonly (string | null)[]> {
    return JSON.parse(await client.line(/^\{/)).answers;
  }
});
