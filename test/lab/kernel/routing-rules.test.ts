/** Our routing rules beside foreign ones, judged by the real kernel's route lookups. The host is the target or the entry of a forwarded port. */
import { afterAll, afterEach, describe, expect, test } from 'vitest';
import { renderKernel } from '../../../src/dataplane/render.ts';
import { transitLayout, withTransit } from '../../../src/dataplane/transit/layout.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { ReconciledHost } from '../../support/lab/damaged-host.ts';
import { configureAtOnce, loneHost } from '../../support/lab/kernel-hosts.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { nodeIdOf } from '../../support/samples/leases.ts';
import { forwarded, leasesWith, OWN } from '../../support/samples/transit.ts';

const LEASES = leasesWith(forwarded('80', [2], [1]));
const WITHOUT_PORTS = renderKernel({
  snapshot: LEASES,
  host: { iface: 'eth0', index: 2, address: toIp(OWN.address), address6: null, mtu: 1500 },
  paths: new Map([[toCidr('10.5.2.0/24'), { kind: 'direct', mtus: { direct: 1500 } }]]),
});
const WITH_PORTS = withTransit(WITHOUT_PORTS, transitLayout(LEASES));
const AS_ENTRY = withTransit(WITHOUT_PORTS, transitLayout(leasesWith(forwarded('80', [1], [2]))));

/** Route lookups, and what their results must contain. */
const CONTAINERS = {
  '10.5.1.1': 'local 10.5.1.1 ',
  '10.5.1.2': ' dev cni0 ',
  '10.5.2.2': ' via 192.0.2.12 ',
  '10.5.2.2 from 10.5.1.2 iif cni0': ' via 192.0.2.12 ',
  '10.5.2.0 tos 0x1c': ' table local ',
};
const PORTS = {
  '247.0.16.2 from 203.0.113.7 iif flannel-ports': 'local 247.0.16.2 ',
  '203.0.113.7 from 10.5.1.2 iif cni0 mark 0x2000002': ' dev flannel-ports ',
};

const MOVE_LOCAL = ['add priority 100 lookup local', 'delete priority 0'];
const CILIUM = [...MOVE_LOCAL, 'add priority 9 fwmark 0x200/0xf00 lookup 2004'];
const WG_QUICK = ['add not fwmark 51820 lookup 100', 'add lookup main suppress_prefixlength 0'];

let host: Namespace;
let plane: ReconciledHost;

useLab(async (lab) => {
  host = await loneHost(await lab.namespace('a'), [
    `address add ${OWN.address}/24 dev eth0`,
    'route add default via 192.0.2.1',
    'link add cni0 up type bridge',
    'address add 10.5.1.1/24 dev cni0',
    'link add vpn0 up type bridge',
    'route add default dev vpn0 table 100',
    'route add 10.9.0.0/16 dev vpn0 table 101',
  ]);
  await host.sysctl('net.ipv4.ip_forward', 1);
  await host.sysctl('net.ipv4.conf.all.rp_filter', 0);
  await host.sysctl('net.ipv4.conf.default.rp_filter', 0);
  plane = new ReconciledHost(host, nodeIdOf(OWN.number));
});

afterEach(async () => {
  expect(await plane.reconciler.removeAll()).toEqual([]);
  expect(await host.ip('rule show')).not.toContain('proto 139');
  const moved = (await host.ip('rule show')).match(/^(?!0:|3276[67]:)\d+/gm) ?? [];
  await host.tryRun(['ip', 'rule', 'add', 'priority', '0', 'lookup', 'local', 'protocol', 'kernel']);
  await host.configure(moved.map((priority) => `rule delete priority ${priority}`));
});

afterAll(() => plane[Symbol.asyncDispose]());

/** Changes rules as a script would, and lets the reconciler follow. It must leave all foreign rules alone. */
async function run(script: readonly string[]): Promise<void> {
  const foreignRules = async (): Promise<string> =>
    (await host.ip('rule show')).replace(/.*proto 139.*\n?/g, '');
  configureAtOnce(
    host,
    script.map((line) => `rule ${line}`),
  );
  const before = await foreignRules();
  await plane.reconciler.sync();
  expect(await foreignRules()).toBe(before);
}

describe.each([
  ['without', WITHOUT_PORTS, CONTAINERS],
  ['with', WITH_PORTS, { ...CONTAINERS, ...PORTS }],
])('%s a forwarded port', (_, desired, lookups) => {
  test.each([
    ["Cilium's rules", [CILIUM]],
    [
      'a VPN, and then a VRF',
      [['add priority 5270 lookup 100'], ['add priority 32765 lookup local', 'delete priority 0']],
    ],
    ['two scripts that give no priority', [['add lookup 100'], ['add from 10.5.1.0/24 lookup 100']]],
    ["Cilium's rules, and then wg-quick's", [CILIUM, WG_QUICK]],
    ["Cilium's rules, and then wg-quick's one by one", [CILIUM, ...WG_QUICK.map((line) => [line])]],
    ["wg-quick's rules, and then Cilium's", [WG_QUICK, CILIUM]],
    ['an early rule whose table has other routes', [['add priority 5 lookup 101']]],
  ])('packets keep their routes beside %s', async (_, scripts) => {
    await plane.apply(desired);
    for (const script of scripts) await run(script);
    for (const [packet, route] of Object.entries(lookups))
      expect(await host.ip(`route get ${packet}`), packet).toContain(route);
    expect([plane.problems, await plane.difference()]).toEqual([[], []]);
  });

  test('a VPN that follows a moved local rule stays behind it', async () => {
    await plane.apply(desired);
    await run(MOVE_LOCAL);
    await run(WG_QUICK);
    expect(await host.ip(`route get ${OWN.address}`)).toContain(`local ${OWN.address} `);
  });
});

test.each(['from 203.0.113.0/24 lookup 100', 'iif eth0 lookup 100', 'lookup 100'])(
  'an entry forwards its clients into the transit tunnel beside the rule "%s"',
  async (rule) => {
    await plane.apply(AS_ENTRY);
    await run([`add ${rule}`]);
    expect(await host.ip('route get 247.0.32.1 from 203.0.113.7 iif eth0')).toContain(' dev flannel-ports ');
  },
);

test.each([
  ['lookup 100', 'diverts packets to containers to table 100'],
  ['from 10.5.1.0/24 lookup 100', 'diverts packets to containers to table 100'],
  [`from ${OWN.address} lookup 100`, 'diverts packets to containers to table 100'],
  ['iif cni0 lookup 100', 'diverts packets to containers to table 100'],
  ['not fwmark 51820 lookup 100', 'diverts packets to containers to table 100'],
  ['to 10.5.2.0/24 prohibit', 'drops packets to containers'],
  ['lookup main', 'diverts the replies of forwarded ports to table 254'],
])('the rule "priority 5 %s" is named until it is removed', async (rule, effect) => {
  await plane.apply(WITH_PORTS);
  await run([`add priority 5 ${rule}`]);
  expect(plane.reconciler.problems).toMatchObject([
    {
      code: 'foreign-rule',
      text: `The IPv4 routing rule with priority 5 comes before tsflannel's, and ${effect}.`,
    },
  ]);
  await run(['delete priority 5']);
  expect(plane.problems).toEqual([]);
});

test('a rule that suppresses the default route is not blamed for a later rule with the same table', async () => {
  await plane.apply(WITH_PORTS);
  await run(['add priority 4 lookup main suppress_prefixlength 0', 'add priority 5 lookup main']);
  expect(plane.reconciler.problems).toMatchObject([{ text: expect.stringContaining('priority 5') }]);
});

test("the advice frees containers and replies, and leaves the host's other traffic to the rule", async () => {
  const advised = (pattern: RegExp): string =>
    plane.reconciler.problems.find(({ code }) => code === 'foreign-rule')?.fix?.match(pattern)?.[0] ??
    expect.unreachable();
  await host.ip('route add default dev vpn0 table 102');
  await plane.apply(WITH_PORTS);
  await run(['add priority 5 lookup 102']);
  await host.ip(advised(/route add [^"]+/));
  await plane.reconciler.sync();
  await run([`add priority 5 ${advised(/fwmark [^"]+/)} lookup 102`, 'delete priority 5 lookup 102']);
  expect(plane.problems).toEqual([]);
  for (const [packet, route] of Object.entries({ ...CONTAINERS, ...PORTS, '203.0.113.7': ' dev vpn0 ' }))
    expect(await host.ip(`route get ${packet}`), packet).toContain(route);
});
