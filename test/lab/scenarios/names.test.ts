/**
 * Names of containers on two hosts whose resolver is the router between them. The engines are fakes that say which
 * containers there are; the programs in the containers, the kernel and its firewall are real.
 */
import { fileURLToPath } from 'node:url';
import { afterAll, describe, expect, test } from 'vitest';
import { encodeNames } from '../../../src/services/dns/intercept/query-match.ts';
import type { Program } from '../../support/command.ts';
import { becomes, eventually, until } from '../../support/eventually.ts';
import { FakeEngine } from '../../support/fakes/fake-engine.ts';
import { Agent } from '../../support/lab/agent.ts';
import { fourHosts, routed } from '../../support/lab/cluster.ts';
import type { Container, Lab } from '../../support/lab/lab.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const SERVER = fileURLToPath(new URL('../../../dist/test/support/dns-server.js', import.meta.url));
const CLIENT = fileURLToPath(new URL('../../../dist/test/support/dns-client.js', import.meta.url));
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
/** A script that sends one query and prints the response code and the number of records: SERVER NAME TYPE EDNS_BYTES. */
const QUERY = `const [server, name, type, size] = process.argv.slice(1);
  const labels = name.split('.').flatMap((label) => [label.length, ...Buffer.from(label)]);
  const query = [7, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1, ...labels, 0, 0, type, 0, 1, 0, 0, 41, size >> 8, 0, 0, 0, 0, 0, 0, 0];
  const socket = require('dgram').createSocket(server.includes(':') ? 'udp6' : 'udp4');
  socket.on('message', (m) => { console.log((m[3] & 15) + ' ' + m.readUInt16BE(6)); process.exit(); });
  socket.connect(53, server, () => socket.send(Buffer.from(query)));`;
/** A script that queries single labels in order from one socket, and prints the first that gets a response. */
const FIRST_RESPONSE = `const names = process.argv.slice(1);
  const socket = require('dgram').createSocket('udp4');
  socket.on('message', (m) => { console.log(names[m[1]]); process.exit(); });
  socket.connect(53, '${RESOLVER}', () => names.forEach((name, id) =>
    socket.send(Buffer.from([0, id, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, name.length, ...Buffer.from(name), 0, 0, 1, 0, 1]))));`;
/** A script that sends queries for `box2` as fast as it can. */
const FLOOD = `const socket = require('dgram').createSocket('udp4').on('error', () => {});
  const query = Buffer.from('\\0\\x01\\x01\\0\\0\\x01\\0\\0\\0\\0\\0\\0\\x04box2\\0\\0\\x01\\0\\x01', 'latin1');
  const send = () => { for (let i = 0; i < 500; i++) socket.send(query); setImmediate(send); };
  socket.connect(53, '${RESOLVER}', () => send());`;
const NETWORK = { Id: 'n'.repeat(64), Name: 'tsflannel', Driver: 'bridge' };

describe('container DNS', () => {
  let agents: readonly [Agent, Agent];
  let engines: readonly [FakeEngine, FakeEngine];
  let boxes: readonly [Container, Container];
  let lab: Lab;
  /** A container of the project `blog` on host a. */
  let client: Container;
  let resolver: Program;
  afterAll(async () => {
    for (const engine of engines) await engine[Symbol.asyncDispose]();
  });

  useLab(async (made) => {
    lab = made;
    const { router, a, b } = await fourHosts(lab);
    resolver = router.start([process.execPath, SERVER, '0.0.0.0', 'nas.lan', 'www.a', 'printer', 'box2.lan']);
    await resolver.line(/listening/);
    await b
      .start([process.execPath, SERVER, OWN_RESOLVER, 'nas', '11.1.99.10.in-addr.arpa'])
      .line(/listening/);
    engines = [await FakeEngine.start(), await FakeEngine.start()];
    const [first, second] = [a, b].map((host, index) => {
      host.resolvConf(`search lan\nnameserver ${[RESOLVER, OWN_RESOLVER][index]}\n`);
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
    await b.run(['iptables', '-A', 'INPUT', '-p', 'udp', '--dport', '53', '-j', 'ACCEPT']);
    const { token } = await first.init();
    await second.join(token, [a.address]);
    await routed(agents);
    boxes = [await first.container(lab), await second.container(lab)];
    // A bridge without a MAC of its own would change it with each new port.
    await a.ip('link set docker0 address 02:00:00:00:00:01');
    for (const [index, box] of boxes.entries()) {
      box.resolvConf(`nameserver ${[RESOLVER, OWN_RESOLVER][index]}\n`);
      begin(index, { name: `box${index + 1}`, address: box.address });
      await agents[index]?.letOut();
    }
  });

  function begin(
    host: number,
    {
      name,
      address,
      project,
    }: { readonly name: string; readonly address: string; readonly project?: string },
    alias = `${name}-alias`,
  ): void {
    const engine = engines[host];
    if (engine === undefined) throw new Error('two hosts');
    engine.networks = [NETWORK];
    engine.containers.push({
      Id: name,
      Names: [`/${name}`],
      networks: [NETWORK.Id],
      address,
      aliases: [alias],
      Labels: project === undefined ? {} : { 'com.docker.compose.project': project },
    });
    engine.emit({ Type: 'container', Action: 'start' });
  }

  /** The addresses that glibc finds for a name. */
  async function resolve(box: Namespace, name: string): Promise<string> {
    const { stdout } = await box.tryRun(['getent', 'ahostsv4', name]);
    return [...new Set(stdout.split('\n').map((line) => line.replace(/ .*/, '')))].join(' ').trim();
  }

  /** Sends one query, and resolves with the response code and the number of records. */
  async function query(from: Namespace, server: string, name: string, type = 1): Promise<string> {
    return (await from.run([process.execPath, '-e', QUERY, server, name, String(type), '4096'])).trim();
  }

  /** Another address in the subnet of a host. */
  const addressOn = (host: 0 | 1, last: number): string => boxes[host].address.replace(/\d+$/, String(last));

  /** Waits until the container of host a finds a name, and resolves with the addresses. The first ones must be right. */
  const known = (name: string): Promise<string> =>
    eventually(`${name} is known`, async () => (await resolve(boxes[0], name)) || undefined);

  test('resolves local containers and hosts, and leaves other names unaffected', async () => {
    const [box] = boxes;
    expect(await known('box1')).toBe(box.address);
    expect(await resolve(box, 'b')).toBe('10.99.1.12');
    expect(await resolve(box, 'www.example.org')).toBe('192.0.2.1');
    expect(await resolve(box, 'nobody')).toBe('');
    // A query of the greatest possible length must not disturb the next one.
    await box.run([process.execPath, '-e', LONGEST]);
    expect(await resolve(box, 'b')).toBe('10.99.1.12');
  });

  test('resolves a remote container soon after it starts, and lists local containers first', async () => {
    const [box, other] = boxes;
    expect(await known('box2')).toBe(other.address);
    await until('box1', async () => (await resolve(other, 'box1.a')) === box.address);
    expect(await resolve(other, 'box1-alias')).toBe(box.address);
    expect(await resolve(other, 'www.example.org')).toBe('192.0.2.1');
    begin(1, { name: 'box1', address: other.address.replace(/\d+$/, '99') });
    await until('both', async () => (await resolve(box, 'box1')).split(' ').length === 2);
    await becomes('the addresses of box1 on b', () => resolve(other, 'box1'), /^\S+\.99 /);
    expect(await resolve(other, 'BOX1.A.TSFLANNEL.INTERNAL')).toBe(box.address);
    await agents[0].prints(['names', 'box2'], other.address);
  });

  test('works with busybox and both Node resolvers', async () => {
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

  test('resolves names of maximum length in every form', async () => {
    const name = 'x'.repeat(63);
    begin(1, { name, address: addressOn(1, 98), project: 'p'.repeat(63) });
    for (const form of [
      name,
      `${name}.b`,
      `${name}.b.tsflannel.internal`,
      `${name}.${'p'.repeat(63)}.project.tsflannel.internal`,
    ])
      expect(await known(form)).toBe(addressOn(1, 98));
  });

  test('lists all addresses to a client that accepts a response larger than the MTU', async () => {
    for (let last = 100; last < 250; last++)
      begin(1, { name: `api-${last}`, address: addressOn(1, last) }, 'api');
    await known('api-249');
    await becomes('the response for api', () => query(boxes[0], RESOLVER, 'api'), '0 150');
  });

  test('does not delay external queries, even if the agent hangs', async () => {
    const [box] = boxes;
    const [agent] = agents;
    const log = ['nft', 'insert rule ip tsflannel-names tsf-take counter'];
    agent.program.kill('SIGSTOP');
    try {
      await agent.host.run(log);
      for (const name of ['box2.example.org', 'box2.b.example.org', 'api.example.org'])
        expect(await query(box, RESOLVER, name)).toBe('0 1');
      for (const name of ['box22', 'flannel.internal', 'host.docker.internal'])
        expect(await query(box, RESOLVER, name)).toBe('3 0');
      // The DS record of a top-level domain that a container is named after.
      await query(box, RESOLVER, 'api', 43);
      await resolver.line(/^api 43 /);
      expect(await agent.host.run(['nft', 'list chain ip tsflannel-names tsf-take'])).toContain(
        'counter packets 0 ',
      );
    } finally {
      agent.program.kill('SIGCONT');
    }
  });

  test('yields to an identical external name, whose queries then bypass the agent', async () => {
    const [box] = boxes;
    const table = () => agents[0].host.run(['nft', 'list table ip tsflannel-names']);
    const [element = ''] = encodeNames(['www.a']).pieces;
    begin(0, { name: 'www', address: addressOn(0, 97) });
    await until('www.a is intercepted', async () => (await table()).includes(element));
    expect(await resolve(box, 'www.a')).toBe('192.0.2.1');
    await until('www.a is left alone', async () => !(await table()).includes(element));
    expect(await resolve(box, 'www.a.tsflannel.internal')).toBe(addressOn(0, 97));
  });

  test('shadows LAN names for containers, with a warning, but not for host processes', async () => {
    const [a, b] = agents;
    begin(0, { name: 'nas', address: addressOn(0, 96) });
    expect(await known('nas')).toBe(addressOn(0, 96));
    await a.reports('names-shadow-lan', 'nas (nas.lan)');
    await until('nas is known on b', async () => (await resolve(boxes[1], 'nas')) === addressOn(0, 96));
    // Host b runs its own resolver, which knows "nas" and the address of host a.
    expect(await resolve(b.host, 'nas.')).toBe('192.0.2.1');
    expect(await resolve(b.host, 'box2.')).toBe(boxes[1].address);
    expect(await query(b.host, OWN_RESOLVER, '11.1.99.10.in-addr.arpa', 12)).toBe('0 0');
    expect(await query(b.host, OWN_RESOLVER, '12.1.99.10.in-addr.arpa', 12)).toBe('0 1');
    // A resolver's own queries look like those of any program that asks another machine.
    expect(await query(b.host, RESOLVER, 'box2')).toBe('3 0');
  });

  test('works on a host whose resolver has a link-local address', async () => {
    const [a, b] = agents;
    await b.host.ip('address add fe80::53/64 dev eth0 nodad');
    await a.host.ip('address add fe80::11/64 dev eth0 nodad');
    await b.host.start([process.execPath, SERVER, 'fe80::53%eth0', 'box2']).line(/listening/);
    expect(await query(a.host, 'fe80::53%eth0', 'box2.b.tsflannel.internal')).toBe('0 1');
    expect(await query(a.host, 'fe80::53%eth0', 'box2')).toBe('0 1');
  });

  test("resolves another project's names with a warning, unless the configuration forbids it", async () => {
    const [agent] = agents;
    client = await lab.container('client', agent.host, {
      address: `${addressOn(0, 95)}/24`,
      gateway: agent.gateway,
    });
    client.resolvConf(`nameserver ${RESOLVER}\n`);
    begin(0, { name: 'blog-web-1', address: client.address, project: 'blog' });
    begin(1, { name: 'infra-mail-1', address: addressOn(1, 95), project: 'infra' }, 'mail');
    await known('blog-web-1');
    await known('mail');
    expect(await resolve(client, 'mail')).toBe(addressOn(1, 95));
    await agent.reports('names-cross-project', 'blog-web-1 uses "mail" of project infra');
    const config = { Network: '10.5.0.0/16', Backend: { Type: 'host-gw' }, CrossProjectNames: false };
    await agent.ask('configSet', { config, yes: false });
    await until('mail is withheld', async () => (await resolve(client, 'mail')) === '');
    await agent.reports('names-withheld');
    expect(await resolve(client, 'mail.infra.tsflannel.internal')).toBe(addressOn(1, 95));
  });

  test('works for the host behind a firewall that allows only outbound port 53', async () => {
    const { host } = agents[0];
    const rules =
      'add table ip strict; add chain ip strict out { type filter hook output priority 0; }; add rule ip strict out oif != lo udp dport < 53 drop';
    await host.run(['nft', rules]);
    expect(await query(host, RESOLVER, 'box2.tsflannel.internal')).toBe('0 1');
    await host.run(['nft', 'delete table ip strict']);
  });

  test("keeps resolving another host's containers while the host's firewall drops its probes", async () => {
    const [agent, peer] = agents;
    const chain = `chain out { type filter hook output priority 0; ip daddr ${peer.subnet} drop; }`;
    await agent.host.run(['nft', `table ip closed { ${chain}; }`]);
    await agent.showsPeer('b', { path: 'unproven', reason: "this host's firewall drops the probes" });
    expect(await known('box2')).toBe(boxes[1].address);

    await agent.host.run(['nft', 'delete table ip closed']);
    await agent.showsPeer('b', { path: 'direct' });
  });

  test("does not resolve a project's stopped service to a LAN machine of the same name", async () => {
    const [engine] = engines;
    const Labels = {
      'com.docker.compose.project': 'blog',
      'com.docker.compose.depends_on': 'printer:service_started:false',
    };
    engine.containers.push({ Id: 'job', Names: ['/job'], networks: [NETWORK.Id], running: false, Labels });
    engine.emit({ Type: 'container', Action: 'create' });
    await until('printer is denied', async () => (await query(client, RESOLVER, 'printer')) === '3 0');
    expect(await query(boxes[0], RESOLVER, 'printer')).toBe('0 1');
  });

  test("does not replace a host's reverse name when the resolver is unreachable", async () => {
    expect(await query(agents[1].host, '127.0.0.99', '11.1.99.10.in-addr.arpa', 12)).toBe('2 0');
  });

  test('keeps responding while another container floods it with queries', async () => {
    const [agent] = agents;
    const noisy = await lab.container('noisy', agent.host, {
      address: `${addressOn(0, 94)}/24`,
      gateway: agent.gateway,
    });
    const flood = noisy.start([process.execPath, '-e', FLOOD]);
    await until('the flood is noticed', async () =>
      (await agent.host.run(['nft', 'list set ip tsflannel-names tsf-flooders'])).includes(noisy.address),
    );
    await known('box2');
    const answers = await answersOf(
      boxes[0].start([process.execPath, CLIENT, RESOLVER, 'box2', '200', '5', String(AGAIN_MS)]),
    );
    await flood.stop();
    expect(new Set(answers)).toEqual(new Set([boxes[1].address]));
  });

  test('reports a wildcard search domain, and a firewall that blocks the agent from the resolver', async () => {
    const [agent] = agents;
    const [engine] = engines;
    engine.networks.push({ Id: 'd'.repeat(64), Name: 'bridge', Driver: 'bridge' });
    engine.containers.push({
      Id: 'plain',
      Names: ['/plain'],
      networks: ['d'.repeat(64)],
      address: addressOn(0, 93),
    });
    agent.host.resolvConf(`search example.org\nnameserver ${RESOLVER}\n`);
    engine.emit({ Type: 'container', Action: 'start' });
    await agent.reports('names-wildcard-search', 'example.org');
    const rule = ['OUTPUT', '-p', 'udp', '--dport', '53', '-d', RESOLVER, '-j', 'DROP'];
    await agent.host.run(['iptables', '-I', ...rule]);
    await agent.ask('names', { name: 'plain' });
    expect(await known('plain.a')).toBe(addressOn(0, 93));
    expect(await resolve(boxes[0], 'www.example.org')).toBe('192.0.2.1');
    await becomes('doctor', () => agent.doctor(), {
      problems: expect.arrayContaining(['D24 names-resolver-closed']),
    });
    await agent.host.run(['iptables', '-D', ...rule]);
  });

  if (LONG)
    test('leaves out the replicas of a host whose agent stays away, until it is back', async () => {
      const [here, there] = [addressOn(0, 92), addressOn(1, 92)];
      begin(0, { name: 'worker-1', address: here }, 'worker');
      begin(1, { name: 'worker-2', address: there }, 'worker');
      const resolvesTo = (wanted: readonly string[]) =>
        until(
          `worker is ${wanted}`,
          async () =>
            (await resolve(boxes[0], 'worker')).split(' ').sort().join() === wanted.toSorted().join(),
          60_000,
        );
      await resolvesTo([here, there]);
      await agents[1].stop();
      await resolvesTo([here]);
      expect(await resolve(boxes[0], 'worker-2')).toBe(there);
      await agents[1].agent();
      await resolvesTo([here, there]);
    });

  test('never denies an existing name or loses an external query while agents are killed and restarted', async () => {
    const [box, other] = boxes;
    const [own, peer] = agents;
    const right = new Map([
      ['box1.a', box.address],
      ['box2', other.address],
      ['box2.b.tsflannel.internal', other.address],
      ['b', '10.99.1.12'],
      ['www.example.org', '192.0.2.1'],
    ]);
    const names = [...right.keys()];
    await known('box2');
    const asker = box.start([process.execPath, CLIENT, RESOLVER, names.join(), LOOKUPS_MAX, 5].map(String));
    await asker.line(/asking/);
    const beganMs = Date.now();
    do {
      for (const end of ['kill', 'stop'] as const) {
        await own[end]();
        await until(
          'the heartbeat has expired',
          async () =>
            !(await own.host.run(['nft', 'list set ip tsflannel-names tsf-alive'])).includes('elements'),
        );
        await own.agent();
        await peer[end]();
        await peer.agent();
      }
    } while (Date.now() - beganMs < LOOKUPS_MS);
    asker.kill();
    // The last queries may still have been under way when the client ended.
    const answers = (await answersOf(asker)).slice(0, -names.length * 20);
    for (const [place, name] of names.entries()) {
      const seen = new Set(answers.filter((_, index) => index % names.length === place));
      // Queries for our names are lost while no agent runs, and clients retry them.
      expect(seen, name).toEqual(
        new Set(name === 'www.example.org' ? [right.get(name)] : [right.get(name), null]),
      );
    }
  });

  test("after a long agent outage, holds a container's name and leaves a host's name to the resolver", async () => {
    const [agent] = agents;
    await agent.stop();
    await agent.host.run(['nft', 'flush set ip tsflannel-names tsf-recent']);
    for (const sender of [boxes[0], agent.host])
      expect(await sender.run([process.execPath, '-e', FIRST_RESPONSE, 'box2', 'b'])).toBe('b\n');
  });

  test('holds a name for the containers of its network although another client gets it from upstream', async () => {
    const [agent] = agents;
    await agent.agent();
    await known('box2');
    expect(await query(agent.host, RESOLVER, 'box2')).toBe('3 0');
    await until('the table has noted that', async () =>
      (await agent.host.run(['nft', 'list table ip tsflannel-names'])).includes('tsf-on-shared-names'),
    );
    await agent.stop();
    await agent.host.run(['nft', 'flush set ip tsflannel-names tsf-recent']);
    expect(await boxes[0].run([process.execPath, '-e', FIRST_RESPONSE, 'box2', 'b'])).toBe('b\n');
    expect(await query(agent.host, RESOLVER, 'box2')).toBe('3 0');
  });

  test('a client that goes on to its search domain finds no LAN machine either, even if the agent returns meanwhile', async () => {
    const [agent] = agents;
    const [box] = boxes;
    const startAgent = async (): Promise<void> => {
      await agent.agent();
      await known('box2');
      // A name can resolve before the table has it. This request waits for the table.
      await agent.ask('names', { name: 'box2' });
    };
    agent.host.resolvConf(`search lan\nnameserver ${RESOLVER}\n`);
    await startAgent();
    await agent.stop();
    await agent.host.run(['nft', 'flush set ip tsflannel-names tsf-sought']);
    const dnsOptions = 'options ndots:0 timeout:1 attempts:1';
    box.resolvConf(`nameserver ${RESOLVER}\nsearch lan\n${dnsOptions}\n`);
    expect(await resolve(box, 'box2.lan')).toBe('192.0.2.1');
    expect(await resolve(box, 'box2')).toBe('');
    // Neither another held name in that domain nor another client is affected.
    expect([await resolve(box, 'nas.lan'), await resolve(client, 'box2.lan')]).toEqual([
      '192.0.2.1',
      '192.0.2.1',
    ]);

    await startAgent();
    expect(await resolve(box, 'box2.lan')).toBe('');
  });

  /** Waits for the end of a DNS client, and resolves with its answers. */
  async function answersOf(asker: Program): Promise<readonly (string | null)[]> {
    return JSON.parse(await asker.line(/^\{/)).answers;
  }
});
