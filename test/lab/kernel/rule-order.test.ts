/** Foreign routing rules get the same order as on a host without tsflannel. The host is dual-stack, and the target of a forwarded port. */
import { afterAll, afterEach, describe, expect, test } from 'vitest';
import { parseNetworkConfig } from '../../../src/config/network-config.ts';
import { delta } from '../../../src/dataplane/kernel/delta.ts';
import { ruleOverrides } from '../../../src/dataplane/kernel/rule-overrides.ts';
import { renderKernel } from '../../../src/dataplane/render.ts';
import { transitLayout, withTransit } from '../../../src/dataplane/transit/layout.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import type { DesiredState } from '../../../src/linux/desired-state.ts';
import type { NetlinkKernel } from '../../../src/linux/netlink/routing/kernel.ts';
import { isOurRule } from '../../../src/linux/ownership.ts';
import { run } from '../../support/command.ts';
import { DUAL_STACK } from '../../support/lab/cluster.ts';
import { kernelOf, loneHost } from '../../support/lab/kernel-hosts.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { NODE_ID, opsTo } from '../../support/samples/kernel.ts';
import { lease } from '../../support/samples/leases.ts';
import { forwarded, leasesWith, OWN } from '../../support/samples/transit.ts';

const OWN_IPV6 = toIp('2001:db8::1');

function desiredState(): DesiredState {
  const parsed = parseNetworkConfig(JSON.stringify({ ...DUAL_STACK, Backend: { Type: 'host-gw' } }));
  const { config } = parsed.ok ? parsed : expect.unreachable();
  const [own = null, ...peers] = [OWN, { number: 2, address: '192.0.2.12' }].map((member) => {
    const ipv4 = lease(member, config.Backend);
    const attributes = { ...ipv4.attributes, publicIpv6: toIp(`2001:db8::${member.number}`) };
    return { ...ipv4, ipv6Subnet: toCidr(`fd05:0:0:${member.number}::/64`), attributes };
  });
  const direct = { kind: 'direct', mtus: { direct: 1500 } } as const;
  const withoutPorts = renderKernel({
    snapshot: { index: 1, config, own, peers, memberIps: [] },
    host: { iface: 'eth0', index: 2, address: toIp(OWN.address), address6: OWN_IPV6, mtu: 1500 },
    paths: new Map(['10.5.2.0/24', 'fd05:0:0:2::/64'].map((subnet) => [toCidr(subnet), direct])),
  });
  return withTransit(withoutPorts, transitLayout(leasesWith(forwarded('80', [2], [1]))));
}

const DESIRED = desiredState();
const WG_QUICK = ['add not fwmark 51820 lookup 100', 'add lookup main suppress_prefixlength 0'];
const TAILSCALE = [
  'add priority 5210 fwmark 0x80000/0xff0000 lookup main',
  'add priority 5250 fwmark 0x80000/0xff0000 unreachable',
  'add priority 5270 lookup 52',
];
const MOVED_LOCAL = ['add priority 100 lookup local', 'delete priority 0'];
const VRF = ['add priority 1000 l3mdev', 'add priority 32765 lookup local', 'delete priority 0'];

let host: Namespace;
let control: Namespace;
let kernel: NetlinkKernel;

useLab(async (lab) => {
  control = await lab.namespace('control');
  host = await loneHost(await lab.namespace('a'), [
    `address add ${OWN.address}/24 dev eth0`,
    `address add ${OWN_IPV6}/64 dev eth0 nodad`,
    'route add default via 192.0.2.1',
    'link add vpn0 up type bridge',
    'route add 0.0.0.0/0 dev vpn0 table 100',
    'route add ::/0 dev vpn0 table 100',
  ]);
  kernel = kernelOf(host);
});

afterAll(() => kernel.close());

async function reconcile(): Promise<void> {
  expect(await kernel.apply(await opsTo(DESIRED, kernel))).toEqual([]);
}

async function problemTexts(): Promise<readonly string[]> {
  await reconcile();
  const actual = await kernel.read();
  const desired = { ...DESIRED, ...delta(DESIRED, actual, NODE_ID).adapted };
  return (await ruleOverrides(kernel, { desired, actual })).map(({ text }) => text);
}

describe.each([
  { family: 4, address: OWN.address, container: '10.5.2.2', marked: 'replies', mask: '0x02000000' },
  { family: 6, address: OWN_IPV6, container: 'fd05:0:0:2::2', marked: 'probes', mask: '0x30000000' },
])('IPv$family', ({ family, address, container, marked, mask }) => {
  const vpnUp = [...WG_QUICK, `add priority 200 from ${address} lookup main`];
  const vpnDown = vpnUp.map((line) => line.replace('add', 'delete'));

  async function onBothHosts(lines: readonly string[]): Promise<void> {
    const input = lines.map((line) => `rule ${line}\n`).join('');
    await Promise.all(
      [host, control].map(({ netns }) =>
        run(['ip', `-${family}`, '-netns', netns, '-batch', '-'], { input }),
      ),
    );
  }

  async function foreignOrder(namespace: Namespace): Promise<readonly string[]> {
    const lines = (await namespace.ip(`-${family} rule`)).split('\n');
    return lines.filter((line) => !line.includes('proto 139')).map((line) => line.replace(/^\d+:\s/, ''));
  }

  async function expectSameOrderAndRoutedContainers(): Promise<void> {
    await reconcile();
    expect(await foreignOrder(host)).toEqual(await foreignOrder(control));
    expect(await host.ip(`route get ${container}`)).toContain(' dev eth0 ');
  }

  afterEach(async () => {
    const isLocalMoved = (await kernel.read()).withoutFirstRule !== undefined;
    await onBothHosts(['flush']);
    await onBothHosts([
      'add priority 32766 lookup main',
      ...(isLocalMoved ? ['add priority 0 lookup local'] : []),
    ]);
  });

  describe.each([
    ['wg-quick with an exception for SSH', vpnUp],
    ['Tailscale, then wg-quick', [...TAILSCALE, ...vpnUp]],
    ['wg-quick, then Tailscale', [...WG_QUICK, ...TAILSCALE]],
    ["Cilium's local rule, then wg-quick", [...MOVED_LOCAL, ...vpnUp]],
    ['a VRF, then wg-quick', [...VRF, ...WG_QUICK]],
  ])('the rules of %s keep their order', (_, lines) => {
    test('while the agent runs', async () => {
      for (const line of lines) {
        await reconcile();
        await onBothHosts([line]);
      }
      await expectSameOrderAndRoutedContainers();
    });

    test('while the agent is stopped', async () => {
      await reconcile();
      await onBothHosts(lines);
      await expectSameOrderAndRoutedContainers();
    });
  });

  test('wg-quick stays behind its exception when it restarts while the agent is stopped', async () => {
    await onBothHosts(vpnUp);
    await reconcile();
    await onBothHosts([...vpnDown, ...vpnUp]);
    await expectSameOrderAndRoutedContainers();
  });

  test('an exception that our rules precede is reported, and survives that restart at the advised priority', async () => {
    const up = (priority: number): string[] => [
      ...WG_QUICK,
      `add priority ${priority} from ${address} lookup 200`,
    ];
    const down = (priority: number): string[] => up(priority).map((line) => line.replace('add', 'delete'));
    await onBothHosts(up(100));
    expect(await problemTexts()).toEqual([expect.stringContaining('When wg-quick restarts')]);
    await onBothHosts([...down(100), ...up(5)]);
    expect(await problemTexts()).toEqual([]);
    await onBothHosts([...down(5), ...up(5)]);
    await expectSameOrderAndRoutedContainers();
  });

  test.each(['before', 'after'])(
    'a block without a priority that is added %s our rules stays in force',
    async (when) => {
      if (when === 'after') await reconcile();
      await onBothHosts([`add to ${container} prohibit`]);
      await reconcile();
      await expect(host.ip(`route get ${container}`)).rejects.toThrow('Permission denied');
      expect(await opsTo(DESIRED, kernel)).toEqual([]);
    },
  );

  test("a dropping rule for the containers' bridge is reported, until the network is exempted", async () => {
    await onBothHosts(['add priority 1000 iif docker0 prohibit']);
    expect(await problemTexts()).toEqual([expect.stringContaining('priority 1000 drops no packets to')]);
    const networks = DESIRED.rules.flatMap((rule) => (rule.family === family ? (rule.to ?? []) : []));
    await onBothHosts(networks.map((network) => `add to ${network} lookup main priority 999`));
    expect(await problemTexts()).toEqual([]);
  });

  test('the early rules that version 0.6.0 has left are moved back', async () => {
    await kernel.apply(DESIRED.rules.map((rule) => ({ kind: 'rule-add', rule })));
    await reconcile();
    const { rules } = await kernel.read();
    expect(rules.filter((rule) => isOurRule(rule) && rule.priority < 32_000)).toEqual([]);
  });

  test(`an early lookup in the main table is reported only if it matches ${marked}`, async () => {
    await onBothHosts([
      `add priority 3 from ${address} lookup main`,
      `add priority 4 fwmark 0/${mask} lookup main`,
    ]);
    expect(await problemTexts()).toEqual([]);
    await onBothHosts(['add priority 5 lookup main']);
    expect(await problemTexts()).toEqual([expect.stringMatching(`priority 5 .* ${marked}`)]);
  });
});
