/** Bad input gets one clear sentence and the exit code of the contract, and changes nothing. */
import { createHash } from 'node:crypto';
import { existsSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { readOnce } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import { type Cluster, fourHosts, type Hosts, startVoters } from '../../support/lab/cluster.ts';
import type { Host } from '../../support/lab/lab.ts';
import { KernelWatch, listenTcp } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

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
    [['--backend', 'gre'], 'unknown backend type: gre'],
  ];
  // In the everyday run, test/unit/config/network-config.test.ts covers the other messages.
  test.each(LONG ? invalidOptions : invalidOptions.filter(([args]) => args.includes('--subnet-max')))(
    "init %j exits 2 with flannel's error message",
    async (args, words) => {
      expect(await refused(2, ['init', ...args])).toContain(words);
    },
  );

  test('a configuration with IPv6 exits 2 if the interface has no IPv6 address', async () => {
    const file = join(host.directory, 'config.json');
    writeFileSync(file, '{"Network": "10.2.0.0/16", "EnableIPv6": true, "IPv6Network": "fd00:2::/48"}');
    expect(await refused(2, ['init', '--config', file])).toMatch(/eth0 has no usable IPv6/);
  });

  test('a nonexistent interface exits 2', async () => {
    expect(await refused(2, ['init', '--iface', 'enp9s9'])).toContain('enp9s9');
  });

  test('joining an address where nothing listens exits 8', async () => {
    expect(await refused(8, ['join', SOME_TOKEN, '10.99.1.77', '--timeout', '2s'])).toContain('10.99.1.77');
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

  test('join --voter with a learner token exits 6', async () => {
    await joinIsRefused(6, await cluster.agent('a').createToken(), ['--voter']);
  });

  // test/guest/vm/encryption.long.test.ts has a kernel with WireGuard; this refusal needs none.
  test('a foreign flannel-wg device exits 7', async () => {
    await hosts.c.ip('link add flannel-wg type bridge');
    expect(await refuses(externalHost, 7, ['init', '--encryption', 'wireguard'])).toContain(
      'The interface flannel-wg already exists on this host, and was not created by tsflannel.',
    );
    await hosts.c.ip('link delete flannel-wg');
  });

  // This step comes last, because it leaves b off.
  test("using another member's address exits 7", async () => {
    const { b, c } = hosts;
    await cluster.agent('b').kill();
    await b.ip('link set eth0 down');
    await c.ip(`address add ${b.address}/24 dev eth0`);
    // The address is at another MAC now.
    await hosts.a.ip('neighbour flush dev eth0');
    expect(await joinIsRefused(7, cluster.token, ['--public-ip', b.address])).toContain(b.address);
  });
});
