/**
 * One cluster, one damage after the other, as operators meet them: the doctor names each, by its code and in words, and
 * is content again when it was repaired. What needs no kernel (clocks of certificates, disks that are full, files of
 * networkd) is in test/unit/diagnose.
 */
import { chmodSync, cpSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { gunzipSync } from 'node:zlib';
import { describe, expect, test } from 'vitest';
import {
  LEASE_CACHE_FILE,
  readLeaseCache,
  writeLeaseCache,
} from '../../../src/cluster/state/leases/lease-cache.ts';
import { eventually, passes, until } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import {
  areWell,
  directPaths,
  fourHosts,
  type Hosts,
  healthy,
  startVoters,
} from '../../support/lab/cluster.ts';
import { dropOnHost, dropOnSwitch } from '../../support/lab/packet-drops.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { configOf } from '../../support/samples/cluster-state.ts';

const PLANTED = { token: `tsf1.0123456789.${'d'.repeat(43)}.${'s'.repeat(43)}`, secret: 's'.repeat(43) };

describe('doctor on three hosts', () => {
  let hosts: Hosts;
  let agents: readonly Agent[];
  let a: Agent;
  let b: Agent;
  let token: string;

  useLab(async (lab) => {
    hosts = await fourHosts(lab);
    const cluster = await startVoters([hosts.a, hosts.b, hosts.c]);
    ({ agents, token } = cluster);
    [a, b] = [cluster.agent('a'), cluster.agent('b')];
  });

  /** Waits until the doctor finds these problems, and its findings have all these texts. */
  function names(
    agent: Agent,
    wanted: readonly string[],
    texts: readonly (string | RegExp)[] = [],
  ): Promise<void> {
    return passes(`doctor on ${agent.host.name}`, async () => {
      const { problems, results, exit } = await agent.doctor();
      const told = results.flatMap(({ findings }) => findings.map((finding) => finding.text)).join('\n');
      expect(problems).toEqual(expect.arrayContaining([...wanted]));
      for (const text of texts) expect(told).toMatch(text);
      expect(exit).toBe(3);
    });
  }

  test('passes on every healthy host', async () => {
    await directPaths(agents);
    await areWell(agents);
    const stdout = await a.prints(['doctor'], /^\d+ ok\n/);
    expect(stdout).toContain('\nD15 Docker subnet skipped: Docker is not running on this host\n');
  });

  test('follows the running agent to its data directory, and never calls its routes leftovers', async () => {
    const empty = `${a.dataDir}-empty`;
    await a.prints(['doctor', '--data-dir', empty], /^\d+ ok\n/);

    const { stdout } = await a.cli(['doctor', '--data-dir', empty, '--run-dir', empty]);
    expect(stdout).toContain('An agent runs on this host');
    expect(stdout).not.toMatch(/in no cluster|not a member|ip route flush/);
  });

  test('reports foreign routes, foreign drop rules, and blocked UDP, tunnels and direct paths', async () => {
    await a.host.ip(`route add ${b.subnet} via 10.99.1.1 proto static`);
    const heals = [
      await dropOnHost(a.host, 'forward', ['ip daddr 10.5.0.0/16']),
      // Of TCP only new connections are dropped, so the sessions of the agents continue.
      await dropOnHost(b.host, 'input', ['tcp dport 6473 tcp flags & (syn | ack) == syn', 'udp dport 6473']),
      // A cloud's source and destination check for host b, and a policy against tunnels for host c.
      await dropOnSwitch(
        hosts.near,
        ['saddr', 'daddr'].flatMap((side) => [
          `ip ${side} ${b.subnet}`,
          `ip ${side} 10.99.1.13 udp dport 8472`,
        ]),
      ),
    ];
    await until('probes have found both dead paths', async () => {
      const { peers } = await a.status();
      return peers.every(({ direct, vxlan }) => direct?.state === 'dead' || vxlan?.state === 'dead');
    });
    const problems = [
      'D01 foreign-route',
      'D04 foreign-drop',
      'D05 direct-dead',
      'D06 vxlan-dead',
      'D10 udp-blocked',
      'D11 tcp-blocked',
    ];
    await names(a, problems, [
      `override 1 of tsflannel's 2 routes: ${b.subnet}.`,
      'nft inet faults: ip daddr 10.5.0.0/16 drop',
      'The direct path to b carries no container traffic',
      'The tunnel to c carries no packets',
      'TCP port 6473 is blocked between this host and b (10.99.1.12), although that host is up.',
    ]);
    await a.host.ip(`route delete ${b.subnet} via 10.99.1.1 proto static`);
    for (const heal of heals) await heal();
    await areWell([a]);
  });

  test('reports a clock that differs from those of the other hosts', async () => {
    const off = 'data:text/javascript,globalThis.n=Date.now;Date.now=()=>n()+7200000';
    // doctor gives each agent one second, and compares only with those that respond in that time.
    const findings = await eventually('both other agents have told their time', async () => {
      const { results } = await b.doctor([], { env: { NODE_OPTIONS: `--import=${off}` } });
      const clock = results.find(({ code }) => code === 'D12');
      const texts = clock?.findings.map(({ text }) => text) ?? [];
      const isPartial =
        clock?.state === 'skipped' || (texts.length === 1 && !texts[0]?.includes('all other'));
      return isPartial ? undefined : texts;
    });
    expect(findings).toEqual(['The clock of this host differs from those of all other hosts by 2 h.']);
  });

  test('writes a support bundle that has no secrets and is readable only by root', async () => {
    const path = join(a.host.directory, 'bundle.json.gz');
    const { privateKey } = JSON.parse(readFileSync(join(a.dataDir, 'identity.json'), 'utf8'));
    const caKey = readFileSync(join(a.dataDir, 'ca.key'), 'utf8');
    const lines = [
      `join ${PLANTED.token}`,
      `secret=${PLANTED.secret}`,
      JSON.stringify({ privateKey }),
      caKey,
    ];
    writeFileSync(join(a.runDir, 'agent.log'), `a line that stays\n${lines.join('\n')}\n`);
    const { stdout, stderr } = await a.cli(['doctor', '--bundle', path]);
    expect(stderr).toContain(path);
    expect(stdout).toMatch(/\d+ ok\n/);
    expect(statSync(path).mode & 0o777).toBe(0o600);
    const text = gunzipSync(readFileSync(path)).toString('utf8');
    const bundle = JSON.parse(text);
    expect(bundle).toMatchObject({
      format: 1,
      config: { Network: '10.5.0.0/16' },
      facts: { agent: { state: 'running' } },
    });
    expect(bundle.log).toContain('a line that stays');
    expect(bundle.outputs.map(({ command }: { command: string }) => command)).toContain('nft list ruleset');
    expect(text).toContain('table ip tsflannel');
    const body = (pem: string): readonly string[] =>
      pem.split('\n').filter((line) => line.length > 10 && !line.startsWith('-'));
    const secrets = [PLANTED.secret, token.split('.').at(-1) ?? '', ...body(privateKey), ...body(caKey)];
    expect(secrets.length).toBeGreaterThanOrEqual(4);
    for (const secret of secrets) expect([secret.length > 10, text.includes(secret)]).toEqual([true, false]);
    rmSync(join(a.runDir, 'agent.log'));
  });

  test('leaves the WireGuard PSK of the configuration out of the bundle', async () => {
    // The lab's kernel may lack WireGuard, so the key is planted in a copy of the data directory.
    const copy = join(a.host.directory, 'encrypted');
    cpSync(a.dataDir, copy, {
      recursive: true,
      filter: (path) => !/\/(raft|\.)/.test(path.slice(a.dataDir.length)),
    });
    const cache = await readLeaseCache(join(copy, LEASE_CACHE_FILE));
    if (cache === undefined) throw new Error('host a has no lease cache');
    const PSK = Buffer.alloc(32, 0xfb).toString('base64');
    const config = configOf(
      JSON.stringify({ Network: '10.5.0.0/16', Encryption: 'sites', WireGuard: { PSK } }),
    );
    await writeLeaseCache(join(copy, LEASE_CACHE_FILE), {
      ...cache,
      snapshot: { ...cache.snapshot, config },
    });
    const path = join(copy, 'bundle.json.gz');
    const { stdout } = await a.cli(['doctor', '--data-dir', copy, '--run-dir', copy, '--bundle', path]);
    const text = gunzipSync(readFileSync(path)).toString('utf8');
    expect(JSON.parse(text).config.WireGuard.PSK).toBe('[redacted]');
    expect(`${text}${stdout}`).not.toContain(PSK.slice(-12));
  });

  test('without an agent, reports drift and applies the safe fixes, and a started agent fixes the rest', async () => {
    await a.stop();
    await a.host.ip('link set eth0 mtu 1400');
    await names(a, ['D07 subnet-file-mtu', 'D23 agent-not-running']);
    await a.host.ip('link set eth0 mtu 1500');
    rmSync(a.subnetFile);
    chmodSync(a.dataDir, 0o755);
    await a.host.configure([
      `route delete ${b.subnet} proto 139`,
      'route add 10.5.250.0/24 via 10.99.1.12 dev eth0 proto 139 metric 6473',
      'link delete flannel.1',
    ]);
    await a.host.run(['nft', 'delete', 'table', 'ip', 'tsflannel']);
    await a.host.run(['iptables', '-I', 'FORWARD', '-s', '10.5.0.0/16', '-j', 'DROP']);
    await a.host.run(['iptables', '-I', 'DOCKER-USER', '-j', 'RETURN']);
    await a.host.sysctl('net.ipv4.conf.all.rp_filter', 1);
    await a.host.sysctl('net.ipv4.conf.eth0.rp_filter', 0);
    await a.host.sysctl('net.ipv4.ip_forward', 0);
    const drift = [
      'D01 route-missing',
      'D01 stale-route',
      'D03 device-missing',
      'D04 firewall-missing',
      'D04 firewall-order',
      'D04 foreign-drop',
      'D08 strict-reverse-path',
      'D09 forwarding-off',
      'D13 data-dir-open',
      'D16 subnet-file-missing',
      'D23 agent-not-running',
    ];
    await names(a, drift, [new RegExp(`routes are not in the kernel: .*${b.subnet}`)]);

    const { results, problems } = await a.doctor(['--fix']);
    const done = results.flatMap((result) => result.done.map((sentence) => `${result.code} ${sentence}`));
    expect(done).toEqual([
      'D08 Set net/ipv4/conf/eth0/rp_filter to 2.',
      `D13 Made ${a.dataDir} accessible to root only.`,
      `D16 Wrote ${a.subnetFile} from the lease that is stored on this host.`,
    ]);
    for (const problem of ['D08 strict-reverse-path', 'D13 data-dir-open', 'D16 subnet-file-missing'])
      expect(problems).not.toContain(problem);
    expect(problems).toContain('D09 forwarding-off');
    expect(a.subnetEnv()).toMatchObject({ FLANNEL_MTU: '1500', FLANNEL_SUBNET: a.gateway });
    const found = JSON.parse(readFileSync(join(a.runDir, 'found.json'), 'utf8'));
    expect(found.sysctls).toMatchObject({ 'net/ipv4/conf/eth0/rp_filter': '0' });

    await a.host.run(['iptables', '-D', 'FORWARD', '-s', '10.5.0.0/16', '-j', 'DROP']);
    await a.agent();
    await areWell([a]);
  });

  test('with --fix, makes the agent repair drift that raised no kernel event', async () => {
    await areWell([b]);
    const written = readFileSync(b.subnetFile, 'utf8');
    writeFileSync(b.subnetFile, written.replace(b.gateway, '10.5.250.1/24'));
    await names(b, ['D16 subnet-file-other']);
    const { exit, problems, results } = await b.doctor(['--fix']);
    expect(results.find(({ code }) => code === 'D16')?.done).toEqual([
      'Triggered a full reconciliation in the agent.',
    ]);
    expect([problems, exit, readFileSync(b.subnetFile, 'utf8')]).toEqual([[], 0, written]);
  });

  test('reports leftovers on a host that is in no cluster, and passes once they are gone', async () => {
    const d = new Agent(hosts.d);
    await areWell([d]);
    await d.host.configure([
      'link add flannel.1 type vxlan id 1 dstport 8472',
      `link set flannel.1 alias tsflannel:${'0'.repeat(32)}`,
      'route add 10.5.9.0/24 via 10.99.2.1 proto 139 metric 6473',
    ]);
    await names(d, ['D17 left-behind'], ['still has 1 route, device flannel.1 of an earlier membership']);
    await d.host.configure(['link delete flannel.1', 'route delete 10.5.9.0/24 proto 139']);
    await areWell([d]);
  });

  if (process.env['TSFLANNEL_TEST_LONG'] === '1')
    test('reports unreachable hosts and the lost quorum', async () => {
      for (const name of ['b-eth0', 'c-eth0']) await hosts.near.ip(`link set ${name} down`);
      await a.reports('peer-down');
      await names(
        a,
        ['D11 host-unreached', 'D18 no-quorum', 'D22 peer-down'],
        ['Host b (10.99.1.12) is not responding'],
      );
      for (const name of ['b-eth0', 'c-eth0']) await hosts.near.ip(`link set ${name} up`);
      await healthy([a]);
      await areWell([a]);
    });
});
