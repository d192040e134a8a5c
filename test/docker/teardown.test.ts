/**
 * A host is never left more open than it was found. Real agents run beside Debian's engines, and beside an imitation of
 * Docker's nftables backend. The state after `down` and `leave` is compared with that of the same host after a boot without
 * an agent. After each step an external host that routes to the lease tries the published ports and the others.
 */
import { mkdirSync, symlinkSync, writeFileSync } from 'node:fs';
import { delimiter, join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { type DockerContainer, ENGINES, type Engine, startEngine } from '../support/docker/docker-engine.ts';
import { FakeEngine, type FakeNetwork } from '../support/fakes/fake-engine.ts';
import { Agent, executable } from '../support/lab/agent.ts';
import { resetHost, startNftablesDocker } from '../support/lab/docker-rules.ts';
import { difference, hostState } from '../support/lab/host-state.ts';
import type { Host, L2, Lab } from '../support/lab/lab.ts';
import type { Namespace } from '../support/lab/namespace.ts';
import { pathIn } from '../support/lab/namespace.ts';
import { isBlocked, listen, seenAs } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { execArguments, parseUnit } from '../support/unit-file.ts';

const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const OUTSIDE = { address: '10.99.1.99', ipv6: '2001:db8:1::99' };
/** The host port on which the container's first port is published. */
const PUBLISHED = 18_080;
/** The container's ports: one published to everybody, one on the host's 127.0.0.1, and one not published. */
const PORTS = [80, 81, 8080];

/** Our nftables table where it holds nothing but an ingress filter. */
const ingressFilterTable = (family: string, rules: readonly string[]): string =>
  `table ${family} tsflannel { chain tsf-forward { type filter hook forward priority filter - 10; policy accept; ${rules.join(' ')} } }`;
/** The nftables rule that guards a bridge which Docker lets any sender into. */
const bridgeFilter = (name: string): string =>
  `oifname "${name}" iifname != "${name}" ct state new ct status ! dnat drop`;
/** Our nftables table where it holds nothing but the subnet filter. */
const subnetFilterTable = (subnet: string, bridge: string): string =>
  ingressFilterTable('ip6', [`ip6 daddr ${subnet} ip6 saddr != fd05::/48 ${bridgeFilter(bridge)}`]).replace(
    'tsf-forward',
    'tsf-subnet-filter',
  );

const isOurs = (line: string): boolean => line.includes(' tsflannel ');
const isDepartureFilter = (line: string): boolean => line.includes(' tsflannel-traffic ');
const isRoutingFilter = (line: string): boolean => /TSFLANNEL-(ROUTING|FROM-LAN)/.test(line);
/** The tools whose FORWARD chain leads to the routing filter. */
const withRoutingFilter = (state: readonly string[]): readonly string[] =>
  state.flatMap((line) => /^(\w+) filter -A FORWARD.* -j TSFLANNEL-ROUTING$/.exec(line)?.[1] ?? []);
/** The differences between two states of a host, apart from our table and the routing filter. */
const changes = (before: readonly string[], after: readonly string[]): readonly string[] =>
  difference(before, after).filter((line) => !isOurs(line) && !isRoutingFilter(line));

type Families = 'IPv4' | 'both families';
interface Cluster {
  readonly contact: string;
  readonly token: string;
}

let lab: Lab;
let l2: L2;
let externalHost: Host;
/** A cluster of IPv4 alone, and one of both families. */
let clusters: Readonly<Record<Families, Cluster>>;

useLab(async (made) => {
  lab = made;
  l2 = await lab.l2('x');
  externalHost = await lab.host('o', { l2, address: `${OUTSIDE.address}/24` });
  await externalHost.configure([`address add ${OUTSIDE.ipv6}/64 dev eth0`]);
  await listen(externalHost);
  const [four, both] = await Promise.all([
    startCluster(9, { Network: '10.6.0.0/16' }),
    startCluster(10, { Network: '10.5.0.0/16', EnableIPv6: true, IPv6Network: 'fd05::/48' }),
  ]);
  clusters = { IPv4: four, 'both families': both };
  makeLegacyTools();
});

/** Starts a cluster on a host of its own, which stays the only voter, so that the other hosts can leave at any time. */
async function startCluster(number: number, network: object): Promise<Cluster> {
  const agent = new Agent(await makeHost(number));
  const config = join(agent.host.directory, 'network.json');
  writeFileSync(config, JSON.stringify(network));
  const { address } = agent.host;
  const { token } = await agent.init(['--config', config, '--peers', address]);
  return { contact: address, token };
}

/** Host N has 10.99.1.N and 2001:db8:1::N. */
async function makeHost(number: number): Promise<Host> {
  const address = `10.99.1.${number}/24`;
  const host = await lab.host(`h${number}`, { l2, address, gateway: OUTSIDE.address });
  await host.configure([
    `address add 2001:db8:1::${number}/64 dev eth0`,
    `route add default via ${OUTSIDE.ipv6}`,
  ]);
  return host;
}

/** A directory for the PATH in which `iptables` is iptables-legacy, as update-alternatives would arrange. */
const legacyTools = (): string => join(lab.directory, 'legacy');
function makeLegacyTools(): void {
  mkdirSync(legacyTools());
  for (const tool of ['iptables', 'ip6tables'])
    for (const end of ['', '-save', '-restore'])
      symlinkSync(`/usr/sbin/${tool}-legacy${end}`, join(legacyTools(), `${tool}${end}`));
}

interface Reach {
  /** The host's addresses at which the container's first port must be reachable. */
  readonly published: readonly string[];
  readonly closed: readonly (readonly [address: string, port: number])[];
  /** The source address that the outside sees of the container, for each family; null if it must not get out. */
  readonly world: readonly (string | null)[];
}

async function expectReach(box: Namespace, { published, closed, world }: Reach): Promise<void> {
  const outside = [OUTSIDE.address, OUTSIDE.ipv6];
  await Promise.all([
    ...published.map((to) => seenAs(externalHost, to, PUBLISHED)),
    ...closed.map(async ([to, port]) =>
      expect(await isBlocked(externalHost, to, port), `${to} ${port}`).toBe(true),
    ),
    ...world.map(async (source, family) => {
      const to = outside[family] ?? '';
      expect(await (source === null ? isBlocked(box, to) : seenAs(box, to))).toBe(source ?? true);
    }),
  ]);
}

/** Runs a command on the agent's host with a private /etc and without DOCKER_HOST, so that it treats Docker as a service. */
async function onMachine({ host, env }: Agent, argv: readonly string[]): Promise<string> {
  const layer = join(host.directory, 'etc');
  return host.run(['unshare', '--mount', 'sh', '-ec', OWN_ETC, 'sh', layer, ...argv], {
    env: { ...env, DOCKER_HOST: undefined },
  });
}

/** Mounts a layer over /etc, then runs the remaining arguments. */
const OWN_ETC = `
  mkdir -p "$1/upper" "$1/work"
  mount -t overlay overlay -o "lowerdir=/etc,upperdir=$1/upper,workdir=$1/work" /etc
  shift
  exec "$@"`;

/** Runs the ExecStartPre commands of Docker's drop-ins, as systemd does before it starts Docker. */
async function beforeDocker(agent: Agent): Promise<void> {
  const files = '/etc/systemd/system/docker.service.d/*.conf';
  const dropIns = await onMachine(agent, ['sh', '-c', `cat ${files} 2>/dev/null || true`]);
  for (const { key, value } of parseUnit(dropIns))
    if (key === 'ExecStartPre') await onMachine(agent, execArguments(value.replace(/^-/, '')));
}

/** The everyday cases cover the oldest and the newest engine, both variants of iptables, and both bridges. */
const SHORT = ['bookworm legacy docker0 both families', 'sid nft tsflannel both families'];
const ENGINE_CASES = ENGINES.flatMap((which) =>
  (['nft', 'legacy'] as const).flatMap((iptables) =>
    (['docker0', 'tsflannel'] as const).flatMap((network) =>
      (['IPv4', 'both families'] as const).map((families) => ({ which, iptables, network, families })),
    ),
  ),
)
  .filter(
    ({ which, iptables, network, families }) =>
      LONG || SHORT.includes(`${which.release} ${iptables} ${network} ${families}`),
  )
  .map((each, index) => ({ ...each, number: 11 + index }));

describe.concurrent.each(ENGINE_CASES)(
  'Docker $which.version, iptables-$iptables, the lease on $network, $families',
  ({ which, iptables, network, families, number }) => {
    const isLegacy = iptables === 'legacy';
    /** Docker before 28 lets any host that routes to a container reach its published ports. It has no IPv6 rules. */
    const isOld = Number.parseInt(which.version, 10) < 28;
    const hasIpv6 = families !== 'IPv4';
    const hostIpv6 = `2001:db8:1::${number}`;
    const bridge = network === 'docker0' ? network : 'tsfl0';
    let host: Host;
    let agent: Agent;
    let fresh: readonly string[];
    let flags: readonly string[];
    let engine: Engine;
    let box: DockerContainer;
    let afterDown: readonly string[];
    let alone: readonly string[];
    let ipv6Subnet: string;
    let saidByLeave: string;

    /** The tables that must stay. From 28 on, Docker lets any sender into our network. */
    function guards(): readonly string[] {
      if (isOld) return hasIpv6 ? [subnetFilterTable(ipv6Subnet, bridge)] : [];
      if (network === 'docker0') return [];
      return (hasIpv6 ? ['ip', 'ip6'] : ['ip']).map((f) => ingressFilterTable(f, [bridgeFilter(bridge)]));
    }

    async function startDocker(): Promise<void> {
      const path = isLegacy ? [legacyTools(), ...which.path] : which.path;
      engine = await startEngine(host.netns, host.directory, flags, { ...which, path });
    }

    async function runBox(): Promise<void> {
      const ports = ['--publish', `${PUBLISHED}:80`, '--publish', '127.0.0.1:18081:81'];
      const on = ['--network', network === 'docker0' ? 'bridge' : network];
      box = await engine.runContainer('box', [...on, ...ports]);
      await listen(box.namespace, PORTS);
    }

    /** The host's state. With two bridges the positions of rules are left out, because Docker writes them in any order. */
    async function state(): Promise<readonly string[]> {
      const lines = await hostState(host, { env: agent.env });
      return network === 'docker0' ? lines : lines.map((line) => line.replace(/ \d+:/, ''));
    }

    async function expectAsPublished(): Promise<void> {
      const addresses = hasIpv6 ? [box.address, box.ipv6] : [box.address];
      const all = addresses.flatMap((to) => PORTS.map((port) => [to, port] as const));
      await expectReach(box.namespace, {
        published: hasIpv6 ? [host.address, hostIpv6] : [host.address],
        closed: isOld ? all.filter(([to, port]) => to === box.ipv6 || port === 8080) : all,
        world: [host.address, ...(hasIpv6 ? [isOld ? box.ipv6 : hostIpv6] : [])],
      });
    }

    test('containers work when the agent starts before Docker, and after the agent stops', {
      concurrent: false,
    }, async () => {
      host = await makeHost(number);
      const path = `${legacyTools()}${delimiter}${pathIn(host.netns)}`;
      agent = new Agent(host, executable(), isLegacy ? { PATH: path } : {});
      fresh = await hostState(host, { env: agent.env });
      const { token, contact } = clusters[families];
      await agent.join(token, [contact]);
      [, ipv6Subnet = ''] = agent.subnets;
      const gateways = [host.address, hostIpv6];
      await externalHost.configure(
        agent.subnets.map((subnet, family) => `route replace ${subnet} via ${gateways[family]}`),
      );
      flags = network === 'docker0' ? (await agent.cli(['docker-opts'])).stdout.trim().split(' ') : [];
      await startDocker();
      if (network === 'tsflannel') await agent.json(['docker-opts', '--apply']);
      await runBox();
      await expectAsPublished();
      await (network === 'docker0' ? agent.kill() : agent.stop());
      await expectAsPublished();
    });

    test('down leaves the host as it is after a boot with Docker alone', { concurrent: false }, async () => {
      await onMachine(agent, agent.commandLine(['down']));
      await expectAsPublished();
      afterDown = await state();
      await engine.stop();
      await resetHost(host);
      const bridges = (await host.ip('-brief link show type bridge')).match(/^\S+/gm) ?? [];
      await host.configure(bridges.map((name) => `link delete ${name}`));
      expect(difference(fresh, await hostState(host, { env: agent.env }))).toEqual([]);
      await beforeDocker(agent);
      await startDocker();
      await runBox();
      await expectAsPublished();
      alone = await state();
      // IPv6 forwarding, which the agent had turned on, stays, and with it the default route from advertisements.
      const acceptRa = ['+ net.ipv6.conf.eth0.accept_ra = 2', '- net.ipv6.conf.eth0.accept_ra = 1'];
      expect(changes(alone, afterDown)).toEqual(hasIpv6 ? acceptRa : []);
      expect(afterDown.filter(isOurs)).toEqual(guards());
      expect(withRoutingFilter(afterDown)).toEqual(isOld && hasIpv6 ? ['ip6tables'] : []);
    });

    test('when Docker started before the agent, leave restores the host and Docker can restart', {
      concurrent: false,
    }, async () => {
      await agent.agent();
      await expectAsPublished();
      saidByLeave = await onMachine(agent, agent.commandLine(['leave', '--yes']));
      await expectAsPublished();
      const afterLeave = await state();
      expect(changes(alone, afterLeave).filter((line) => !isDepartureFilter(line))).toEqual([]);
      expect(afterLeave.filter(isDepartureFilter)).toEqual([]);
      expect(afterLeave.filter(isOurs)).toEqual(guards());
      // The host is as Docker alone makes it, so the everyday run restarts Docker only where an ingress filter stays.
      if (!LONG && guards().length === 0) return;
      await engine.stop();
      await beforeDocker(agent);
      await startDocker();
      await runBox();
      await expectAsPublished();
      expect((await state()).filter(isOurs)).toEqual(guards());
    });

    if (!isOld || !hasIpv6) return;

    test("the subnet filter passes flannel's containers and the user's own ranges", {
      concurrent: false,
    }, async () => {
      const remote = await lab.host(`f${number}`, { l2, address: `10.99.1.${100 + number}/24` });
      const [uplink, inNetwork] = [`2001:db8:1::f:${number}`, `fd05:0:0:ff${number}::2`];
      await remote.configure([
        `address add ${uplink}/64 dev eth0 nodad`,
        `address add ${inNetwork}/128 dev lo nodad`,
        `route add ${ipv6Subnet} via ${hostIpv6} src ${inNetwork}`,
        `route add fd99:${number}::/64 via ${hostIpv6}`,
      ]);
      await host.configure([
        `route add ${inNetwork} via ${uplink}`,
        `address add fd99:${number}::1/64 dev ${bridge} nodad`,
      ]);
      await box.namespace.run(['ip', 'address', 'add', `fd99:${number}::2/64`, 'dev', 'eth0', 'nodad']);

      expect(await seenAs(remote, box.ipv6, 8080)).toBe(inNetwork);
      expect(await seenAs(remote, `fd99:${number}::2`, 8080)).toBe(uplink);
    });

    test('the subnet stays closed while the host is in another cluster, and after its next down', {
      concurrent: false,
    }, async () => {
      const config = join(host.directory, 'other.json');
      writeFileSync(
        config,
        JSON.stringify({ Network: '10.7.0.0/16', EnableIPv6: true, IPv6Network: 'fd07::/48' }),
      );
      await agent.init(['--config', config]);
      expect(await isBlocked(externalHost, box.ipv6, 8080)).toBe(true);

      await onMachine(agent, agent.commandLine(['down', '--purge', '--yes']));
      await onMachine(agent, agent.commandLine(['down']));
      expect(await isBlocked(externalHost, box.ipv6, 8080)).toBe(true);
    });

    test('a further removal restores the subnet filter after a firewall reload has deleted it', {
      concurrent: false,
    }, async () => {
      await host.run(['nft', 'delete', 'table', 'ip6', 'tsflannel']);
      expect(await onMachine(agent, agent.commandLine(['down']))).toContain('tsflannel-filter6.conf');
      expect(await isBlocked(externalHost, box.ipv6, 8080)).toBe(true);
    });

    test('the printed step removes the subnet filter permanently', { concurrent: false }, async () => {
      const [, step = ''] = /remove it with "(rm .* nft delete table ip6 tsflannel)"/.exec(saidByLeave) ?? [];
      await onMachine(agent, ['sh', '-ec', step.replace('systemctl daemon-reload', 'true')]);
      await onMachine(agent, agent.commandLine(['down']));
      await beforeDocker(agent);

      expect(await seenAs(externalHost, box.ipv6, 8080)).toBe(OUTSIDE.ipv6);
    });
  },
);

function dockerNetwork(device: string, subnet: string, isUnprotected: boolean): FakeNetwork {
  const bridge = 'com.docker.network.bridge';
  return {
    Id: device,
    Name: isUnprotected ? 'tsflannel' : 'bridge',
    Driver: 'bridge',
    IPAM: { Config: [{ Subnet: subnet }] },
    Options: {
      [`${bridge}.name`]: device,
      ...(isUnprotected && { [`${bridge}.gateway_mode_ipv4`]: 'nat-unprotected' }),
    },
  };
}

/** The ways to set up Docker 29 with its nftables backend. docs/guides/docker.md asks for the two options. */
const NFTABLES = [
  { docker: 'with its two options', hasOptions: true, isUnprotected: false, short: 'on ACCEPT' },
  { docker: 'without options', hasOptions: false, isUnprotected: false, short: 'off DROP' },
  { docker: 'and the network tsflannel', hasOptions: false, isUnprotected: true, short: 'off ACCEPT' },
];
const NFTABLES_CASES = NFTABLES.flatMap((setup) =>
  ['on', 'off'].flatMap((forwarding) =>
    ['ACCEPT', 'DROP'].map((policy) => ({ ...setup, forwarding, policy })),
  ),
)
  .filter(({ short, forwarding, policy }) => LONG || short === `${forwarding} ${policy}`)
  .map((each, index) => ({ ...each, number: 11 + ENGINE_CASES.length + index }));

describe.concurrent.each(NFTABLES_CASES)(
  'Docker with nftables $docker, forwarding $forwarding and FORWARD $policy before tsflannel starts',
  ({ forwarding, policy, number, ...options }) => {
    const device = options.isUnprotected ? 'tsfl0' : 'docker0';
    const subnet = `10.5.${number}.0/24`;
    const address = `10.5.${number}.2`;
    let host: Host;
    let agent: Agent;
    let saidByDown: string;

    test('down keeps forwarding, the policy, and an ingress filter where Docker would admit any host', {
      concurrent: false,
    }, async () => {
      host = await makeHost(number);
      await using engine = new FakeEngine();
      engine.version = { Version: '29.7.2', ApiVersion: '1.52', MinAPIVersion: '1.44' };
      engine.info = { FirewallBackend: { Driver: 'nftables' } };
      engine.networks = [dockerNetwork(device, subnet, options.isUnprotected)];
      agent = new Agent(host, executable(), { DOCKER_HOST: `unix://${engine.socket}` });
      await externalHost.configure([`route add ${subnet} via ${host.address}`]);
      const startDocker = async (): Promise<void> => {
        await startNftablesDocker(host, { subnet, container: address, device }, options);
        if (!engine.isListening) await engine.listen();
      };
      const { token, contact } = clusters['both families'];
      const joinCluster = (): Promise<void> => agent.join(token, [contact], ['--subnet', subnet]);

      await host.run(['iptables', '--policy', 'FORWARD', policy]);
      const box = await lab.container(`c${number}`, host, {
        address: `${address}/24`,
        gateway: `10.5.${number}.1/24`,
        bridge: device,
      });
      await listen(box, PORTS);
      // With forwarding off this Docker does not start before the agent has turned it on.
      if (forwarding === 'off') await joinCluster();
      else await host.sysctl('net.ipv4.ip_forward', 1);
      await startDocker();
      if (forwarding === 'on') await joinCluster();

      const isOpen = policy === 'ACCEPT';
      const reach = {
        published: isOpen ? [host.address] : [],
        closed: PORTS.map((port) => [address, port] as const),
        world: [isOpen ? host.address : null],
      };
      await expectReach(box, reach);
      expect(await host.run(['iptables', '-S', 'FORWARD'])).toContain(`-P FORWARD ${policy}\n`);
      await agent.kill();
      await expectReach(box, reach);
      saidByDown = await onMachine(agent, agent.commandLine(['down']));
      await expectReach(box, reach);
      const afterDown = await hostState(host);
      expect(saidByDown.includes('ip_forward')).toBe(forwarding === 'off');

      await resetHost(host);
      await host.run(['iptables', '--policy', 'FORWARD', policy]);
      await host.sysctl('net.ipv4.ip_forward', 1);
      await beforeDocker(agent);
      await startDocker();
      await expectReach(box, reach);
      expect(changes(await hostState(host), afterDown)).toEqual([]);
      expect(withRoutingFilter(afterDown)).toEqual(forwarding === 'off' ? ['iptables'] : []);
      const guards = options.hasOptions || options.isUnprotected ? [bridgeFilter(device)] : [];
      expect(afterDown.filter(isOurs)).toEqual(guards.length === 0 ? [] : [ingressFilterTable('ip', guards)]);
    });

    if (forwarding === 'on' || policy === 'DROP') return;

    test('the printed step turns forwarding on for Docker at boot, but not for other machines', {
      concurrent: false,
    }, async () => {
      const [step = ''] = /^mkdir .*^END$/ms.exec(saidByDown) ?? [];
      await onMachine(agent, ['sh', '-ec', step.replace('systemctl daemon-reload', 'true')]);
      await resetHost(host);
      await beforeDocker(agent);
      // A restart of Docker repeats the commands.
      await beforeDocker(agent);
      await startNftablesDocker(host, { subnet, container: address, device }, options);
      expect(await seenAs(externalHost, host.address, PUBLISHED)).toBe(OUTSIDE.address);

      const neighbour = await lab.host(`n${number}`, { l2, address: `10.99.1.${100 + number}/24` });
      await neighbour.configure([`route add ${OUTSIDE.address} via ${host.address}`]);
      for (const iface of ['all', 'eth0']) await host.sysctl(`net.ipv4.conf.${iface}.send_redirects`, 0);
      expect(await isBlocked(neighbour, OUTSIDE.address)).toBe(true);
      await host.run(['nft', 'delete', 'table', 'ip', 'no-lan-routing']);
      expect(await seenAs(neighbour, OUTSIDE.address)).toBe(neighbour.address);
    });
  },
);
