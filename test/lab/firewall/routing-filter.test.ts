/**
 * A host on which we turned forwarding on: other programs that start later get their traffic, and external hosts get no
 * router. The gateways have no accept rules unless a test adds some, like Podman 5, LXD and a routed VPN.
 *
 *     lan1 ── eth0 ─┐      ┌─ podman0, virbr0, br-0123456789ab, docker0 ── guests
 *                   ├ host ┤
 *     lan2 ── lan2 ─┘      └─ vpn0 ── a remote site
 */
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import type { FirewallConfig } from '../../../src/dataplane/firewall/rules/config.ts';
import type { Outcome } from '../../../src/linux/firewall/outcome.ts';
import { RulesetWatch } from '../../../src/linux/firewall/ruleset-watch.ts';
import { FORWARDING } from '../../../src/linux/proc/sysctl.ts';
import { Echo } from '../../support/lab/echo.ts';
import { inNamespace } from '../../support/lab/in-namespace.ts';
import type { Host } from '../../support/lab/lab.ts';
import {
  firewallOn,
  labConfig,
  MEMBERS,
  runTool,
  sysctlsOf,
  withIpv6,
} from '../../support/lab/lab-firewall.ts';
import { PORT, seenAs } from '../../support/lab/sockets.ts';
import { bothWays, expectRepairOfFlush, expectRouting, type Pair, useNeighbours } from './two-lans.ts';

const CONFIG = withIpv6(labConfig('10.5.1.0/24', MEMBERS), 1);
const DOCKER_BRIDGE = 'br-0123456789ab';

const { attach, guest, twoLans } = useNeighbours();

const apply = (host: Host, more: Partial<FirewallConfig> = {}): Promise<Outcome> =>
  firewallOn(host).firewall.apply({ ...CONFIG, ...more });

async function bothTools(host: Host, rule: string): Promise<void> {
  for (const tool of ['iptables', 'ip6tables']) await runTool(host, `${tool}-nft --wait ${rule}`);
}

test.concurrent('later bridges and VPNs are routed and LANs are not: without an agent, after a flush and after removal', async () => {
  const { host, lan1, lan2 } = await twoLans();
  await apply(host);
  const podman = await guest(host, 'podman0');
  const site = await attach(host, 'vpn0');
  const web = await guest(host, DOCKER_BRIDGE);
  const db = await guest(host, DOCKER_BRIDGE, web);
  const open: readonly Pair[] = [...bothWays(lan1, podman), ...bothWays(lan2, site), [web, db], [web, lan1]];
  const closed: readonly Pair[] = [...bothWays(lan1, lan2), [lan1, db], [site, db]];
  await expectRouting(open, closed);
  await runTool(host, 'nft flush ruleset');
  await apply(host);
  await expectRouting(open, closed);
  expect(await apply(host)).toBe('unchanged');
  expect((await firewallOn(host).firewall.remove()).forwards).toEqual([4, 6]);
  await expectRouting(open, closed);
});

test.concurrent('a repair ends the connections between LANs that began during a flush, but not those of a guest', () =>
  expectRepairOfFlush(apply));

test.concurrent.each([
  '-i lan2 -j ACCEPT',
  '-i lan2 -m conntrack --ctstate NEW -j ACCEPT',
  '-i lan2 -p tcp --syn -j ACCEPT',
])('a connection between LANs that "%s" has accepted goes on', async (rule) => {
  const { host, lan1, lan2 } = await twoLans();
  await bothTools(host, `-A FORWARD ${rule}`);
  await apply(host);
  using echo = await Echo.open(lan2.namespace, lan1.namespace, lan1.address[4]);
  expect(await echo.echoesTimes(2)).toBe(true);
});

test.concurrent('published ports are open, also on a bridge of Docker', async () => {
  const { host, lan1 } = await twoLans();
  await apply(host);
  for (const [port, bridge] of [
    [81, 'podman0'],
    [82, DOCKER_BRIDGE],
  ] as const) {
    const { address } = await guest(host, bridge);
    await runTool(
      host,
      `iptables-nft -t nat -A PREROUTING -p tcp --dport ${port} -j DNAT --to ${address[4]}:${PORT}`,
    );
    expect(await seenAs(lan1.namespace, lan1.gateway[4], port)).toBe(lan1.address[4]);
  }
});

test.concurrent('an existing VPN client and host-only bridge stay blocked, despite an old masquerade rule', async () => {
  const { host, lan1 } = await twoLans();
  const [vpn, isolated] = [await attach(host, 'vpn0'), await guest(host, 'vmbr1')];
  await bothTools(host, '-t nat -A POSTROUTING -o vpn0 -j MASQUERADE');
  await apply(host);
  await apply(host);
  await expectRouting([], [...bothWays(lan1, vpn), [lan1, isolated]]);
  expect((await firewallOn(host).firewall.remove()).forwards).toEqual([]);
});

test.concurrent('a NIC added later counts as a LAN, as does a bridge with a NIC, whose VMs stay connected', async () => {
  const { host, lan1 } = await twoLans();
  await apply(host);
  const plugged = await attach(host, 'enp2s0');
  await expectRouting([], bothWays(lan1, plugged));
  const machine = await attach(host, 'enp3s0', { name: 'br-lan' });
  const vm = await guest(host, 'br-lan', machine);
  await host.sysctl('net.bridge.bridge-nf-call-iptables', 1);
  await host.sysctl('net.bridge.bridge-nf-call-ip6tables', 1);
  await apply(host);
  await expectRouting(bothWays(machine, vm), bothWays(lan1, machine));
});

test.concurrent.each([
  ['accepts', '-A FORWARD -i lan2 -j ACCEPT'],
  ['masquerades', '-t nat -A POSTROUTING -o eth1 -m comment --comment gateway -j MASQUERADE'],
  ['masquerades by exclusion', '-t nat -A POSTROUTING ! -o lan2 -j MASQUERADE'],
])('a gateway between LANs works in the direction that it %s, also after removal', async (_, rule) => {
  const { host, lan1, lan2 } = await twoLans();
  await apply(host);
  await bothTools(host, rule);
  await apply(host);
  await expectRouting([[lan2, lan1]], [[lan1, lan2]]);
  await firewallOn(host).firewall.remove();
  await expectRouting([[lan2, lan1]], [[lan1, lan2]]);
});

test.concurrent('a watching agent follows source NAT in every table, and ignores the older rule', async () => {
  const { host, lan1, lan2 } = await twoLans();
  await bothTools(host, '-t nat -A POSTROUTING -o lan2 -j MASQUERADE');
  const watch = inNamespace(host.netns, () => RulesetWatch.open());
  using _ = { [Symbol.dispose]: () => watch.close() };
  const { firewall } = firewallOn(host, 'nft', watch);
  await firewall.apply(CONFIG);
  const passedAfter = async (command: string): Promise<readonly string[]> => {
    await runTool(host, command);
    await firewall.apply(CONFIG);
    return (
      (await runTool(host, 'iptables-nft -S TSFLANNEL-FROM-LAN')).match(/(?<=LAN ).*(?= -j RETURN)/g) ?? []
    );
  };
  const chain = (rule: string): string =>
    `{ chain out { type nat hook postrouting priority 100; ${rule}; }; }`;

  expect(
    await passedAfter(`nft table inet router ${chain(`oifname eth1 tcp dport 1-65000 masquerade`)}`),
  ).toEqual(['-o eth1 -p tcp -m tcp --dport 1:65000']);
  expect(await passedAfter('nft add rule inet router out iifname lan2 masquerade')).toContain('-i lan2');
  await expectRouting([[lan2, lan1]], [[lan1, lan2]]);
  expect(await passedAfter('nft delete table inet router')).toEqual([]);

  expect(await passedAfter(`nft table ip nat ${chain('oifname a masquerade')}`)).toEqual(['-o a']);
  // From here on, only nft lists the older rule.
  expect(await passedAfter('nft add rule ip nat POSTROUTING oifname b masquerade')).toEqual(['-o b', '-o a']);
  expect(await passedAfter('iptables-legacy --wait -t nat -A POSTROUTING -o c -j MASQUERADE')).toEqual([
    '-o c',
    '-o b',
    '-o a',
  ]);
});

test.concurrent("source NAT that is not a router's opens no LAN, and the agent closes what an older one has opened", async () => {
  const { host, lan1, lan2 } = await twoLans();
  await apply(host);
  const chain = 'chain out { type nat hook postrouting priority 100; oifname != lo masquerade; masquerade; }';
  await runTool(host, `nft table inet vpn { ${chain}; }`);
  await runTool(
    host,
    `iptables-nft -t nat -I POSTROUTING -d ${lan2.address[4]} -p tcp --dport ${PORT} -j MASQUERADE`,
  );
  // This is the rule that 1.1.0 has added for them.
  await bothTools(host, '-I TSFLANNEL-FROM-LAN -j RETURN');
  await expectRouting(bothWays(lan1, lan2), []);

  await apply(host);
  await expectRouting([], bothWays(lan1, lan2));
});

test.concurrent('a masquerade rule for all packets opens the LANs, and a new agent finds the filter intact', async () => {
  const { host, lan1, lan2 } = await twoLans();
  await apply(host);
  await bothTools(host, '-t nat -A POSTROUTING -j MASQUERADE');
  await apply(host);
  expect(await apply(host)).toBe('unchanged');
  await expectRouting(bothWays(lan1, lan2), []);
});

test.concurrent('the bridges of a Docker without iptables rules are routed, as they are without tsflannel', async () => {
  const { host, lan1, lan2 } = await twoLans();
  await apply(host, { engine: { version: '26.1.5', firewallBackend: 'iptables', networks: [] } });
  await expectRouting([[lan1, await guest(host, DOCKER_BRIDGE)]], [[lan1, lan2]]);
});

describe.concurrent('on a host where an earlier version has set the FORWARD policy', () => {
  test.each([
    ['the agent', (host: Host) => apply(host)],
    ['down', (host: Host) => firewallOn(host).firewall.remove()],
  ])('%s replaces it by the routing filter, and leaves a later policy alone', async (_, act) => {
    const { host, lan1, lan2 } = await twoLans();
    const [podman, docker] = [await guest(host, 'podman0'), await guest(host, DOCKER_BRIDGE)];
    await bothTools(host, '-P FORWARD DROP');
    for (const key of Object.values(FORWARDING)) await sysctlsOf(host).write(key, '1');
    const filter = { dockerUserMissing: true, userJumpMissing: true, forwardPolicyAccept: true };
    const found = {
      formatVersion: 1,
      bootId: readFileSync('/proc/sys/kernel/random/boot_id', 'utf8').trim(),
      sysctls: { [FORWARDING[4]]: '0', [FORWARDING[6]]: '0' },
      filters: { 4: filter, 6: filter },
    };
    mkdirSync(join(host.directory, 'run'), { recursive: true });
    writeFileSync(join(host.directory, 'run', 'firewall.json'), JSON.stringify(found));
    await act(host);
    await expectRouting(bothWays(lan1, podman), [...bothWays(lan1, lan2), [lan1, docker]]);
    await bothTools(host, '-P FORWARD DROP');
    await act(host);
    await expectRouting([], [[lan1, podman]]);
  });
});
