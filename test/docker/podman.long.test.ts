/**
 * A Podman host with a real systemd, the agent's own unit and a socket-activated API, and a Docker host as its peer. The Podman
 * host has a resolver on loopback, to which aardvark-dns forwards as if it were a program of the host.
 */
import { fileURLToPath } from 'node:url';
import { describe, expect, test } from 'vitest';
import type { Status } from '../../src/api/status.ts';
import { DebianRoot } from '../support/docker/debian-root.ts';
import { type Engine, startEngine } from '../support/docker/docker-engine.ts';
import { installPodman } from '../support/docker/podman.ts';
import { becomes, eventually } from '../support/eventually.ts';
import { AgentWithCgroups } from '../support/lab/agent-with-cgroups.ts';
import type { Namespace } from '../support/lab/namespace.ts';
import { useLab } from '../support/lab/use-lab.ts';

const SERVER = fileURLToPath(new URL('../../dist/test/support/dns-server.js', import.meta.url));
const PODMAN_HOST = '10.99.1.11';
const EXTERNAL = '10.99.1.1';
/** Serves the container's name on port 7, and its connections on port 8. */
const serve = (name: string): string =>
  `nc -ll -p 7 -e echo ${name} & nc -ll -p 8 -e cat /proc/net/tcp /proc/net/tcp6`;

describe.each([
  { release: 'bookworm', version: '4.3' },
  { release: 'trixie', version: '5.4' },
])('Podman $version', ({ release }) => {
  let root: DebianRoot;
  let docker: Engine;
  let peer: AgentWithCgroups;
  let external: Namespace;
  const addresses = new Map<string, string>();

  useLab(async (lab) => {
    const l2 = await lab.l2('lan');
    root = await DebianRoot.start(lab, l2);
    external = await lab.host('external', { l2, address: `${EXTERNAL}/24` });
    const host = await lab.host('b', { l2, address: '10.99.1.12/24', gateway: EXTERNAL });
    await root.host.ip(`route add default via ${EXTERNAL}`);
    await external.start([process.execPath, SERVER, EXTERNAL]).line(/listening/);
    await root.host.start([process.execPath, SERVER, '127.0.0.1']).line(/listening/);
    host.resolvConf(`nameserver ${EXTERNAL}\n`);
    await root.shell(
      `rm /etc/resolv.conf; printf 'nameserver %s\\n' 127.0.0.1 ${EXTERNAL} >/etc/resolv.conf`,
    );
    await root.installProgram();
    await installPodman(root, release);
    peer = new AgentWithCgroups(host);
    docker = await startEngine(host.netns, host.directory, []);
  });

  const podman = (...args: readonly string[]): Promise<string> => root.run(['podman', ...args]);
  const status = async (): Promise<Status> =>
    JSON.parse((await root.tryRun(['tsflannel', 'status', '--json'])).stdout);
  const hasNoProblem = (): Promise<Status> => becomes('the status', status, { problems: [] });
  const addressOf = (name: string): string => addresses.get(name) ?? '';

  async function runOnPodman(name: string, network: string, ...options: readonly string[]): Promise<void> {
    await podman(
      'run',
      '-d',
      '--name',
      name,
      '--network',
      network,
      ...options,
      'busybox',
      'sh',
      '-c',
      serve(name),
    );
    await readAddress(name);
  }

  async function readAddress(name: string): Promise<void> {
    const format = '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}';
    addresses.set(name, (await podman('inspect', '--format', format, name)).trim());
  }

  async function runOnDocker(name: string, network: string, ...options: readonly string[]): Promise<void> {
    const command = ['sh', '-c', serve(name)];
    addresses.set(
      name,
      (await docker.runContainer(name, ['--network', network, ...options], command)).address,
    );
  }

  /** What a container gets from a name or an address; empty if it cannot connect. Names on Podman begin with `p-`. */
  async function connect(from: string, to: string, port = 7): Promise<string> {
    const command = ['exec', from, 'sh', '-c', `nc -w 2 ${to} ${port} </dev/null || true`];
    return (await (from.startsWith('p-') ? podman(...command) : docker.docker(command))).trim();
  }

  const reaches = (from: string, to: string, expected: string): Promise<void> =>
    eventually(`${from} reaches ${to}`, async () =>
      (await connect(from, to)) === expected ? true : undefined,
    ).then(() => {});

  const resolves = async (from: string, name: string): Promise<boolean> =>
    /^Name:/m.test((await root.tryRun(['podman', 'exec', from, 'nslookup', '-type=a', `${name}.`])).stdout);

  const hasNetwork = (name: string): Promise<string> =>
    eventually(`both hosts have ${name}`, async () => {
      await docker.docker(['network', 'inspect', name]);
      return await podman('network', 'inspect', name);
    });

  test('init --docker names the command that enables the socket, and then sets up Podman', async () => {
    const init = ['tsflannel', 'init', '--iface', 'eth0', '--docker'];
    expect(await root.tryRun(init)).toMatchObject({
      code: 1,
      stderr: expect.stringMatching(/Podman is not running.*"systemctl enable --now podman\.socket"/s),
    });
    await root.shell('systemctl --quiet enable --now podman.socket');
    expect(await root.run(init)).toContain(
      'Podman is ready. Start containers with "podman run --network tsflannel".',
    );
    expect(await root.run(['tsflannel', 'docker-opts', '--apply'])).toContain(
      'The Podman network tsflannel already has',
    );
    const { token } = JSON.parse(await root.run(['tsflannel', 'token', 'create', '--json']));
    await peer.json(['join', token, PODMAN_HOST, '--docker']);
  });

  test('containers on the shared network reach each other by name in both directions, without NAT', async () => {
    await runOnPodman('p-web', 'tsflannel', '--network-alias', 'www', '--publish', '7000:7');
    await runOnDocker('d-cache', 'tsflannel');
    await reaches('p-web', 'd-cache', 'd-cache');
    await reaches('d-cache', 'p-web', 'p-web');
    await reaches('d-cache', 'www', 'p-web');
    const inHex = Buffer.from(addressOf('p-web').split('.').map(Number).reverse()).toString('hex');
    expect(await connect('p-web', 'd-cache', 8)).toContain(inHex.toUpperCase());
    expect(await resolves('p-web', 'example.org')).toBe(true);
    await hasNoProblem();
  });

  test('an external host reaches only the published port', async () => {
    await external.ip(`route add 10.0.0.0/10 via ${PODMAN_HOST}`);
    const fromOutside = async (address: string, port: string): Promise<string> =>
      (await external.tryRun(['busybox', 'nc', '-w', '2', address, port])).stdout;
    expect(await fromOutside(PODMAN_HOST, '7000')).toBe('p-web\n');
    expect(await fromOutside(addressOf('p-web'), '8')).toBe('');
  });

  test('a container on another Podman network gets no short names, and no warning', async () => {
    await podman('network', 'create', 'local');
    await runOnPodman('p-other', 'local');
    await becomes('the containers', () => root.run(['tsflannel', 'ps']), /p-other/);
    await hasNoProblem();
    expect([await resolves('p-other', 'example.org'), await resolves('p-other', 'd-cache')]).toEqual([
      true,
      false,
    ]);
  });

  test('a container on that network and a remote one reach each other only once it is on the shared network too', async () => {
    await runOnPodman('p-both', 'local', '--cap-add=NET_ADMIN');
    const gateway = addressOf('p-both').replace(/\d+$/, '1');
    await podman('exec', 'p-both', 'busybox', 'ip', 'route', 'add', addressOf('d-cache'), 'via', gateway);
    expect(await connect('p-both', addressOf('d-cache'))).toBe('');
    await podman('network', 'connect', 'tsflannel', 'p-both');
    await reaches('p-both', addressOf('d-cache'), 'd-cache');
    const shared = await podman(
      'inspect',
      '--format={{.NetworkSettings.Networks.tsflannel.IPAddress}}',
      'p-both',
    );
    await reaches('d-cache', shared.trim(), 'p-both');
    await podman('rm', '--force', '--time=0', 'p-both');
  });

  test("a container on both networks gets the cluster's names through either gateway, and its neighbours come first", async () => {
    await podman('network', 'connect', 'local', 'p-web');
    await runOnDocker('d-twin', 'tsflannel', '--network-alias', 'p-other');
    await reaches('p-web', 'd-twin', 'd-twin');
    const gateways =
      (await podman('exec', 'p-web', 'cat', '/etc/resolv.conf')).match(/10\.(5|89)\.\d+\.1\b/g) ?? [];
    expect(gateways).toHaveLength(2);
    for (const gateway of gateways) {
      const lookUp = (name: string): Promise<string> =>
        podman('exec', 'p-web', 'nslookup', '-type=a', `${name}.`, gateway);
      expect(await lookUp('d-cache')).toContain(addressOf('d-cache'));
      expect(await lookUp('p-other')).toContain(addressOf('p-other'));
    }
    await podman('network', 'disconnect', 'local', 'p-web');
    await podman('rm', '--force', '--time=0', 'p-other');
  });

  test('each named network has its own db, and neither names nor packets cross', async () => {
    for (const name of ['shop', 'blog']) {
      await root.run(['tsflannel', 'network', 'create', name]);
      await hasNetwork(name);
      await runOnPodman(`p-${name}`, name);
      await runOnDocker(`d-${name}`, name, '--network-alias', 'db');
    }
    for (const name of ['shop', 'blog']) {
      await reaches(`p-${name}`, 'db', `d-${name}`);
      await reaches(`d-${name}`, `p-${name}`, `p-${name}`);
    }
    for (const name of ['d-blog', 'p-blog', 'd-cache', 'p-web', 'd-cache.b', 'd-cache.tsflannel.internal'])
      expect([name, await resolves('p-shop', name)]).toEqual([name, false]);
    expect(await resolves('p-web', 'db')).toBe(false);
    const gateway = addressOf('p-blog').replace(/\d+$/, '1');
    const asked = await root.tryRun(['podman', 'exec', 'p-shop', 'nslookup', '-type=a', 'p-blog.', gateway]);
    expect(asked.stdout).not.toContain(addressOf('p-blog'));
    expect(await resolves('p-shop', 'example.org')).toBe(true);
    for (const [from, to] of [
      ['p-shop', 'p-blog'],
      ['p-shop', 'd-blog'],
      ['p-shop', 'p-web'],
      ['p-web', 'p-shop'],
      ['d-blog', 'p-shop'],
    ] as const)
      expect([from, to, await connect(from, addressOf(to))]).toEqual([from, to, '']);
    await hasNoProblem();
  });

  test('an internal network spans both hosts and reaches no external host', async () => {
    await root.run(['tsflannel', 'network', 'create', '--internal', 'vault']);
    await hasNetwork('vault');
    await runOnPodman('p-vault', 'vault');
    await runOnDocker('d-vault', 'vault');
    await reaches('p-vault', 'd-vault', 'd-vault');
    await reaches('d-vault', addressOf('p-vault'), 'p-vault');
    const ping = async (from: string): Promise<boolean> =>
      (await root.tryRun(['podman', 'exec', from, 'nslookup', 'example.org.', EXTERNAL])).stdout.includes(
        '192.0.2.1',
      );
    expect([await ping('p-shop'), await ping('p-vault')]).toEqual([true, false]);
    await hasNoProblem();
  });

  test('a pruned network returns, and a removed one goes', async () => {
    await podman('rm', '--force', '--time=0', 'p-blog');
    await podman('network', 'prune', '--force');
    await hasNetwork('blog');
    await runOnPodman('p-blog', 'blog');
    await reaches('p-blog', 'db', 'd-blog');
    expect(await root.tryRun(['tsflannel', 'network', 'rm', 'blog'])).toMatchObject({
      stderr: expect.stringContaining('p-blog'),
    });
    await podman('rm', '--force', '--time=0', 'p-blog');
    await docker.docker(['rm', '--force', 'd-blog']);
    await root.run(['tsflannel', 'network', 'rm', 'blog']);
    await expect.poll(() => podman('network', 'ls', '--quiet'), { timeout: 60_000 }).not.toContain('blog');
  });

  test('a replica gets no connections while it is stopping, and still resolves names', async () => {
    const label = '--label=io.tsflannel.service=backend';
    await runOnPodman('p-drains', 'shop', label);
    await runOnDocker('d-stays', 'shop', label);
    await reaches('d-shop', 'backend', 'p-drains');
    await root.shell('setsid -f podman stop --time=600 p-drains >/dev/null 2>&1');
    const table = (): Promise<string> => peer.host.run(['nft', 'list table ip tsflannel-services']);
    // That set keeps a withdrawn replica, for its open connections.
    const choices = async (): Promise<string> => (await table()).replace(/set tsf-replicas \{[^}]*\}/, '');
    await expect.poll(choices, { timeout: 30_000 }).not.toContain(addressOf('p-drains'));
    const pid = (await podman('inspect', '--format={{.State.Pid}}', 'p-drains')).trim();
    const gateway = addressOf('p-drains').replace(/\d+$/, '1');
    expect(await root.shell(`nsenter -t ${pid} -n busybox nslookup -type=a db. ${gateway}`)).toContain(
      addressOf('d-shop'),
    );
    await root.shell(`kill -KILL ${pid}; podman wait p-drains`);
    await docker.docker(['rm', '--force', 'd-stays']);
  });

  test('the agent follows Podman again after its API service has stopped', async () => {
    const found = (): Promise<string> =>
      root.shell('journalctl --quiet --unit=tsflannel | grep -c engine-found');
    expect(await found()).toBe('1\n');
    await root.shell('systemctl stop podman.service');
    await runOnPodman('p-late', 'shop');
    await reaches('d-shop', 'p-late', 'p-late');
    await podman('stop', '--time=0', 'p-late');
    await expect.poll(() => root.run(['tsflannel', 'names']), { timeout: 60_000 }).not.toContain('p-late');
  });

  test('named networks stay closed after down, and after a boot without the agent', async () => {
    const isolated = async (): Promise<void> => {
      await podman('start', 'p-web', 'p-shop', 'p-late');
      for (const name of ['p-shop', 'p-late']) await readAddress(name);
      await reaches('p-shop', addressOf('p-late'), 'p-late');
      expect(await connect('p-web', addressOf('p-shop'))).toBe('');
      expect((await external.tryRun(['busybox', 'nc', '-w', '2', addressOf('p-shop'), '7'])).stdout).toBe('');
      await podman('stop', '--all', '--time=0');
    };
    // Podman has no bridges now, although it has the networks.
    await podman('stop', '--all', '--time=0');
    expect(await root.run(['tsflannel', 'down'])).toContain('"podman network rm"');
    await isolated();
    await root.shell('systemctl --quiet disable tsflannel; nft flush ruleset');
    await root.boot();
    await isolated();
  });

  test('the network tsflannel returns after a prune', async () => {
    await root.shell('podman rm --all --force; systemctl start tsflannel; tsflannel docker-opts --apply');
    await podman('network', 'prune', '--force');
    await hasNetwork('tsflannel');
    await runOnPodman('p-web', 'tsflannel');
  });
});
