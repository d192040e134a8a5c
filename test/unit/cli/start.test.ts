/** `init`, `join` and `agent` in this process, with a fake launcher: what they pass to it, and what they print. */
import { existsSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs';
import { cachedDataVersionTag } from 'node:v8';
import { beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest';
import type { InitReady, Launcher, Ready, Running } from '../../../src/agent/control/local-api.ts';
import { EXIT } from '../../../src/lib/errors.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { useFakeHost } from '../../support/cli-harness.ts';
import { refusing } from '../../support/fakes/fake-agent.ts';
import { configOf, initReady, ready, token } from '../../support/samples/cli.ts';

/** An agent that is ready at once and then stops by itself with 0, unless `changes` say otherwise. */
function running<R extends Ready>(report: R, changes: Partial<Running<R>> = {}): Running<R> {
  return {
    ready: Promise.resolve(report),
    stopped: Promise.resolve(0),
    stop: async () => undefined,
    ...changes,
  };
}

const launcher = {
  check: async () => ({
    addresses: [toIp('192.168.19.121')],
    previousSubnets: [toCidr('10.2.99.0/24')],
    refusal: null,
  }),
  init: vi.fn<Launcher['init']>(async () => running(initReady)),
  join: vi.fn<Launcher['join']>(async () => running(ready)),
  agent: vi.fn<Launcher['agent']>(async () => running(ready)),
};
/** The options that each call of a method of the launcher got. */
const started = <M extends 'init' | 'join' | 'agent'>(method: M) =>
  launcher[method].mock.calls.flat() as Parameters<Launcher[M]>[0][];

beforeEach(() => {
  for (const method of [launcher.init, launcher.join, launcher.agent]) method.mockReset();
});
const { file, json, path, refusal, run } = useFakeHost({
  launcher: async () => launcher,
  environment: { TSFLANNEL_SUBNET_FILE: '', DOCKER_HOST: 'unix:///nonexistent/docker.sock' },
});

test("an agent's start applies the injected memory limits, and sets no flag of V8 itself", async () => {
  const flags = cachedDataVersionTag();
  const limits = { onStart: vi.fn(), onReady: vi.fn() };
  await run('agent', { memoryLimits: async () => limits });
  expect(cachedDataVersionTag()).toBe(flags);
  expect(limits.onStart).toHaveBeenCalledBefore(limits.onReady);
  expect(limits.onReady).toHaveBeenCalledOnce();
});

test('a host that only awaits the third voter names it, and no port', async () => {
  const promotion = { prospect: 'waits', awaited: [toIp('10.0.1.13')] } as const;
  launcher.agent.mockResolvedValue(running({ ...ready, promotion }));
  expect((await run('agent')).stdout).toMatch(
    /^role +learner until 10\.0\.1\.13 joins, because voters are added in pairs$/m,
  );
});

describe('init', () => {
  test('prints a summary and the join command', async () => {
    vi.useFakeTimers({ toFake: ['Date'], now: new Date('2026-11-22T11:00:00Z') });
    onTestFinished(() => void vi.useRealTimers());
    expect(await run('init')).toEqual({
      code: 0,
      stderr: '',
      stdout: `cluster    5f0c
host       host-a (aaaaaaaa)
interface  enp0s3, address 192.168.19.120
network    10.2.0.0/16, subnets /24 from 10.2.1.0 to 10.2.255.0
backend    vxlan (VNI 1, port 8472)
lease      10.2.99.0/24, mtu 1450
expires    in 23 h, renews automatically
written    /run/flannel/subnet.env

To add a host, run this on it:

  tsflannel join tsf1.0123456789.digest.secret 192.168.19.120

192.168.19.120 is a private address. A host that connects over the internet must join with the public address instead (for a cloud machine, see the provider's console).

This host has neither Docker nor Podman. For Kubernetes or another CNI runtime, run:

  tsflannel docker-opts --format cni --apply

If you install Docker later, see "tsflannel docker-opts --help".
`,
    });
  });

  test.each(['init', 'join'])('%s offers both ways to connect an installed Docker', async (command) => {
    const environment = { DOCKER_HOST: `unix://${file('docker.sock', '')}` };
    const words = command === 'init' ? [command] : [command, token, '192.168.19.120'];
    const { stdout } = await run(words, { environment });
    expect(stdout).toContain('--bip and --mtu from subnet.env');
    expect(stdout).toContain('\n  opts=$(tsflannel docker-opts) && dockerd $opts\n');
    expect(stdout).toContain('\n  tsflannel docker-opts --apply\n');
  });

  test('prints the result as JSON with --json', async () => {
    const { node, lease } = ready;
    const { token: secret, joinCommand, clusterId } = initReady;
    expect(await json('init')).toEqual({
      changed: true,
      clusterId,
      token: secret,
      joinCommand,
      node,
      lease,
    });
  });

  test('on a terminal says that the agent keeps running, and mentions --detach', async () => {
    expect((await run('init', { isTTY: true })).stderr).toContain('--detach');
    expect((await run('init --json', { isTTY: true })).stderr).toBe('');
  });

  test('reads the network from a file, and flags override it', async () => {
    const input = file(
      'flannel_config.json',
      '{"Network":"10.2.0.0/16","SubnetLen":24,"Backend":{"Type":"vxlan","VNI":7}}',
    );
    const flags = ['--network', '10.3.0.0/16', '--subnet-len', '25', '--subnet-min', '10.3.4.0'];
    await run(['init', '--config', input, ...flags]);
    expect(started('init')[0]?.network).toMatchObject({
      Network: '10.3.0.0/16',
      SubnetLen: 25,
      SubnetMin: '10.3.4.0',
      Backend: { Type: 'vxlan', VNI: 7 },
    });
  });

  test('logs a misspelt key together with the intended one', async () => {
    const input = file('net.json', '{"Network":"10.2.0.0/16","SubnetLength":25}');
    const environment = { TSFLANNEL_HELTHZ_PORT: '80', TSFLANNEL_MTU: '1400', TSFLANNEL_PEERS: '' };
    const { code, stderr } = await run(['init', '--config', input], { environment });
    expect(code).toBe(0);
    const said = stderr
      .trim()
      .split('\n')
      .map((line) => JSON.parse(line));
    expect(said.map((line) => `${line.event}: ${line.text}`)).toEqual([
      'input-ignored: The key "SubnetLength" is ignored: did you mean "SubnetLen"?',
      'input-ignored: The variable TSFLANNEL_HELTHZ_PORT is ignored: did you mean TSFLANNEL_HEALTHZ_PORT?',
      'input-ignored: The variable TSFLANNEL_MTU is ignored.',
    ]);
  });

  const dump = (more = ''): string =>
    `/n/config\n{"Network":"10.2.0.0/16","Backend":{"Type":"vxlan"}}\n${more}`;
  const lease = '/n/subnets/10.2.7.0-24\n{"PublicIP":"192.168.19.121"}\n';

  test("imports the network and its hosts from a dump of flannel's keys", async () => {
    const input = file('flannel.dump', dump(lease));
    expect((await run(['init', '--import-flannel', input])).stderr).toBe('');
    expect(started('init')[0]).toMatchObject({
      network: { Network: '10.2.0.0/16', Backend: { Type: 'vxlan' } },
      flannelHosts: [{ subnet: '10.2.7.0/24', publicIp: '192.168.19.121', backendData: null }],
    });
  });

  test.each([
    ['adopts what flannel left', [], 'true'],
    ['obeys --adopt-flannel=false', ['--adopt-flannel=false'], 'false'],
  ])('with --import-flannel %s', async (_, words, expected) => {
    await run(['init', '--import-flannel', file('flannel.dump', dump(lease)), ...words]);
    expect(started('init')[0]?.flags['adopt-flannel']).toEqual([expected]);
  });

  test("in a dry run shows each host's subnet and all errors", async () => {
    const input = file(
      'flannel.dump',
      dump(`${lease}/n/subnets/10.9.8.0-24\n{"PublicIP":"192.168.19.122"}\n`),
    );
    const { code, stdout, stderr } = await run(['init', '--import-flannel', input, '--dry-run']);
    expect([code, stderr]).toEqual([2, '']);
    expect(stdout).toBe(`HOST                        OLD SUBNET   NEW SUBNET
192.168.19.121 (this host)  10.2.7.0/24  10.2.7.0/24
192.168.19.122              10.9.8.0/24  refused

Nothing was changed. Without --dry-run the command would fail:

The lease 10.9.8.0/24 of 192.168.19.122 does not fit the network configuration.
Remove the keys of hosts that no longer exist from the dump. If a host has two
leases, keep the one in its subnet.env.
`);
    writeFileSync(input, dump());
    const fine = await run(['init', '--import-flannel', input, '--dry-run', '--json']);
    expect(JSON.parse(fine.stdout)).toEqual({
      hosts: [
        {
          addresses: ['192.168.19.121'],
          isThisHost: true,
          oldSubnets: ['10.2.99.0/24'],
          newSubnets: ['10.2.99.0/24'],
        },
      ],
      refusals: [],
    });
    expect(started('init')).toEqual([]);
    expect((await run('init --dry-run')).stderr).toContain('--dry-run needs --import-flannel');
  });

  test.each([
    ['hello', [], 'flannel.dump: The etcd dump begins with "hello", which is not a key.'],
    [dump(lease), ['--network', '10.3.0.0/16'], 'The lease 10.2.7.0/24 of 192.168.19.121 does not fit'],
    [dump(lease), ['--backend', 'udp'], "flannel.dump: flannel's backend udp is not supported"],
    [dump(lease), ['--config', '/x'], '--config cannot be used with --import-flannel'],
  ])('exits 2 for an unusable flannel dump: %j with %j', async (content, words, said) => {
    const input = file('flannel.dump', content);
    const { code, stderr } = await run(['init', '--import-flannel', input, ...words]);
    expect(code).toBe(2);
    expect(stderr).toContain(said);
    expect(started('init')).toEqual([]);
  });

  test('accepts peer addresses with or without a port', async () => {
    await run('init --peers 192.168.19.120,192.168.19.121:7000,[fd00::1]:7001');
    expect(started('init')[0]?.peers).toEqual([
      { ip: '192.168.19.120', port: null },
      { ip: '192.168.19.121', port: 7000 },
      { ip: 'fd00::1', port: 7001 },
    ]);
  });

  test('accepts 64 peers', async () => {
    const peers = Array.from({ length: 64 }, (_, place) => `192.168.19.${place + 1}`);
    await run(['init', '--peers', peers.join(',')]);
    expect(started('init')[0]?.peers.map(({ ip }) => ip)).toEqual(peers);
  });

  test('passes on only the options that were given, and flags override the environment', async () => {
    const environment = {
      TSFLANNEL_PORT: '7000',
      TSFLANNEL_IFACE: 'eth1',
      TSFLANNEL_IP_MASQ: 'false',
      TSFLANNEL_IPTABLES_RESYNC: '',
    };
    const words =
      '--ip-blackhole-route --port 7001 --iface-regex a --iface-regex b --iptables-forward-rules=false';
    await run(`init ${words}`, { environment });
    expect(started('init')[0]?.flags).toEqual({
      port: ['7001'],
      iface: ['eth1'],
      'iface-regex': ['a', 'b'],
      'ip-masq': ['false'],
      'iptables-forward-rules': ['false'],
      'ip-blackhole-route': ['true'],
    });
    expect(started('init')[0]).toMatchObject({
      dataDir: path('data'),
      runDir: path('run'),
      timeoutMs: 10_000,
      peers: [],
    });
  });

  test.each([
    [['--backend', 'udp'], "flannel's backend udp is not supported"],
    [['--network', '10.2.0.0/29'], 'network is too small'],
    [['--network', 'fd00::/48'], 'invalid IPv4 CIDR format'],
    [['--subnet-len', 'x'], '--subnet-len must be a number'],
    [
      ['--subnet-lease-renew-margin', '1440'],
      'Invalid subnet-lease-renew-margin option, out of acceptable range',
    ],
    [['--public-ip', 'fd00::1'], '--public-ip must be an IPv4 address'],
    [['--healthz-port', '-1'], '--healthz-port must be a number from 0 to 65535'],
  ])('exits 2 for %j before changing anything', async (words, said) => {
    const { code, stdout, stderr } = await run(['init', ...words]);
    expect([code, stdout]).toEqual([2, '']);
    expect(stderr).toContain(said);
    expect(started('init')).toEqual([]);
    expect(existsSync(path('data'))).toBe(false);
  });

  test('passes on both networks of a dual-stack configuration', async () => {
    const input = file('dual.json', '{"Network":"10.2.0.0/16","EnableIPv6":true,"IPv6Network":"fd00::/48"}');
    expect((await run(['init', '--config', input])).code).toBe(0);
    expect(started('init')[0]?.network).toMatchObject({ Network: '10.2.0.0/16', IPv6Network: 'fd00::/48' });
  });
});

describe('join', () => {
  const there = { ip: '10.0.0.1', port: null };

  test('passes the token and addresses to the agent', async () => {
    const { code, stdout } = await run(`join ${token} 10.0.0.1 10.0.0.2:7000 --subnet 10.2.5.9/24`);
    expect(code).toBe(0);
    expect(stdout).toContain('lease      10.2.99.0/24, mtu 1450');
    expect(stdout).not.toContain('tsf1.');
    expect(started('join')[0]).toMatchObject({
      token,
      contacts: [there, { ip: '10.0.0.2', port: 7000 }],
      role: null,
      subnets: ['10.2.5.0/24'],
    });
    const both = ['join', token, '10.0.0.1', '--subnet', '10.2.5.0/24,fd00:0:0:5::/64'];
    expect((await run(both)).code).toBe(0);
    expect(started('join')[1]?.subnets).toEqual(['10.2.5.0/24', 'fd00:0:0:5::/64']);
    const two = await run([...both.slice(0, -1), '10.2.5.0/24,10.2.6.0/24']);
    expect([two.code, two.stderr]).toEqual([2, expect.stringContaining('one of each family')]);
    const { node, lease } = ready;
    expect(await json(['join', token, '10.0.0.1'])).toEqual({ node, lease, changed: true });
  });

  test('reads the token from standard input, a file or the environment', async () => {
    const input = file('token', `${token}\n`);
    const variable = { TSFLANNEL_TOKEN: token };
    await run('join - 10.0.0.1', { stdin: `${token}\n` });
    await run(['join', `@${input}`, '10.0.0.1']);
    await run('join 10.0.0.1', { environment: variable });
    await run('join 10.0.0.1', { environment: { TSFLANNEL_TOKEN: '-' }, stdin: token });
    await run(['join', token, '10.0.0.1'], { environment: { TSFLANNEL_TOKEN: 'another' } });
    expect(started('join')).toHaveLength(5);
    for (const call of started('join')) expect(call).toMatchObject({ token, contacts: [there] });
  });

  test('accepts a pasted token with quotes, with a line break, or after the address', async () => {
    const broken = `${token.slice(0, 60)}\n${token.slice(60)}`;
    for (const words of [
      [`"${token}"`, '10.0.0.1'],
      [broken, '10.0.0.1'],
      ['10.0.0.1', token],
    ])
      expect((await run(['join', ...words])).code).toBe(0);
    const line = file('line', `tsflannel join ${token} 10.0.0.1\n`);
    expect((await run(['join', `@${line}`])).code).toBe(0);
    for (const call of started('join')) expect(call).toMatchObject({ token, contacts: [there] });
    const halves = await run(['join', token.slice(0, 70), token.slice(70), '10.0.0.1']);
    expect(halves.code).toBe(6);
    expect(halves.stderr).not.toContain(token.slice(70));
  });

  test('passes on the role from --voter and --learner', async () => {
    await run(['join', token, '10.0.0.1', '--voter']);
    await run(['join', token, '10.0.0.1', '--learner']);
    expect(started('join').map((call) => call.role)).toEqual(['voter', 'learner']);
  });

  test.each(['tsf1.0123456789', `${token}x`, 'secret'])('exits 6 for the invalid token %s', async (word) => {
    const refused = await refusal(['join', word, '10.0.0.1']);
    expect(refused).toMatchObject({ code: 'malformed-token', exitCode: 6 });
    expect(JSON.stringify(refused)).not.toContain(word);
    expect(started('join')).toEqual([]);
  });

  test.each([
    ['10.0.0.1', 'A token is missing: 10.0.0.1 is an address.'],
    [token.slice(0, 95), 'Invalid token: it is truncated (95 of 103 characters).'],
    [`${token}x`, 'Invalid token: expected tsf1.ID.DIGEST.SECRET.'],
  ])('says what is wrong with the token: %s', async (word, sentence) => {
    const { stderr } = await run(['join', word]);
    expect(stderr).toContain(sentence);
  });

  test('rejects an empty or missing token file', async () => {
    const empty = await run(['join', `@${file('empty', '\n')}`, '10.0.0.1']);
    expect([empty.code, empty.stderr]).toEqual([6, expect.stringContaining('empty is empty')]);
    expect(await refusal('join @/nonexistent 10.0.0.1')).toMatchObject({
      code: 'unreadable-input',
      exitCode: 2,
    });
  });
});

describe('agent', () => {
  test('accepts contact addresses from repeated flags or the environment', async () => {
    await run('agent --contact 10.0.0.1 --contact 10.0.0.2:7000');
    await run('agent', { environment: { TSFLANNEL_CONTACT: '10.0.0.3' } });
    expect(started('agent').map((call) => call.contacts)).toEqual([
      [
        { ip: '10.0.0.1', port: null },
        { ip: '10.0.0.2', port: 7000 },
      ],
      [{ ip: '10.0.0.3', port: null }],
    ]);
  });
});

describe('an agent in the foreground', () => {
  const never = new Promise<never>(() => undefined);
  const refused = (code: string) => refusing(code, EXIT.conflict, 'It is refused.', 'Do this.');
  const startsWith = (changes: () => Partial<Running<InitReady>>) =>
    launcher.init.mockImplementation(async () => running(initReady, changes()));

  test("exits with the error's code and prints no result when its start fails", async () => {
    launcher.init.mockImplementation(refused('already-initialised'));
    expect(await run('init')).toEqual({
      code: 7,
      stdout: '',
      stderr: 'tsflannel: It is refused.\nDo this.\n',
    });
  });

  test('is stopped before the cause is printed if it does not become ready', async () => {
    const stop = vi.fn(async () => undefined);
    startsWith(() => ({ ready: refused('peer-in-cluster')(), stopped: never, stop }));
    expect((await refusal('init')).code).toBe('peer-in-cluster');
    expect(stop).toHaveBeenCalledOnce();
  });

  test('returns its exit code if it ends before it is ready', async () => {
    startsWith(() => ({ ready: never, stopped: Promise.resolve(EXIT.failed) }));
    expect(await run('init')).toMatchObject({ code: 1, stdout: '' });
  });

  test('logs a fatal error that occurs after the result was printed', async () => {
    startsWith(() => ({ stopped: refused('disk-full')() }));
    const { code, stdout, stderr } = await run('init --json');
    expect([code, JSON.parse(stdout)]).toMatchObject([7, { clusterId: initReady.clusterId }]);
    expect(stderr).toContain('disk-full');
  });

  test('names the run directory if it is full', async () => {
    mkdirSync(path('run'));
    symlinkSync('/dev/full', path('run', 'agent.pid'));
    const { code, stderr } = await run('init');
    expect(code).toBe(1);
    expect(stderr).toMatch(/Cannot write .*\/run\/agent\.pid: no space left on device\./);
  });

  test('keeps agent.pid only while it runs', async () => {
    const pidFile = path('run', 'agent.pid');
    const written = () => expect(readFileSync(pidFile, 'utf8')).toBe(`${process.pid}\n`);
    startsWith(() => ({
      stopped: vi.waitFor(written, { timeout: 15_000, interval: 5 }).then(() => EXIT.ok),
    }));
    expect((await run('init')).code).toBe(0);
    expect(existsSync(pidFile)).toBe(false);
  });
});

test.each([
  ['vxlan', 'other sites unless UDP port 8472 is forwarded to it.'],
  ['none', 'other sites.'],
])('join behind NAT without encryption ends with the fix, with the fallback %s', async (fallback, advice) => {
  const network = configOf(`{"Network":"10.2.0.0/16","Backend":{"Type":"host-gw","Fallback":"${fallback}"}}`);
  launcher.join.mockResolvedValue(running({ ...ready, network, node: { ...ready.node, behindNat: true } }));
  const { code, stdout } = await run(['join', token, '192.0.2.1']);
  expect([code, ...stdout.trimEnd().split('\n').slice(-2)]).toEqual([
    0,
    expect.stringContaining(advice),
    expect.stringMatching(/port 51820 .*Encryption=wireguard/),
  ]);
});

test('init takes the port of WireGuard from --wireguard-port, which needs encryption', async () => {
  await run('init --encryption wireguard --wireguard-port 51821');
  await run('init --backend wireguard --wireguard-port 51822');
  expect(started('init').map(({ network }) => network.WireGuard?.ListenPort)).toEqual([51_821, 51_822]);
  for (const options of ['--wireguard-port 51821', '--encryption sites --wireguard-port 70000'])
    expect(await refusal(`init ${options}`)).toMatchObject({
      exitCode: 2,
      fix: expect.stringContaining('--wireguard-port'),
    });
});
