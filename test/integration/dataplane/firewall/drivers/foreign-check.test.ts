/** What is reported about the firewall of a host with pods. The lab follows the advice. */
import { expect, test } from 'vitest';
import { ForeignCheck } from '../../../../../src/dataplane/firewall/drivers/foreign-check.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { BRIDGE_FILTER } from '../../../../../src/linux/proc/sysctl.ts';
import { becomes } from '../../../../support/eventually.ts';
import { testCluster } from '../../../../support/in-process/test-cluster.ts';
import { firewallConfig, firewallFamily } from '../../../../support/samples/firewall-config.ts';
import { parseRuleset } from '../../../../support/samples/parse-ruleset.ts';

interface Host {
  readonly saved?: string;
  readonly nft?: string;
  readonly hasPods?: boolean;
  readonly forwardRules?: boolean;
  readonly defaultRoute?: string | null;
  readonly lacks?: 'modules';
}

const KUBE_PROXY = '*nat\n:KUBE-SERVICES - [0:0]\n';
const WITHIN = '-s 10.5.0.0/16 -d 10.5.0.0/16 -j ACCEPT';
const REPLIES = '-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT';
const MARKED = '-m mark --mark 0x4000/0x4000 -j ACCEPT';
const BLOCKED = 'error pod-outbound-blocked';

const kubeTable = (family: string): string => `table ${family} kube-proxy {\nchain services {\n}\n}`;
const forward = (...rules: readonly string[]): Host => ({
  saved: ['*filter', ':FORWARD ACCEPT [0:0]', ...rules.map((rule) => `-A FORWARD ${rule}`)].join('\n'),
});

/** The problems of a host without br_netfilter. */
async function problemsOf({
  saved = '',
  nft = '',
  hasPods = true,
  forwardRules = true,
  defaultRoute = 'eth0',
  lacks,
}: Host) {
  const family = firewallFamily({ bridge: hasPods ? 'cni0' : 'docker0' });
  const peers = [{ subnet: toCidr('10.5.2.0/24'), iface: 'eth0', mac: null }];
  const check = new ForeignCheck(
    { read: async () => ({ ...parseRuleset(nft, [saved, '', saved]), ...(lacks && { lacks }) }) },
    { read: async () => null },
    async () => (defaultRoute === null ? null : { iface: defaultRoute }),
  );
  const pods = hasPods ? [{ bridge: 'cni0', range: family.subnet }] : [];
  await check.checkRules(firewallConfig({ families: [family], peers, forwardRules }), pods);
  await check.checkSettings();
  return check.problems;
}

test.each<[string, string, Host]>([
  ["kube-proxy's iptables mode", 'error bridge-netfilter-off', { saved: KUBE_PROXY }],
  ["kube-proxy's nftables mode", 'error bridge-netfilter-off', { nft: kubeTable('ip') }],
  [
    'kube-proxy without forward rules',
    'error bridge-netfilter-off',
    { saved: KUBE_PROXY, forwardRules: false },
  ],
  ['kube-proxy in the other address family', 'nothing', { nft: kubeTable('ip6') }],
  ["another cluster's kube-proxy", 'nothing', { saved: KUBE_PROXY, hasPods: false }],
  ['a REJECT without a default route', 'nothing', { ...forward(WITHIN, '-j REJECT'), defaultRoute: null }],
  ['a runtime without kube-proxy', 'nothing', {}],
  ["a REJECT after kube-proxy's accepts", BLOCKED, forward(MARKED, REPLIES, WITHIN, '-j REJECT')],
  [
    "a REJECT after Tailscale's accept",
    BLOCKED,
    forward('-m mark --mark 0x40000/0xff0000 -j ACCEPT', WITHIN, '-j REJECT'),
  ],
  [
    "a REJECT after a policy controller's accept",
    'nothing',
    forward('-m mark --mark 0x20000/0x20000 -j ACCEPT', '-j REJECT'),
  ],
  ['a REJECT of all but pings', BLOCKED, forward('-p icmp -j ACCEPT', WITHIN, '-j REJECT')],
  ['a REJECT of the replies', BLOCKED, forward('-i cni0 -j ACCEPT', WITHIN, '-j REJECT')],
  [
    'an accept of masqueraded replies',
    'nothing',
    forward('-i cni0 -j ACCEPT', '-m conntrack --ctstate SNAT -j ACCEPT', WITHIN, '-j REJECT'),
  ],
  [
    'an accept for the default route',
    'nothing',
    { ...forward('-o ppp0 -j ACCEPT', REPLIES, WITHIN, '-j REJECT'), defaultRoute: 'ppp0' },
  ],
  ['a drop that names the pods', 'warning pod-outbound-blocked', forward(WITHIN, '-i cni0 -j DROP')],
  ['a policy for one pod', 'nothing', forward('-s 10.5.1.2/32 -j DROP', '-d 10.5.1.2/32 -j DROP')],
  [
    'a drop of all traffic from other hosts',
    'error forwarding-blocked',
    forward(MARKED, REPLIES, '-i eth0 -j DROP'),
  ],
])('%s is reported as %s', async (_, expected, host) => {
  const found = (await problemsOf(host)).map(({ severity, code }) => `${severity} ${code}`);
  expect(found.join() || 'nothing').toBe(expected);
});

test.each<[string, Host]>([
  ['bridge-netfilter-off', { nft: kubeTable('ip') }],
  ['pod-outbound-blocked', { ...forward('-i cni0 -j ACCEPT', WITHIN, '-j DROP'), lacks: 'modules' }],
])('the advice for %s names the package of the missing module', async (code, host) => {
  expect(await problemsOf(host)).toMatchObject([
    { code, fix: expect.stringContaining('kernel-modules-extra') },
  ]);
});

test.each([
  ['-i eth0', ['forwarding-blocked']],
  ['-i eth0 -p udp', ['pod-exemption-blocked']],
  ['-i eth7', []],
])('a drop with "%s" before a set in DOCKER-USER is reported as %j', async (match, codes) => {
  const ban = '-A DOCKER-USER -m set --match-set banned src -j DROP';
  const rules = [`-A DOCKER-USER ${REPLIES}`, `-A DOCKER-USER ${match} -j DROP`, ban];
  const saved = [forward('-j DOCKER-USER').saved, ':DOCKER-USER -', ':TSFLANNEL-PODS -', ...rules].join('\n');
  const fix = expect.stringContaining(`Move that rule (iptables ${ban})`);
  expect(await problemsOf({ saved })).toMatchObject(codes.map((code) => ({ code, fix })));
});

test('the set that keeps pods from skipping the end of an allow list is named', async () => {
  const ban = '-A mine -m set --match-set banned src -j DROP';
  const chains = [':DOCKER-USER -', ':TSFLANNEL-PODS -', ':mine -'];
  const rules = ['-A DOCKER-USER -p udp -j RETURN', '-A DOCKER-USER -j mine', ban, '-A mine -j DROP'];
  const saved = [forward('-j DOCKER-USER').saved, ...chains, ...rules].join('\n');
  const [found] = await problemsOf({ saved });
  expect(found?.fix).toContain(`Move that rule (iptables ${ban})`);
});

test("under ufw the advice is a ufw rule for the default route and for the hosts' network", async () => {
  const { saved } = forward(WITHIN, '-j ufw-reject-forward');
  const [found] = await problemsOf({
    saved: `${saved}\n:ufw-reject-forward - [0:0]\n-A ufw-reject-forward -j REJECT`,
    defaultRoute: 'eth1',
  });
  expect(found?.fix).toMatch(/"ufw route allow in on cni0 out on eth1 from 10.5.0.0\/16", "ufw .* eth0 /);
});

test('a drop in changing rules is reported only if two checks in a row find it', async () => {
  let saved = '';
  const check = new ForeignCheck(
    { read: async () => parseRuleset('', [saved]) },
    { read: async () => null },
    async () => null,
  );
  const peers = [{ subnet: toCidr('10.5.2.0/24'), iface: 'eth0', mac: null }];
  const config = firewallConfig({ families: [firewallFamily({ bridge: 'docker0' })], peers });
  const reported: number[] = [];
  for (const target of ['DROP', 'ACCEPT', 'DROP', 'DROP', 'ACCEPT']) {
    saved = forward(`-j ${target}`).saved ?? '';
    await check.checkRules(config, [], true);
    reported.push(check.problems.length);
  }
  expect(reported).toEqual([0, 0, 0, 1, 0]);
});

test('status has both problems, and follows br_netfilter without a change of rules', async () => {
  const { node } = await testCluster(['node']);
  const { kernel, iptables, settings } = node.system;
  const codes = async (): Promise<readonly string[]> => {
    await node.agent.network.dataPlane.resync();
    return (await node.problems()).map(({ code }) => code).sort();
  };
  node.docker.removeNetwork('bridge');
  kernel.addInterface('cni0', 'bridge', toIp('10.5.1.1'), 24);
  settings.set(BRIDGE_FILTER[4], '0');
  iptables[4].change('nat', '-N KUBE-SERVICES');
  iptables[4].change('filter', '-A FORWARD -j REJECT');
  await becomes('the problems', codes, ['bridge-netfilter-off', 'pod-outbound-blocked']);
  settings.set(BRIDGE_FILTER[4], '1');
  await becomes('the problems', codes, ['pod-outbound-blocked']);
});

test.each([
  ['a filter for pods', [], ['-d 10.5.1.7/32 -j DROP'], true],
  [
    'that filter, and a return for the members',
    ['-s 192.0.2.0/24 -d 10.5.0.0/16 -j RETURN'],
    ['-d 10.5.1.7/32 -j DROP'],
    false,
  ],
  ['no filter', [], [], false],
])(
  'under a final drop in DOCKER-USER with %s, blocked members are reported only if there are any',
  async (_, user, later, isBlocked) => {
    const detour = `-s 10.5.0.0/16 -d 10.5.0.0/16 -g TSFLANNEL-PODS-USER`;
    const chains = [':DOCKER-USER -', ':TSFLANNEL-PODS -', ':TSFLANNEL-PODS-USER -'];
    const rules = [REPLIES, '! -d 10.5.0.0/16 -i cni0 -j ACCEPT', detour, ...user, '-j DROP'].map(
      (rule) => `-A DOCKER-USER ${rule}`,
    );
    const saved = [forward('-j DOCKER-USER', ...later).saved, ...chains, ...rules].join('\n');
    const fix = expect.stringMatching(/"iptables -I DOCKER-USER 4 -s [\d.]+ -d 10\.5\.0\.0\/16 -j RETURN"/);
    expect(await problemsOf({ saved })).toMatchObject(
      isBlocked ? [{ code: 'pod-members-blocked', fix }] : [],
    );
  },
);
