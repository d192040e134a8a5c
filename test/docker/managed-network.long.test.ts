/**
 * The network `tsflannel` in real engines and both families, used as docker compose uses an external network. Hosts a and b
 * on one LAN have it. Host d behind a router has its lease on docker0, so host-gw and vxlan are mixed, too. On host a the
 * engine starts before the agent, on the others after it.
 */
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import type { RunResult } from '../support/command.ts';
import { type DockerContainer, type Engine, startEngine } from '../support/docker/docker-engine.ts';
import { eventually, passes } from '../support/eventually.ts';
import type { Agent } from '../support/lab/agent.ts';
import { addIpv6, areWell, fourHosts, type Hosts, healthy, startCluster } from '../support/lab/cluster.ts';
import type { Host } from '../support/lab/lab.ts';
import { ping } from '../support/lab/probes.ts';
import { isBlocked, listen, seenAs } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';

/** Mounts a layer with a unit of Docker over the machine's /etc, then evaluates a shell line with the remaining arguments. */
const OVERLAY = `
  dir=$1 line=$2; shift 3
  mkdir -p "$dir/upper/systemd/system" "$dir/work"
  printf '[Service]\\nExecStart=/opt/dockerd --tls --mtu=9000\\n' >"$dir/upper/systemd/system/docker.service"
  mount -t overlay overlay -o "lowerdir=/etc,upperdir=$dir/upper,workdir=$dir/work" /etc
  eval "$line"`;

interface Applied {
  readonly applied: string;
  readonly changed: boolean;
}

import { codeBlock } from '../support/manual/manual.ts';

describe('a managed network for docker compose on real Docker daemons', () => {
  let hosts: Hosts;
  let externalHost: Host;
  let a: Agent;
  let b: Agent;
  let d: Agent;
  let engineA: Engine;
  let engineB: Engine;
  let engineD: Engine;
  let webA: DockerContainer;
  let webB: DockerContainer;
  let boxD: DockerContainer;

  useLab(async (lab) => {
    hosts = await fourHosts(lab);
    externalHost = await lab.host('o', { l2: hosts.near, address: '10.99.1.66/24', gateway: '10.99.1.1' });
    const engineOf = ({ netns, directory }: Host, flags: readonly string[] = []): Promise<Engine> =>
      startEngine(netns, directory, flags);
    [engineA] = await Promise.all([engineOf(hosts.a), addIpv6(hosts)]);
    const config = join(hosts.a.directory, 'network.json');
    writeFileSync(
      config,
      '{"Network": "10.5.0.0/16", "EnableIPv6": true, "IPv6Network": "fd05::/48", "AllowUnencrypted": true}',
    );
    const { agent } = await startCluster([hosts.a, hosts.b, hosts.d], ['--config', config, '--ip-masq']);
    [a, b, d] = [agent('a'), agent('b'), agent('d')];
    const options = (await d.cli(['docker-opts'])).stdout.trim().split(' ');
    [engineB, engineD] = await Promise.all([engineOf(hosts.b), engineOf(hosts.d, options)]);
  });

  const apply = (agent: Agent): Promise<Applied> => agent.json<Applied>(['docker-opts', '--apply']);
  const service = (engine: Engine, name: string): Promise<DockerContainer> =>
    engine.runContainer(`shop-${name}-1`, ['--network', 'tsflannel', '--network-alias', name]);

  async function expectAllTalk(): Promise<void> {
    const boxes = [webA, webB, boxD];
    for (const from of boxes)
      for (const to of boxes.filter((each) => each !== from)) {
        expect(await seenAs(from.namespace, to.address)).toBe(from.address);
        expect(await seenAs(from.namespace, to.ipv6)).toBe(from.ipv6);
      }
  }

  test('containers of a host that has none in its subnet are reported, with advice', async () => {
    await engineA.docker(['network', 'create', 'shop_default']);
    await Promise.all([
      engineA.runContainer('plain'),
      engineA.runContainer('shop', ['--network', 'shop_default']),
    ]);
    await a.reports('docker0-outside-lease', 'plain');
    await a.reports('containers-outside-lease', {
      text: /^1 container runs on other Docker networks \(shop_default\).* shop\.$/,
      fix: 'No container of this host is on a network of the cluster.',
    });
    await healthy([a]);
    await passes('status succeeds with the advice', async () => {
      const { code, stdout } = await a.cli(['status']);
      expect([code, stdout]).toEqual([0, expect.stringContaining('docker-opts --apply')]);
    });
    await engineA.docker(['rm', '--force', 'plain', 'shop']);
    await engineA.docker(['network', 'rm', 'shop_default']);
    await a.reportsOnly([]);
  });

  test('docker-opts --apply creates the network once, without a Docker restart', async () => {
    for (const agent of [a, b]) {
      expect(await apply(agent)).toEqual({ applied: 'network', changed: true });
      expect(await apply(agent)).toEqual({ applied: 'network', changed: false });
      const [address] = (await agent.host.ip('-brief -4 address show tsfl0')).match(/10\.5\S+/) ?? [];
      expect(address).toBe(agent.gateway);
    }
    expect(await apply(d)).toEqual({ applied: 'docker0', changed: false });
  });

  test("services get addresses in the host's subnet and its MTU, and resolve each other by name", async () => {
    [webA, webB, boxD] = await Promise.all([
      service(engineA, 'web'),
      service(engineB, 'web'),
      engineD.runContainer('box'),
      service(engineA, 'db'),
    ]);
    for (const [agent, box] of [
      [a, webA],
      [b, webB],
      [d, boxD],
    ] as const)
      expect(box.address.replace(/\d+$/, '0/24')).toBe(agent.subnet);
    const looked = await engineA.docker(['exec', 'shop-db-1', 'nslookup', 'web']);
    expect(looked).toContain(webA.address);
    expect(await webA.namespace.tryRun(['ip', 'link', 'show', 'eth0'])).toMatchObject({
      stdout: expect.stringContaining(`mtu ${a.subnetEnv()?.['FLANNEL_MTU']} `),
    });
    for (const { namespace } of [webA, webB, boxD]) await listen(namespace);
  });

  test("no other container takes the fixed address of lan.md's recipe while its owner is stopped", async () => {
    const [, last] = /--ip [\d.]+\.(\d+)/.exec(codeBlock('lan.md', '--ip')) ?? [];
    const fixed = b.subnet.replace(/0\/24$/, `${last}`);
    await engineB.runContainer('admitted', ['--network', 'tsflannel', '--ip', fixed]);
    await engineB.docker(['kill', 'admitted']);

    const others = ['one', 'two', 'three'];
    for (const name of others) await engineB.runContainer(name, ['--network', 'tsflannel']);
    await engineB.docker(['start', 'admitted']);
    expect(await engineB.docker(['exec', 'admitted', 'ip', 'address'])).toContain(`${fixed}/24`);
    await engineB.docker(['rm', '--force', 'admitted', ...others]);
  });

  test("doctor passes when Docker uses the host's subnet, on either bridge", async () => {
    await areWell([a, b, d]);
  });

  test('every container reaches an unpublished port on every other host, with its own address', async () => {
    await expectAllTalk();
    expect(await ping(webA.namespace, webB.address)).toMatchObject({ received: 1, ttl: 62 });
    for (const { host } of [a, b, d]) for (const to of [webA, webB, boxD]) await seenAs(host, to.address);
  });

  test('an external host cannot reach any container', async () => {
    await externalHost.configure(
      [a, b].map(({ subnet, host }) => `route replace ${subnet} via ${host.address}`),
    );
    for (const to of [webA, webB]) expect(await isBlocked(externalHost, to.address)).toBe(true);
    await externalHost.configure([
      'address add 2001:db8:1::66/64 dev eth0',
      `route replace ${a.subnets[1]} via 2001:db8:1::11`,
    ]);
    expect(await isBlocked(externalHost, webA.ipv6)).toBe(true);
  });

  test('outbound traffic is masqueraded by tsflannel with --ip-masq, and by Docker without it', async () => {
    const option = '{{index .Options "com.docker.network.bridge.enable_ip_masquerade"}}';
    const masquerades = async ({ docker }: Engine): Promise<string> =>
      (await docker(['network', 'inspect', '--format', option, 'tsflannel'])).trim();
    expect([await masquerades(engineA), await masquerades(engineB)]).toEqual(['false', 'true']);
    await listen(externalHost);
    for (const [agent, box] of [
      [a, webA],
      [b, webB],
      [d, boxD],
    ] as const)
      expect(await seenAs(box.namespace, externalHost.address)).toBe(agent.host.address);
  });

  test("a second network gets no part of the host's subnet, and a network with containers is never moved", async () => {
    const [base = ''] = a.subnet.split('/');
    const { code, stderr } = await a.host.tryRun([
      ...['docker', '-H', engineA.socket, 'network', 'create', '--subnet', `${base}/25`, 'half'],
    ]);
    expect([code, stderr]).toEqual([1, expect.stringContaining('overlaps')]);
    const other = { TSFLANNEL_SUBNET_FILE: `${a.host.directory}/other.env` };
    await a.host.run(['cp', a.subnetFile, other.TSFLANNEL_SUBNET_FILE]);
    await a.host.run(['sed', '-i', 's/^FLANNEL_MTU=.*/FLANNEL_MTU=1400/', other.TSFLANNEL_SUBNET_FILE]);
    expect(await a.refused(['docker-opts', '--apply'], { env: other })).toMatchObject({
      code: 'network-in-use',
      exitCode: 7,
      text: expect.stringContaining('shop-db-1, shop-web-1'),
    });
  });

  test("leave is refused while containers use the host's subnet, on either bridge", async () => {
    for (const [agent, bridge, count] of [
      [a, 'tsfl0', '2 containers'],
      [d, 'docker0', '1 container'],
    ] as const)
      expect(await agent.refused(['leave'])).toMatchObject({
        code: 'containers-on-lease',
        exitCode: 9,
        text: expect.stringMatching(`^${count} uses? the subnet of this host on ${bridge} `),
      });
  });

  test("the drop-in is derived from the host's Docker unit, and conflicts in daemon.json are reported", async () => {
    const layer = join(d.host.directory, 'etc');
    const machine = ['unshare', '--mount', 'sh', '-ec', OVERLAY, 'sh', layer];
    const applied = async (prepare: string, words: readonly string[]): Promise<RunResult> => {
      const command = d.commandLine(['docker-opts', ...words, '--json']);
      return d.host.tryRun([...machine, `${prepare} "$@"`, 'sh', ...command], { env: d.env });
    };
    const made = await applied('', ['--format', 'dropin', '--apply']);
    expect([made.code, JSON.parse(made.stdout)]).toEqual([0, { applied: 'dropin', changed: true }]);
    const path = join(layer, 'upper/systemd/system/docker.service.d/tsflannel.conf');
    expect(readFileSync(path, 'utf8')).toContain(`\nEnvironmentFile=-${d.subnetFile}\n`);
    // The command is that of this test's unit, which hides any unit of the machine.
    expect(readFileSync(path, 'utf8')).toContain('\nExecStart=/opt/dockerd --tls $FLANNEL_DOCKER_OPTS\n');
    const setBip = `mkdir -p /etc/docker; echo '{"bip": "10.9.0.1/24"}' >/etc/docker/daemon.json;`;
    const refused = await applied(setBip, ['--format', 'dropin', '--apply']);
    expect([refused.code, JSON.parse(refused.stdout)]).toMatchObject([7, { error: { code: 'daemon-json' } }]);
    // That bip is outside the subnet, and so no obstacle without the drop-in.
    expect(await applied(setBip, ['--apply'])).toMatchObject({ code: 0 });
  });

  test('everything still works after a Docker restart, and the agent detects the restart', async () => {
    const seen = (): number =>
      b.program.stderr.match(/Connected to Docker \S+ at .*docker\.sock/g)?.length ?? 0;
    const before = seen();
    await engineB.stop();
    await b.host.run(['iptables', '-D', 'FORWARD', '-j', 'DOCKER-USER']);
    engineB = await startEngine(b.host.netns, b.host.directory, []);
    await eventually('the agent sees the engine', () => (seen() > before ? true : undefined));
    expect(await apply(b)).toEqual({ applied: 'network', changed: false });
    webB = await service(engineB, 'web');
    await listen(webB.namespace);
    await expectAllTalk();
    expect(await isBlocked(externalHost, webB.address)).toBe(true);
    await healthy([b]);
    await b.reportsOnly([]);
  });
});
