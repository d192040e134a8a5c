/**
 * Three Compose applications and their proxy go through audit, suggestion and enforcement of `--egress`. They run on
 * a learner with systemd, and the commands on a voter. Only in the long run.
 */
import { once } from 'node:events';
import { createServer } from 'node:net';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import type { Problem } from '../../src/api/status.ts';
import { run } from '../support/command.ts';
import {
  compose,
  IDLE,
  installDocker,
  installFirewalld,
  type Member,
  STACKS,
  serveStacks,
  startStack,
  unplug,
} from '../support/docker/confined-stacks.ts';
import { DebianRoot } from '../support/docker/debian-root.ts';
import { ENGINES } from '../support/docker/docker-engine.ts';
import { installPodman } from '../support/docker/podman.ts';
import { becomes, passes, until } from '../support/eventually.ts';
import { containing } from '../support/expected.ts';
import { Agent } from '../support/lab/agent.ts';
import { inNamespace } from '../support/lab/in-namespace.ts';
import type { Host, Lab } from '../support/lab/lab.ts';
import { serve, surprises, TRAFFIC, type Traffic, type Trial } from '../support/lab/reachability.ts';
import { open } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { allHostsRespond } from '../support/samples/restricted.ts';

const ROUTER = '10.99.1.1';
const HOST = '10.99.1.11';
const NAS = '10.99.1.50';
const NAS_IPV6 = '2001:db8:1::50';
const INTERNET = '192.0.2.1';
const PROJECTS = 'authentik,nextcloud,wiki';
const ROUNDS = 20;
/** What the applications need on the LAN. */
const NEEDS: Readonly<Record<string, Traffic>> = {
  'edge-proxy': '80/tcp',
  'nextcloud-cron': '80/tcp',
  'wiki-app': '5432/udp',
};
const EXCEPTIONS = `edge=${NAS}:80,nextcloud=${NAS}:80,wiki=${NAS}:5432`;

const SETUPS = ENGINES.filter(({ release }) => release !== 'trixie').flatMap((engine) =>
  ['no firewall', 'firewalld'].map((firewall) => [engine.version, firewall, engine] as const),
);

let root: DebianRoot;
let voter: Agent;
let nas: Host;
let members: readonly Member[];

async function buildLan(lab: Lab): Promise<string> {
  const l2 = await lab.l2('lan');
  const router = await lab.host('router', { l2, address: `${ROUTER}/24` });
  await router.ip(`address add ${INTERNET}/32 dev lo`);
  await router
    .start([process.execPath, join(import.meta.dirname, '../../dist/test/support/dns-server.js')])
    .line(/listening/);
  nas = await lab.host('nas', { l2, address: `${NAS}/24` });
  const host = await lab.host('a', { l2, address: `${HOST}/24`, gateway: ROUTER, tools: 'sid' });
  await nas.ip(`address add ${NAS_IPV6}/64 dev eth0 nodad`);
  await host.ip('address add 2001:db8:1::11/64 dev eth0 nodad');
  for (const each of [router, nas, host]) await serve(each);
  // Docker's overlays cannot be on the root, which is one itself.
  const images = join(host.directory, 'docker');
  await run(['mount', '--mkdir', '--types', 'tmpfs', 'none', images]);
  root = await DebianRoot.on(host, { '/var/lib/docker': images });
  await root.installProgram();
  await root.shell(`echo 'nameserver ${ROUTER}' | install -m 644 /dev/stdin /etc/resolv.conf`);
  voter = new Agent(await lab.host('b', { l2, address: '10.99.1.12/24', gateway: ROUTER }));
  const { token } = await voter.init();
  return `tsflannel join ${token} ${voter.host.address} --name a --iface eth0 --docker`;
}

/** The output of a command on the voter, on one line. */
async function command(line: string, exitCode = 0): Promise<string> {
  const { code, stdout, stderr } = await voter.cli([...line.split(' '), '--timeout=60s']);
  expect(code, stdout + stderr).toBe(exitCode);
  return (stdout + stderr).replace(/\s+/g, ' ');
}

/** Waits until the texts and fixes of the problems about egress match. The empty string stands for none. */
async function egressProblemsAre(expected: string | RegExp): Promise<void> {
  const read = async (): Promise<string> => {
    const { stdout } = await root.tryRun(['tsflannel', 'status', '--json']);
    const { problems }: { problems: Problem[] } = JSON.parse(stdout);
    return problems
      .flatMap(({ code, text, fix }) => (code.startsWith('egress') ? `${text} ${fix}` : []))
      .join('\n');
  };
  await becomes('the problems about egress', read, expected);
}

function trial(
  { name, namespace }: Omit<Member, 'networks'>,
  address: string,
  traffic: Traffic,
  passes: boolean,
): Trial {
  const client = { name, namespace, address: address.includes(':') ? '::' : '0.0.0.0' };
  return { client, server: { name: address, address }, traffic, passes };
}

function toNas(): readonly Trial[] {
  return members.flatMap((member) => {
    const traffic = NEEDS[member.name];
    return traffic === undefined ? [] : trial(member, NAS, traffic, true);
  });
}

/** Neighbours on a project's networks and the internet, which need no agent. */
function everyday(): readonly Trial[] {
  const neighbours = members.flatMap((client) => {
    const own = Object.keys(client.networks).filter((network) => network !== 'web');
    const endpoints = members.flatMap((server) =>
      server === client ? [] : own.flatMap((network) => server.networks[network] ?? []),
    );
    const addresses = endpoints.flatMap((each) => [each.IPAddress, each.GlobalIPv6Address]).filter(Boolean);
    return addresses.map((address) => trial(client, address, '5432/tcp', true));
  });
  return [...neighbours, ...withRoute().map((member) => trial(member, INTERNET, '80/tcp', true))];
}

function needed(): readonly Trial[] {
  const backends = members.flatMap(({ networks }) => networks['web']?.IPAddress ?? []);
  const proxies = members.filter(({ name }) => name === 'edge-proxy');
  const proxied = proxies.flatMap((proxy) =>
    backends.map((address) => trial(proxy, address, '80/tcp', true)),
  );
  return [...everyday(), ...toNas(), ...proxied];
}

function withRoute(): readonly Member[] {
  return members.filter(({ name }) => name !== 'wiki-db');
}

/** The ways to the LAN and the host that no exception covers. */
function forbidden(passes = false): readonly Trial[] {
  const toGateways = members.flatMap((member) =>
    Object.values(member.networks).map(({ IPAddress }) =>
      trial(member, IPAddress.replace(/\d+$/, '1'), '80/tcp', passes),
    ),
  );
  const toLan = withRoute().flatMap((member) => [
    ...TRAFFIC.map((traffic) => trial(member, ROUTER, traffic, passes)),
    trial(member, HOST, '80/tcp', passes),
    // Another project has an exception for this port.
    trial(member, NAS, member.name.startsWith('wiki') ? '80/tcp' : '5432/tcp', passes),
  ]);
  const byIpv6 = members
    .filter(({ name }) => name.startsWith('authentik'))
    .flatMap((member) => [NAS_IPV6, 'fd00:a::1'].map((address) => trial(member, address, '80/tcp', passes)));
  return [...toGateways, ...toLan, ...byIpv6];
}

async function expectConfined({ hasAgent } = { hasAgent: true }): Promise<void> {
  const working = hasAgent ? needed() : everyday();
  expect(await surprises(forbidden())).toEqual([]);
  await passes('the needed connections work', async () => expect(await surprises(working)).toEqual([]));
  expect(await surprises(forbidden())).toEqual([]);
  for (const name of ['nextcloud-app', 'nextcloud-db', 'wiki-app'])
    expect(await root.shell(`docker exec ${name}-1 /busybox nslookup -type=a example.org.`)).toContain(
      INTERNET,
    );
  const byClusterName = 'docker exec nextcloud-app-1 /busybox nslookup -type=a b.tsflannel.internal.';
  if (hasAgent) {
    await becomes('a name of the cluster', () => root.shell(byClusterName), containing(voter.host.address));
    await allHostsRespond(voter, 'web');
  }
  for (const [from, address, port] of [
    [nas, HOST, 8080],
    [nas, HOST, 9000],
    [root.host, '127.0.0.1', 9000],
  ] as const) {
    const socket = open(from, address, port, '0.0.0.0');
    socket.write('hello');
    await once(socket, 'data', { signal: AbortSignal.timeout(10_000) }).finally(() => socket.destroy());
  }
}

describe.each(SETUPS)('Docker %s with %s', { timeout: 500_000 }, (version, firewall, engine) => {
  useLab(async (lab) => {
    const joinLine = await buildLan(lab);
    if (firewall === 'firewalld') await installFirewalld(root);
    await installDocker(root, engine);
    await root.shell(joinLine);
  });

  test('without the options, all ways are open', async () => {
    expect(await root.shell('docker version --format {{.Server.Version}}')).toContain(version);
    await command('network create web --policy enforce --allow-from edge/proxy:79-81');
    for (const [project, stack] of Object.entries(STACKS)) await startStack(root, project, stack);
    if (firewall === 'firewalld' && version.startsWith('20.')) await addToDockerZone('wiki_back');
    members = await serveStacks(root);
    await passes('all is open', async () =>
      expect(await surprises([...needed(), ...forbidden(true)])).toEqual([]),
    );
    expect(await root.shell('nft list tables')).not.toContain('egress');
  });

  test('the command and status name the projects that are not listed', async () => {
    const listing = `tsflannel network update web --egress-projects ${PROJECTS}`;
    expect(await command('network update web --egress audit')).toContain(listing);
    await egressProblemsAre(containing(listing));
    expect(await command(`network update web --egress-projects ${PROJECTS},wikki`)).toContain(
      'project named wikki',
    );
    expect(await command(`network update web --egress-projects ${PROJECTS}`)).not.toMatch(
      /get past the restrictions of.*reaches|stay open/,
    );
    await egressProblemsAre('');
  });

  test('an audit drops nothing, and its suggestion outlasts a stopped agent', async () => {
    expect(await surprises([...everyday(), ...toNas().slice(1)])).toEqual([]);
    await root.shell('systemctl stop tsflannel');
    expect(await surprises(toNas().slice(0, 1))).toEqual([]);
    await root.shell('systemctl start tsflannel');
    await passes('the suggestion', async () =>
      expect(await command('connections --suggest')).toContain(
        `tsflannel network update web --allow-to ${EXCEPTIONS} `,
      ),
    );
    await command(`network update web --allow-to ${EXCEPTIONS}`);
    await passes('nothing is missing', async () =>
      expect(await command('connections --suggest')).not.toContain('--allow-to'),
    );
    expect(await surprises(forbidden(true))).toEqual([]);
  });

  test('enforcement closes all other ways, and why and connections name the entry', async () => {
    await command('network update web --egress internet');
    await expectConfined();
    await egressProblemsAre('');
    expect(await command(`why ${NAS}:5432 --from nextcloud-db-1`, 1)).toContain(`"nextcloud=${NAS}:5432"`);
    await command(`why ${NAS}:80 --from nextcloud-db-1`);
    await voter.prints(
      ['connections', 'nextcloud-db-1', '--json'],
      `lacks the entry \\"nextcloud=${NAS}:5432`,
    );
  });

  test('an exception for all addresses frees only its project, and not from the policy', async () => {
    await command('network update web --allow-to edge=0.0.0.0/0');
    const trials = forbidden().map((each) => ({ ...each, passes: each.client.name === 'edge-proxy' }));
    const toBackends = needed()
      .filter(({ server }) => server.address.startsWith('10.6.'))
      .slice(1);
    const unpermitted = toBackends.map((each): Trial => ({ ...each, traffic: '5432/udp', passes: false }));
    expect(unpermitted).toHaveLength(3);
    expect(await surprises([...trials, ...unpermitted])).toEqual([]);
    await command(`network update web --allow-to ${EXCEPTIONS}`);
  });

  test("the host's own bridge is not confined, and status names what stays open", async () => {
    await root.host.configure(['link add br-lan up type bridge', 'address add 10.98.0.1/24 dev br-lan']);
    await command(`network update web --egress-projects ${PROJECTS},odd`);
    const adopted = {
      driver_opts: { 'com.docker.network.bridge.name': 'br-lan' },
      ipam: { config: [{ subnet: '10.98.0.0/24', gateway: '10.98.0.1' }] },
    };
    await startStack(root, 'odd', {
      services: {
        lan: IDLE,
        host: { ...IDLE, network_mode: 'host' },
        plain: { ...IDLE, network_mode: 'bridge' },
      },
      networks: { default: adopted },
    });
    await egressProblemsAre(
      /odd-host-1 \(through host\).*odd-lan-1 \(through odd_default\).*odd-plain-1 \(through bridge\)/,
    );
    await root.shell(`docker exec odd-lan-1 /busybox ping -c 1 10.98.0.1; ${compose('odd', 'down')}`);
  });

  test(`in ${ROUNDS} rounds of down and up, no first packet of a container gets through`, async () => {
    const deliveries = { lan: 0, internet: 0 };
    await nas.ip('address add 198.51.100.50/32 dev lo');
    await root.host.ip(`route add 198.51.100.50 via ${NAS}`);
    const server = createServer((socket) => {
      deliveries[socket.localAddress?.endsWith(NAS) ? 'lan' : 'internet']++;
      socket.destroy();
    });
    inNamespace(nas.netns, () => server.listen(7000).unref());
    const script = `/busybox nc ${NAS} 7000 & /busybox nc 198.51.100.50 7000; /busybox sleep inf`;
    await startStack(root, 'early', {
      services: { db: { ...IDLE, command: ['/busybox', 'sh', '-c', script] } },
    });
    await until('an unlisted project gets through', () => deliveries.lan === 1 && deliveries.internet === 1);
    await command(`network update web --egress-projects ${PROJECTS},early`);
    for (let round = 1; round <= ROUNDS; round++) {
      await root.shell(`${compose('early', 'down')}; ${compose('early', 'up --detach')}`);
      await until('the container has connected', () => deliveries.internet > round);
    }
    await root.shell(compose('early', 'down'));
    expect(deliveries).toEqual({ lan: 1, internet: ROUNDS + 1 });
  });

  test('the rules hold without an agent, and return while Docker is stopped', async () => {
    await root.shell('systemctl stop tsflannel');
    if (firewall === 'firewalld') await root.shell('firewall-cmd --reload');
    expect(await surprises(forbidden())).toEqual([]);
    await unplug(root, members);
    await root.shell(
      'systemctl stop docker; mv /var/lib/tsflannel/egress.json /root; systemctl start tsflannel',
    );
    await egressProblemsAre(/has not listed/);
    await root.shell(`
      systemctl stop tsflannel
      mv /root/egress.json /var/lib/tsflannel
      nft delete table ip tsflannel-egress
      systemctl start tsflannel`);
    await passes('the bridges', async () =>
      expect(await root.shell('nft list table ip tsflannel-egress')).toContain('"br-'),
    );
    await root.shell('systemctl start docker');
    members = await serveStacks(root);
    await expectConfined();
  });

  test('the rules hold after a boot, before and after the agent starts', async () => {
    await root.shell('systemctl --quiet disable tsflannel; mv /etc/systemd/system/tsflannel.service /root/');
    await root.powerCycle();
    await root.shell('systemctl start docker');
    members = await serveStacks(root);
    await expectConfined({ hasAgent: false });
    await root.shell(
      'mv /root/tsflannel.service /etc/systemd/system/; systemctl --quiet enable --now tsflannel',
    );
    await expectConfined();
  });

  test('--egress all opens everything, and leaves no table or file', async () => {
    expect(await command('network update web --egress audit')).toContain('The LAN is open again');
    await command('network update web --egress all');
    expect(await surprises(forbidden(true))).toEqual([]);
    await passes('the removal', async () => expect(await leftovers()).not.toContain('egress'));
  });

  test('projects stay confined after down, until the network is gone', async () => {
    await command('network update web --egress internet');
    await root.shell('tsflannel down --yes');
    expect(await surprises(forbidden())).toEqual([]);
    await root.shell(
      'docker ps -q | xargs docker rm -f; docker network rm web; tsflannel down --purge --yes',
    );
    expect(await leftovers()).not.toContain('egress');
  });
});

/** Docker before 25.0.3 leaves out internal networks, whose traffic firewalld then rejects. */
async function addToDockerZone(network: string): Promise<void> {
  const id = await root.shell(`docker network inspect --format {{.Id}} ${network}`);
  const add = `firewall-cmd --zone=docker --add-interface=br-${id.slice(0, 12)}`;
  await root.shell(`${add}; ${add} --permanent`);
}

function leftovers(): Promise<string> {
  return root.shell('nft list tables; ls /etc/systemd/system/*.d /var/lib/tsflannel || true');
}

describe('Podman', { timeout: 400_000 }, () => {
  useLab(async (lab) => {
    const joinLine = await buildLan(lab);
    await installPodman(root, 'trixie');
    await root.shell(`
      systemctl --quiet enable --now podman.socket
      podman network create --label com.docker.compose.project=wiki wiki_default
      ${joinLine}`);
  });

  test('is refused by name where a listed project has a network', async () => {
    await command('network create web --egress internet --egress-projects blog');
    expect(await command('network update web --egress-projects wiki', 1)).toContain(
      'does not support Podman',
    );
    await egressProblemsAre(/the LAN is open to the networks of wiki/);
  });
});
