/**
 * Hosts that lack the program iptables, its kernel modules or its table `filter`, on a real kernel. The
 * missing modules are imitated here; test/guest/vm/lean-kernel has a kernel that really lacks them.
 */
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { HostFirewall } from '../../../src/dataplane/firewall/host-firewall.ts';
import { evaluatePacket } from '../../../src/dataplane/firewall/inspection/evaluator.ts';
import { foreignDrops } from '../../../src/dataplane/firewall/inspection/foreign-drop.ts';
import type { FirewallConfig } from '../../../src/dataplane/firewall/rules/config.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { type Exec, exec } from '../../../src/linux/firewall/exec.ts';
import { RulesReader } from '../../../src/linux/firewall/read/rules-reader.ts';
import { FORWARDING } from '../../../src/linux/proc/sysctl.ts';
import type { Host } from '../../support/lab/lab.ts';
import {
  allowing,
  firewallOn,
  interfacesOf,
  labConfig,
  MEMBERS,
  runTool,
  sysctlsOf,
  toolsOf,
  withIpv6,
} from '../../support/lab/lab-firewall.ts';
import { PORT, seenAs } from '../../support/lab/sockets.ts';
import { bothWays, expectRepairOfFlush, expectRouting, type Neighbour, useNeighbours } from './two-lans.ts';

const CONFIG = withIpv6(labConfig('10.5.1.0/24', MEMBERS), 1);
const DROPPING_TABLE =
  'table ip filter { chain FORWARD { type filter hook forward priority 0; policy drop; ct state established accept; }; }';
const LACKS = ['program', 'modules'] as const;
type Lack = (typeof LACKS)[number] | 'nothing';

const { guest, twoLans } = useNeighbours();

/** The tools of a host that lacks this of iptables, with the messages of iptables 1.8.11. */
function toolsWithout(host: Host, lack: Lack): Exec {
  const tools = toolsOf(host, 'nft');
  return async (argv, input) => {
    const [tool = ''] = argv;
    if (tool === 'nft' || lack === 'nothing') return tools(argv, input);
    if (lack === 'program') return exec([join(host.directory, 'missing', tool)]);

    const command = `${argv.join(' ')} ${input ?? ''}`;
    if (!/ -m (conntrack|comment|mark) | -j MASQUERADE/.test(command)) return tools(argv, input);
    if (tool === 'ip6tables') return { code: 2, stdout: '', stderr: "Couldn't load match `conntrack'" };
    const stderr = 'Warning: Extension conntrack revision 0 not supported, missing kernel module?';
    return { code: argv.includes('--help') ? 0 : 4, stdout: '', stderr };
  };
}

function firewallWith(host: Host, tools: Exec): HostFirewall {
  return firewallOn(host, 'nft', null, null, tools).firewall;
}

/** Applies the rules as a newly started agent does, and expects no problem. */
async function start(host: Host, lack: Lack, config: FirewallConfig = CONFIG): Promise<HostFirewall> {
  const firewall = firewallWith(host, toolsWithout(host, lack));
  await firewall.apply(config);
  expect(firewall.problems).toEqual([]);
  return firewall;
}

const nft = (host: Host, script: string): Promise<string> => runTool(host, 'nft -f -', script);
const tableNames = (host: Host): Promise<string> => runTool(host, 'nft list tables');

async function bothTools(host: Host, ...rules: readonly string[]): Promise<void> {
  for (const tool of ['iptables', 'ip6tables'])
    for (const rule of rules) await runTool(host, `${tool} ${rule}`);
}

/** A configuration in which one neighbour is a container of this host, and the other a remote one. */
function withContainers(local: Neighbour, remote: Neighbour, bridge: string, iface: string): FirewallConfig {
  const subnetOf = ({ gateway }: Neighbour) => toCidr(gateway[4].replace(/1$/, '0/24'));
  const config = labConfig(subnetOf(local), MEMBERS, {
    peers: [{ subnet: subnetOf(remote), iface, mac: null }],
  });
  const network = toCidr('172.20.0.0/16');
  return { ...config, iface, families: config.families.map((family) => ({ ...family, network, bridge })) };
}

describe.concurrent.each(LACKS)('a host without the %s', (lack) => {
  test('routes for containers and destination NAT, and keeps the LANs apart after a flush and after removal', async () => {
    const { host, lan1, lan2 } = await twoLans();
    const firewall = await start(host, lack);
    expect(await tableNames(host)).not.toContain('filter');

    const [docker, podman] = [await guest(host, 'docker0'), await guest(host, 'podman0')];
    const open = [[docker, lan1] as const, ...bothWays(lan1, podman)];
    const closed = [[lan1, docker] as const, ...bothWays(lan1, lan2)];
    await nft(
      host,
      `table ip own { chain pre { type nat hook prerouting priority -100; tcp dport 81 dnat to ${lan2.address[4]}:${PORT}; }; }`,
    );
    expect(await seenAs(lan1.namespace, lan1.gateway[4], 81)).toBe(lan1.address[4]);

    await firewall.apply(CONFIG);
    await nft(host, 'flush ruleset');
    expect(await firewall.apply(CONFIG)).toBe('repaired');
    expect(await (await start(host, lack)).apply(CONFIG)).toBe('unchanged');
    await expectRouting(open, closed);

    expect((await firewallWith(host, toolsWithout(host, lack)).remove()).forwards).toEqual([4, 6]);
    await expectRouting(open, closed);
    expect(await runTool(host, 'nft list ruleset')).not.toContain('10.5.');

    await host.configure(['link delete docker0', 'link delete podman0']);
    await firewallWith(host, toolsWithout(host, lack)).remove();
    expect([await tableNames(host), await sysctlsOf(host).read(FORWARDING[4])]).toEqual(['', '0']);
  });

  test('moves the routing filter to an iptables that arrives later, without a gap', async () => {
    const { host, lan1, lan2 } = await twoLans();
    let lacks: Lack = lack;
    const filtersAfterWrites: boolean[] = [];
    const firewall = firewallWith(host, async (argv, input) => {
      const result = await toolsWithout(host, lacks)(argv, input);
      if (lacks === 'nothing' && input !== undefined)
        filtersAfterWrites.push(/oifname "eth\*".* drop/.test(await runTool(host, 'nft list ruleset ip')));
      return result;
    });
    await firewall.apply(CONFIG);

    lacks = 'nothing';
    await firewall.apply(CONFIG);
    expect(new Set(filtersAfterWrites)).toEqual(new Set([true]));
    expect(await tableNames(host)).not.toContain('tsflannel-routing');

    await bothTools(host, '-I FORWARD -i lan2 -j ACCEPT');
    await expectRouting([[lan2, lan1]], [[lan1, lan2]]);
  });

  test("takes over the masquerade of flannel's table", async () => {
    const { host, lan1, lan2 } = await twoLans();
    const pod = await guest(host, 'cni0');
    const [family] = withContainers(pod, lan2, 'cni0', 'lan2').families;
    await sysctlsOf(host).write(FORWARDING[4], '1');
    await nft(
      host,
      'table ip flannel-ipv4 { chain postrtg { type nat hook postrouting priority 100; masquerade; }; }',
    );
    const firewall = new HostFirewall({
      foundFile: join(host.directory, 'run', 'firewall.json'),
      watch: null,
      counters: null,
      adoptsFlannel: true,
      exec: toolsWithout(host, lack),
      sysctls: sysctlsOf(host),
      interfaces: () => interfacesOf(host),
    });

    const families = family ? [{ ...family, network: family.subnet }] : [];
    const flannelRules = { opensTunnel: true, acceptsInIptables: true };
    await firewall.apply({ ...CONFIG, families, ipMasq: true, flannelRules });
    expect([firewall.problems, await tableNames(host)]).toEqual([
      [],
      expect.not.stringContaining('flannel-ipv4'),
    ]);
    expect(await seenAs(pod.namespace, lan1.address[4])).toBe(lan1.gateway[4]);
  });
});

describe.concurrent("beside the administrator's own iptables rules on a kernel without the modules", () => {
  test('accepts between LANs keep working, also after removal, and containers get their replies', async () => {
    const { host, lan1, lan2 } = await twoLans();
    await start(host, 'modules');
    const docker = await guest(host, 'docker0');
    await bothTools(host, '-I FORWARD -i eth1 -o lan2 -j ACCEPT', '-I FORWARD -i lan2 -o eth1 -j ACCEPT');

    const firewall = await start(host, 'modules');
    expect(await firewall.apply(CONFIG)).toBe('unchanged');
    await expectRouting([...bothWays(lan1, lan2), [docker, lan1]], []);

    await firewall.remove();
    await expectRouting(bothWays(lan1, lan2), []);
    await bothTools(host, '-D FORWARD 1', '-D FORWARD 1');
    await expectRouting([], bothWays(lan1, lan2));

    await start(host, 'modules');
    expect(await runTool(host, 'iptables-save')).not.toContain('TSFLANNEL');
    await expectRouting([], bothWays(lan1, lan2));
  });

  test('containers connect under the policy DROP, and dropped replies to an allowed source are reported', async () => {
    const { host, lan2 } = await twoLans();
    const local = await guest(host, 'docker0');
    const config = allowing(withContainers(local, lan2, 'docker0', 'lan2'), '192.0.2.0/24');
    await runTool(host, 'iptables -P FORWARD DROP');

    await start(host, 'modules', config);
    expect(await seenAs(lan2.namespace, local.address[4])).toBe(lan2.address[4]);
    expect(await seenAs(local.namespace, lan2.address[4])).toBe(local.address[4]);
    expect(await problemsOf(host, 'modules', config)).toMatchObject([
      { code: 'allowed-source-blocked', fix: expect.stringContaining('kernel-modules-extra') },
    ]);

    await start(host, 'nothing', config);
    expect(await problemsOf(host, 'nothing', config)).toEqual([]);
  });
});

async function problemsOf(host: Host, lack: Lack, config: FirewallConfig): Promise<readonly unknown[]> {
  const rules = await new RulesReader(toolsWithout(host, lack), null).read(4);
  return config.families.flatMap((family) => foreignDrops(rules, config, family));
}

test.concurrent.each([...LACKS, 'nothing'] as const)(
  'a native table "ip filter" stays unchanged and its drop is reported, on a host that lacks: %s',
  async (lack) => {
    const { host, lan2 } = await twoLans();
    const local = await guest(host, 'docker0');
    const config = withContainers(local, lan2, 'docker0', 'lan2');
    await nft(host, DROPPING_TABLE);
    const before = await runTool(host, 'nft list table ip filter');

    await start(host, lack, config);
    expect(await runTool(host, 'nft list table ip filter')).toBe(before);
    expect(await problemsOf(host, lack, config)).toMatchObject([
      {
        code: 'forwarding-blocked',
        text: expect.stringContaining('nft ip filter: chain FORWARD policy drop'),
      },
    ]);

    await nft(host, 'insert rule ip filter FORWARD ip saddr 172.20.0.0/16 accept');
    expect(await problemsOf(host, lack, config)).toEqual([]);
    expect(await seenAs(lan2.namespace, local.address[4])).toBe(lan2.address[4]);
  },
);

test.concurrent('beside a Docker that uses iptables-legacy, a native table is still evaluated', async () => {
  const { host, lan2 } = await twoLans();
  const config = withContainers(await guest(host, 'docker0'), lan2, 'docker0', 'lan2');
  await nft(host, DROPPING_TABLE);
  await runTool(host, 'iptables-legacy --wait -N DOCKER');

  expect((await new RulesReader(toolsOf(host, 'nft'), null).read(4)).lacks).toBeUndefined();
  expect(await problemsOf(host, 'nothing', config)).toMatchObject([{ code: 'forwarding-blocked' }]);
});

test.concurrent("a missing program is an error that names its user, and the host's rules stay", async () => {
  const { host, lan1, lan2 } = await twoLans();
  await start(host, 'nothing');
  const firewall = firewallWith(host, toolsWithout(host, 'program'));
  await expect(firewall.check()).rejects.toThrow(
    'iptables is not installed on this host, but tsflannel has rules',
  );

  await runTool(host, 'iptables -N DOCKER');
  await firewall.apply(CONFIG);
  expect(firewall.problems[0]).toMatchObject({
    code: 'firewall-tool-missing',
    text: expect.stringContaining('Docker'),
  });
  expect(await tableNames(host)).not.toContain('tsflannel-routing');
  await expectRouting([], bothWays(lan1, lan2));
});

test.concurrent('forwarding stays off while the table of the routing filter is refused', async () => {
  const { host } = await twoLans();
  const firewall = firewallWith(host, async (argv, input) =>
    input?.includes('table ip tsflannel-routing {')
      ? { code: 1, stdout: '', stderr: 'Error: refused' }
      : toolsWithout(host, 'program')(argv, input),
  );
  await firewall.apply(CONFIG);

  expect(firewall.problems).toMatchObject([{ text: expect.stringContaining('IPv4 routing filter') }]);
  const sysctls = sysctlsOf(host);
  expect([await sysctls.read(FORWARDING[4]), await sysctls.read(FORWARDING[6])]).toEqual(['0', '1']);
});

test.concurrent('the evaluator of why and doctor quotes the drop of the routing table', async () => {
  const { host, lan1, lan2 } = await twoLans();
  await start(host, 'program');
  const rules = await new RulesReader(toolsWithout(host, 'program'), null).read(4);
  const verdictTo = (dst: string) =>
    evaluatePacket(rules, ['forward'], {
      ...{ src: toIp(lan1.address[4]), dst: toIp(dst), in: 'eth1', out: 'lan2' },
      ...{ protocol: 'tcp', port: PORT, state: 'new' },
    });

  expect(verdictTo(lan2.address[4])).toEqual({
    verdict: 'drop',
    rule: 'nft ip tsflannel-routing: oifname "lan2" drop',
  });
  expect(verdictTo('10.5.1.2').verdict).toBe('pass');
});

test.concurrent('without iptables, a repair ends the connections between LANs that began during a flush', () =>
  expectRepairOfFlush((host) => start(host, 'program')));
