/** Bad input gets one clear sentence and the exit code of the contract, and changes nothing. */
import { createHash } from 'node:crypto';
import { existsSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { Agent } from '../lab/agent.ts';
import { type Cluster, configFile, fourHosts, type Hosts, startVoters } from '../lab/cluster.ts';
import { readOnce } from '../lab/eventually.ts';
import type { Host } from '../lab/lab.ts';
import { KernelWatch, listenTcp } from '../lab/probes.ts';
import { useLab } from '../lab/use-lab.ts';

const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';

/** Every file below a directory with its content, so that a refusal can be seen to have written nothing. */
function contents(directory: string): readonly string[] {
  if (!existsSync(directory)) return [];
  return readdirSync(directory, { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile() && entry.name !== 'lock')
    .map((entry) => join(entry.parentPath, entry.name))
    .map((path) => `${path} ${createHash('sha256').update(readFileSync(path)).digest('hex')}`)
    .sort();
}

const text = (error: { readonly text: string; readonly fix: string }): string => `${error.text} ${error.fix}`;

/** Checks that a refusal has one line that says what is wrong, one that says what to do, and no stack trace. */
function expectSentences(error: { readonly text: string; readonly fix: string }): void {
  for (const sentence of [error.text, error.fix]) expect(sentence).toMatch(/^\S[^\n]*$/);
  expect(text(error)).not.toMatch(/\bat .*\.(ts|js):\d+/);
}

/** Checks that the command is refused with this exit code, and resolves with both sentences. */
async function refuses(agent: Agent, exitCode: number, args: readonly string[]): Promise<string> {
  const error = await agent.refused(args);
  expectSentences(error);
  expect(error.exitCode, error.text).toBe(exitCode);
  return text(error);
}

/** A well-formed token of no cluster. */
const SOME_TOKEN = `tsf1.${'0'.repeat(10)}.${'A'.repeat(43)}.${'A'.repeat(43)}`;

describe('errors on a standalone host', () => {
  let host: Host;
  let agent: Agent;
  let watch: KernelWatch;

  useLab(async (lab) => {
    ({ a: host } = await fourHosts(lab));
    agent = new Agent(host);
    watch = await KernelWatch.start(host);
  });

  /** Like `refuses`, and checks that the command leaves the kernel alone and writes no file. */
  async function refused(exitCode: number, args: readonly string[]): Promise<string> {
    const before = contents(host.directory);
    // The events so far are the test's own.
    await watch.take();
    const said = await refuses(agent, exitCode, args);
    expect(await watch.take()).toEqual([]);
    expect(contents(host.directory)).toEqual(before);
    expect(existsSync(agent.subnetFile)).toBe(false);
    return said;
  }

  // In the everyday run, test/unit/cli/usage.test.ts checks these without starting a process.
  if (LONG)
    test.each([
      ['stats', /status/],
      ['int', /init/],
    ])('the mistyped command %s exits 2 with a suggestion', async (word, suggestion) => {
      expect(await refused(2, [word])).toMatch(suggestion);
    });

  if (LONG)
    test('an unknown option, a missing argument or a missing command exits 2', async () => {
      await refused(2, ['init', '--no-such-option']);
      await refused(2, ['join']);
      await refused(2, []);
    });

  const invalidOptions: readonly (readonly [readonly string[], string])[] = [
    [['--network', 'fc00::/48'], 'invalid IPv4 CIDR format'],
    [['--network', '10.5.0.0/30'], 'network is too small. Minimum useful network prefix is /28'],
    [['--network', '10.5.0.0/16', '--subnet-len', '31'], 'SubnetLen must be less than /31'],
    [
      ['--network', '10.5.0.0/16', '--subnet-len', '17'],
      'network must be able to accommodate at least four subnets',
    ],
    [['--subnet-min', '10.6.0.0'], 'SubnetMin is not in the range of the Network'],
    [['--subnet-max', '10.5.7.9'], 'SubnetMax is not on a SubnetLen boundary: 10.5.7.9'],
    [['--backend', 'udp'], 'unknown backend type: udp'],
  ];
  // In the everyday run, test/unit/config/network-config.test.ts covers the other messages.
  test.each(LONG ? invalidOptions : invalidOptions.filter(([args]) => args.includes('--subnet-max')))(
    "init %j exits 2 with flannel's error message",
    async (args, words) => {
      expect(await refused(2, ['init', ...args])).toContain(words);
    },
  );

  test('an invalid configuration file exits 2 and is named in the error', async () => {
    const file = join(host.directory, 'config.json');
    writeFileSync(file, '{"Network": "10.2.0.0/16"');
    expect(await refused(2, ['init', '--config', file])).toContain(file);
    expect(await refused(2, ['init', '--config', `${file}.missing`])).toContain(`${file}.missing`);
    writeFileSync(file, '{"Network": "10.2.0.0/16", "EnableIPv6": true, "IPv6Network": "fd00:2::/48"}');
    expect(await refused(2, ['init', '--config', file])).toMatch(/eth0 has no usable IPv6/);
    expect((await agent.cli(['config', 'validate', file])).code).toBe(0);
    writeFileSync(file, '{}');
    const error = await agent.refused(['config', 'validate', file]);
    expect(error.exitCode).toBe(2);
    expect(error.text).toContain('please define a correct Network parameter in the flannel config');
  });

  test('a nonexistent interface exits 2', async () => {
    expect(await refused(2, ['init', '--iface', 'enp9s9'])).toContain('enp9s9');
  });

  test('joining an address where nothing listens exits 8', async () => {
    expect(await refused(8, ['join', SOME_TOKEN, '10.99.1.77', '--timeout', '2s'])).toContain('10.99.1.77');
  });

  test("joining this host's own address exits 2", async () => {
    expect(await refused(2, ['join', SOME_TOKEN, host.address])).toContain(host.address);
  });

  test('a malformed token exits 2 or 6 without contacting any host', async () => {
    const error = await agent.refused(['join', 'tsf1.nonsense', '10.99.1.12']);
    expectSentences(error);
    expect([2, 6]).toContain(error.exitCode);
  });

  test('commands that need an agent exit 5 without one', async () => {
    const further = LONG ? [['members'], ['leases'], ['routes'], ['token', 'list']] : [];
    for (const command of [['status'], ...further]) await refused(5, command);
  });

  test('agent on an uninitialised host names the commands that initialise it', async () => {
    const error = await agent.refused(['agent']);
    expectSentences(error);
    expect(text(error)).toMatch(/init/);
    expect(text(error)).toMatch(/join/);
  });

  test('a port that is in use exits 1', async () => {
    const other = await listenTcp(host, 6473);
    expect(await refused(1, ['init'])).toMatch(/6473/);
    await other.stop();
  });

  test('a foreign route or address inside the network exits 7 and is named in the error', async () => {
    await host.ip('route add 10.5.9.0/24 dev eth0');
    expect(await refused(7, ['init'])).toContain('10.5.9.0/24');
    await host.ip('route delete 10.5.9.0/24 dev eth0');
    await host.ip('address add 10.5.8.1/24 dev eth0');
    expect(await refused(7, ['init'])).toMatch(/10\.5\.8\./);
    await host.ip('address delete 10.5.8.1/24 dev eth0');
  });

  test('a foreign flannel.1 exits 7 with advice', async () => {
    await host.ip('link add flannel.1 type vxlan id 1 dstport 4789 dev eth0');
    expect(await refused(7, ['init'])).toContain('flannel.1');
    await host.ip('link delete flannel.1');
  });

  test('running without root or without the required capability exits 1', async () => {
    const before = contents(agent.dataDir);
    const dropped = ['setpriv', '--bounding-set', '-net_admin', '--inh-caps', '-net_admin'];
    const init = agent.commandLine(['init', '--json']);
    const { code, stdout } = await host.tryRun([...dropped, ...init], { env: agent.env });
    expect([code, stdout]).toEqual([1, expect.stringMatching(/CAP_NET_ADMIN|root/)]);
    const user = ['setpriv', '--reuid', '65534', '--clear-groups'];
    const asUser = await host.tryRun([...user, ...init], { env: agent.env });
    expect([asUser.code, asUser.stdout]).toEqual([1, expect.stringMatching(/root/)]);
    expect(contents(agent.dataDir)).toEqual(before);
  });

  test('init still works after all the preceding errors', async () => {
    await agent.init();
    expect(agent.subnetEnv()).toMatchObject({ FLANNEL_NETWORK: '10.5.0.0/16' });
    await agent.stop();
  });
});

describe('errors with a running cluster', () => {
  let hosts: Hosts;
  let cluster: Cluster;
  let externalHost: Agent;

  useLab(async (lab) => {
    hosts = await fourHosts(lab);
    cluster = await startVoters([hosts.a, hosts.b]);
    externalHost = new Agent(hosts.c);
  });

  const joinIsRefused = async (
    exitCode: number,
    token: string,
    args: readonly string[] = [],
  ): Promise<string> => {
    const said = await refuses(externalHost, exitCode, ['join', token, hosts.a.address, ...args]);
    expect(existsSync(externalHost.subnetFile)).toBe(false);
    expect(contents(externalHost.dataDir)).toEqual([]);
    return said;
  };
  const tampered = (part: number): string => {
    const parts = cluster.token.split('.');
    const old = parts[part] ?? '';
    // The first character is changed, because the last one may hold unused bits.
    parts[part] = `${old.startsWith('A') || old.startsWith('0') ? '1' : '0'}${old.slice(1)}`;
    return parts.join('.');
  };

  test('a second init on a member exits 7 and does not disturb the running agent', async () => {
    const a = cluster.agent('a');
    const before = await readOnce(a.status());
    await refuses(a, 7, ['init']);
    const after = await readOnce(a.status());
    expect([after.node.id, after.cluster.id, after.raft.term]).toEqual([
      before.node.id,
      before.cluster.id,
      before.raft.term,
    ]);
  });

  test('a second agent on the same data directory exits 7', async () => {
    await refuses(cluster.agent('a'), 7, ['agent', '--port', '7000']);
  });

  test('init exits 7 if one of its peers is already a cluster member', async () => {
    expect(
      await refuses(externalHost, 7, ['init', '--peers', `${hosts.a.address},${hosts.c.address}`]),
    ).toContain(hosts.a.address);
    expect(contents(externalHost.dataDir)).toEqual([]);
  });

  test.each([
    ['an unknown token', 1],
    ['a wrong CA digest', 2],
    ['a wrong secret', 3],
  ])('join exits 6 for %s', async (_, part) => {
    await joinIsRefused(6, tampered(part));
  });

  test('a revoked, expired or used-up token exits 6', async () => {
    const a = cluster.agent('a');
    const create = (...args: readonly string[]): Promise<{ id: string; token: string }> =>
      a.json(['token', 'create', ...args]);
    const revoked = await create();
    await a.json(['token', 'revoke', revoked.id]);
    await joinIsRefused(6, revoked.token);
    await joinIsRefused(6, (await create('--ttl', '1ms')).token);
    const once = await create('--uses', '1');
    const d = new Agent(hosts.d);
    await d.join(once.token, [hosts.a.address]);
    expect(await joinIsRefused(6, once.token)).toMatch(/usage limit/);
  });

  test('join --voter with a learner token exits 6', async () => {
    await joinIsRefused(6, await cluster.agent('a').createToken(), ['--voter']);
  });

  test('an admin command on a learner exits 6 and names a voter', async () => {
    const learner = cluster.agent('b');
    const said = await refuses(learner, 6, ['token', 'create']);
    expect(said).toMatch(/\ba\b/);
  });

  // test/vm/encryption.test.ts has a kernel with WireGuard; these refusals need none.
  test('enabling encryption on a port in use exits 7 and names the hosts, even with --yes', async () => {
    const a = cluster.agent('a');
    const file = configFile(hosts.a, {
      Network: '10.5.0.0/16',
      Encryption: 'wireguard',
      WireGuard: { ListenPort: 6473 },
    });
    expect(await refuses(a, 7, ['config', 'set', file, '--yes'])).toMatch(
      /^UDP port 6473, which WireGuard needs, is in use on a, b, d\./,
    );
    expect(await a.json(['config', 'get'])).not.toHaveProperty('Encryption');
    expect(await cluster.agent('b').refused(['rekey'])).toMatchObject({ code: 'no-wireguard-key' });
  });

  test('a foreign flannel-wg device exits 7', async () => {
    await hosts.c.ip('link add flannel-wg type bridge');
    expect(await refuses(externalHost, 7, ['init', '--encryption', 'wireguard'])).toContain(
      'The interface flannel-wg already exists on this host, and was not created by tsflannel.',
    );
    await hosts.c.ip('link delete flannel-wg');
  });

  test("requesting another host's subnet exits 7", async () => {
    await joinIsRefused(7, cluster.token, ['--subnet', cluster.agent('a').subnet]);
  });

  test("using another member's address exits 7", async () => {
    const { b, c } = hosts;
    await cluster.agent('b').kill();
    await b.ip('link set eth0 down');
    await c.ip(`address add ${b.address}/24 dev eth0`);
    // The address is at another MAC now.
    await hosts.a.ip('neighbour flush dev eth0');
    expect(await joinIsRefused(7, cluster.token, ['--public-ip', b.address])).toContain(b.address);
    await c.ip(`address delete ${b.address}/24 dev eth0`);
    await b.ip('link set eth0 up');
    await b.ip('route add default via 10.99.1.1');
    await cluster.agent('b').agent();
  });

  test('leave is refused on the last member, with advice on how to end the cluster', async () => {
    await externalHost.init(['--network', '10.6.0.0/16']);
    expect(text(await externalHost.refused(['leave', '--yes']))).toMatch(/down --purge/);
    await externalHost.stop();
  });

  test('using the data directory of another cluster exits 7', async () => {
    const { c } = hosts;
    await refuses(externalHost, 7, ['join', cluster.token, hosts.a.address]);
    await refuses(externalHost, 2, ['join', cluster.token, c.address]);
    const { code } = await externalHost.cli(['down', '--purge', '--yes']);
    expect(code).toBe(0);
    expect(await c.ip('route show proto 139')).toBe('');
  });

  test('a corrupt state file exits 1, is named in the error, and is not overwritten', async () => {
    const b = cluster.agent('b');
    await b.stop();
    const identity = join(b.dataDir, 'identity.json');
    const good = readFileSync(identity);
    writeFileSync(identity, good.subarray(0, good.length / 2));
    expect(await refuses(b, 1, ['agent'])).toContain('identity.json');
    writeFileSync(identity, good);
    await b.agent();
  });
});
