/**
 * The commands that tsflannel prints for firewalld, on a Podman host and on a host with a CNI bridge. The peer `near`
 * is on their LAN, and the peer `far` is reached through VXLAN and has Docker. Only in the long run.
 */
import { writeFileSync } from 'node:fs';
import { describe, expect, test } from 'vitest';
import type { Status } from '../../src/api/status.ts';
import { DebianRoot } from '../support/docker/debian-root.ts';
import { startEngine } from '../support/docker/docker-engine.ts';
import { startFirewalld } from '../support/docker/firewalld.ts';
import { installPodman } from '../support/docker/podman.ts';
import { becomes, passes } from '../support/eventually.ts';
import { Agent } from '../support/lab/agent.ts';
import { addPod } from '../support/lab/cni.ts';
import { siteWithClient } from '../support/lab/forwarded-ports.ts';
import type { Container, Host, Lab } from '../support/lab/lab.ts';
import type { Namespace } from '../support/lab/namespace.ts';
import { isBlocked, listen, PORT, seenAs } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { codeBlock } from '../support/manual/manual.ts';

const CONFIG = {
  Network: '10.5.0.0/16',
  AllowUnencrypted: true,
  EnableIPv6: true,
  IPv6Network: 'fd00:5::/48',
  AllowedSources: ['10.99.1.21/32'],
  Backend: { Type: 'host-gw' },
};

async function statusOf(root: DebianRoot): Promise<Status> {
  return JSON.parse((await root.tryRun(['tsflannel', 'status', '--json'])).stdout);
}

/** Runs the quoted commands of a message. Each must succeed. */
async function follow(root: DebianRoot, advice: string): Promise<void> {
  const commands = advice.match(/(?<=")(firewall-cmd|podman network) [^"]*/g) ?? [];
  expect(commands, advice).not.toEqual([]);
  for (const command of commands) await root.shell(command);
}

async function adviceFor(root: DebianRoot, problem: string): Promise<string> {
  const read = async (): Promise<string> =>
    (await statusOf(root)).problems.find(({ code }) => code === problem)?.fix ?? '';
  return await becomes('the advice', read, /firewall-cmd/);
}

async function becomesHealthy(root: DebianRoot): Promise<void> {
  await becomes('the status', () => statusOf(root), { problems: [] });
}

describe.each([
  { release: 'bookworm', version: '1.3' },
  { release: 'trixie', version: '2.3' },
])('firewalld $version', { timeout: 300_000 }, ({ release, version }) => {
  let lab: Lab;
  let podman: DebianRoot;
  let cni: DebianRoot;
  let near: Agent;
  let far: Agent;
  let external: Host;
  let allowed: Host;
  let pod: Namespace;
  let remotes: readonly Container[];
  let join: string;
  /** The addresses of the container on each host with firewalld, IPv4 first. */
  const servers = new Map<DebianRoot, readonly string[]>();

  useLab(async (created) => {
    lab = created;
    const site = await siteWithClient(lab);
    await site.router.sysctl('net.ipv6.conf.all.forwarding', 1);
    await site.router.configure([
      'address add fd00:1::1/64 dev eth0 nodad',
      'address add fd00:2::1/64 dev eth1 nodad',
    ]);
    await site.client.configure(['address add fd00:2::2/64 dev eth0 nodad', 'route add ::/0 via fd00:2::1']);
    const onLan = async (name: string, number: number): Promise<Host> => {
      const host = await site.host(name, number, 'bookworm');
      await host.configure([
        `address add fd00:1::${number}/64 dev eth0 nodad`,
        'route add ::/0 via fd00:1::1',
      ]);
      return host;
    };
    podman = await DebianRoot.on(await onLan('podman', 11));
    cni = await DebianRoot.on(await onLan('cni', 12));
    near = new Agent(await onLan('near', 13));
    far = new Agent(site.client);
    external = await onLan('external', 20);
    allowed = await onLan('allowed', 21);
  });

  /** Starts a server, and returns its addresses. */
  async function runOnPodman(network: string): Promise<readonly string[]> {
    await passes('the network exists', () => podman.shell(`podman network exists ${network}`));
    await podman.shell(
      `podman run -d --name on-${network} --network ${network} busybox nc -ll -p ${PORT} -e /bin/busybox echo hello`,
    );
    const format = '{{range .NetworkSettings.Networks}}{{.IPAddress}} {{.GlobalIPv6Address}}{{end}}';
    return (await podman.run(['podman', 'inspect', '--format', format, `on-${network}`])).trim().split(' ');
  }

  const fromPodman = async (address: string): Promise<string> =>
    (await podman.shell(`podman exec on-tsflannel nc -w 5 ${address} ${PORT}`)).trim();

  async function expectConnected(): Promise<void> {
    const addresses = [...servers.values()].flat();
    expect(addresses).toHaveLength(4);
    for (const client of [...remotes, near.host, far.host, cni.host, pod])
      for (const address of addresses)
        await passes(`${client.name} reaches ${address}`, () => seenAs(client, address));
    for (const { address } of remotes) {
      expect(await seenAs(pod, address)).toBe(servers.get(cni)?.[0]);
      expect(await fromPodman(address)).toBe(servers.get(podman)?.[0]);
    }
  }

  test('firewalld and the peers start', async () => {
    await installPodman(podman, release);
    await podman.shell('systemctl --quiet enable --now podman.socket');
    for (const root of [podman, cni]) {
      await root.installProgram();
      await root.shell(
        `hostname ${root.host.name}; echo 'nameserver 10.99.1.1' | install -m 644 /dev/stdin /etc/resolv.conf`,
      );
      await startFirewalld(root, release);
      expect(await root.shell('firewall-cmd --version')).toContain(version);
    }
    const file = `${near.host.directory}/net.json`;
    writeFileSync(file, JSON.stringify(CONFIG));
    await near.init(['--config', file]);
    const token = await near.createToken();
    await far.join(token, [near.host.address]);
    join = `tsflannel join ${token} ${near.host.address} --detach --timeout 90s`;
    remotes = [await near.container(lab), await far.container(lab)];
    for (const server of [...remotes, external, podman.host, cni.host]) await listen(server);
  });

  test('join prints all that a Podman host needs', async () => {
    await follow(podman, await podman.shell(`${join} --docker 2>&1`));
    servers.set(podman, await runOnPodman('tsflannel'));
    await becomesHealthy(podman);
  });

  test('status prints what a CNI bridge needs', async () => {
    await follow(cni, await cni.shell(`${join} 2>&1`));
    const config = await cni.shell('tsflannel docker-opts --format cni');
    await addPod(cni.host, await lab.namespace('first'), config);
    await follow(cni, await adviceFor(cni, 'forwarding-blocked'));
    await becomesHealthy(cni);
    pod = await lab.namespace('pod');
    await pod.ip('link set lo up');
    servers.set(cni, await addPod(cni.host, pod, config));
    await listen(pod);
  });

  test('a host that has joined the LAN later is added to the policy', async () => {
    const code = 'firewalld-policy-outdated';
    const { problems } = await becomes('a warning for each family', () => statusOf(podman), {
      problems: [{ code }, { code }],
    });
    for (const { fix } of problems) await follow(podman, fix);
    await becomesHealthy(podman);
  });

  test('containers are connected directly and through VXLAN, and reach external hosts', async () => {
    for (const name of ['podman', 'cni']) {
      await near.showsPeer(name, { path: 'direct' });
      await far.showsPeer(name, { path: 'vxlan' });
    }
    await expectConnected();
    expect(await seenAs(pod, external.address)).toBe(cni.host.address);
    expect(await fromPodman(external.address)).toBe(podman.host.address);
  });

  test('containers stay connected after a reload', async () => {
    for (const root of servers.keys()) await root.shell('firewall-cmd --reload');
    await expectConnected();
  });

  test('Podman restores its own rules as advised', async () => {
    await podman.shell('podman network reload --all');
    await expectConnected();
    expect(await fromPodman(external.address)).toBe(podman.host.address);
  });

  test("the host's ports stay closed, and only the allowed external host reaches containers", async () => {
    for (const [{ host }, [address = '']] of servers) {
      const gateway = address.replace(/\d+$/, '1');
      for (const client of [...remotes, pod]) expect(await isBlocked(client, gateway)).toBe(true);
      expect(await isBlocked(external, host.address)).toBe(true);
      for (const client of [external, allowed]) await client.ip(`route add ${address} via ${host.address}`);
      expect(await isBlocked(external, address)).toBe(true);
      await seenAs(allowed, address);
    }
  });

  test('a pod still reaches a port that the default zone opens', async () => {
    await listen(cni.host, [22]);
    await seenAs(pod, cni.host.address, 22);
  });

  test('a later named network is added to the policy', async () => {
    const docker = await startEngine(far.host.netns, far.host.directory, ['--bridge=none']);
    await near.json(['network', 'create', 'shop']);
    const [address = ''] = await runOnPodman('shop');
    // Podman's own permission for the network lasts until a reload.
    await podman.shell('firewall-cmd --reload');
    await follow(podman, await adviceFor(podman, 'forwarding-blocked'));
    await becomesHealthy(podman);

    await podman.shell('firewall-cmd --reload');
    await passes('the network exists', () => docker.docker(['network', 'inspect', 'shop']));
    await docker.runContainer('client', ['--network', 'shop'], ['sleep', '1d']);
    await becomes(
      'the response',
      () => docker.docker(['exec', 'client', 'nc', '-w', '5', address, `${PORT}`]),
      /hello/,
    );
  });

  test("the removal guide leaves nothing in firewalld's configuration", async () => {
    await cni.shell(`set +e\n${codeBlock('removing.md', '--delete-policy')}`);
    expect(await cni.shell('firewall-cmd --get-policies; firewall-cmd --list-all-zones')).not.toMatch(
      /tsflannel|6473|8472/,
    );
  });
});
