import { describe, expect, test } from 'vitest';
import {
  type GatewayFacts,
  planGateway,
} from '../../../../../src/dataplane/firewall/inspection/gateway-role.ts';
import { NO_RULES } from '../../../../../src/dataplane/firewall/rules/foreign/kernel-rules.ts';
import { isMatchedBy } from '../../../../../src/dataplane/firewall/rules/main/local-bridges.ts';
import { KUBELET_CHAIN } from '../../../../../src/linux/firewall/iptables/iptables-variant.ts';
import { firewallConfig, firewallFamily } from '../../../../support/samples/firewall-config.ts';
import { interfacesOf } from './interface-samples.ts';
import { natOf } from './nat-samples.ts';

const MASQUERADE = '-o eth0 -j MASQUERADE';
const OF_CNI = ['-s 10.42.0.2/32 -j CNI-1f', '-A CNI-1f ! -d 224.0.0.0/4 -j MASQUERADE'];
const OF_DOCKER = '-s 172.18.0.0/16 ! -o br-0123456789ab -j MASQUERADE';
const COMPOSE = 'br-0123456789ab bridge 172.18.0.1/16 veth1';
const WITH_INGRESS_FILTER = { ingress: { filterSubnet: true, openBridges: [] } };

interface Setup {
  readonly nat?: readonly string[];
  readonly links?: readonly string[];
  readonly policy?: string;
  readonly hasKubelet?: boolean;
}

/** A host that forwarded before the agent started, and has its subnet on docker0. */
function hostWith({ nat = [MASQUERADE], links = [], policy = 'DROP', hasKubelet }: Setup = {}): GatewayFacts {
  const filter = new Map([['FORWARD', { policy, rules: [] }]]);
  if (hasKubelet) filter.set(KUBELET_CHAIN, { policy: '-', rules: [] });
  return {
    config: firewallConfig(),
    family: firewallFamily({ bridge: 'docker0' }),
    interfaces: interfacesOf(['eth0 veth 192.0.2.11/24', ...links]),
    rules: { ...NO_RULES, tables: { ...NO_RULES.tables, filter }, sourceNat: natOf(nat) },
    seen: null,
    ingress: { filterSubnet: false, openBridges: [] },
    hasPods: false,
  };
}

describe('the kind of host', () => {
  test.each([
    [[]],
    [[OF_DOCKER]],
    [OF_CNI],
    [['-j KUBE-POSTROUTING', '-A KUBE-POSTROUTING -j MASQUERADE']],
    [['-s 10.5.0.0/16 ! -d 10.5.0.0/16 -j MASQUERADE']],
    [['-s 172.18.0.9/32 -j SNAT --to-source 192.0.2.99']],
    [['-s 192.0.2.11/32 -j SNAT --to-source 192.0.2.99']],
    [['ip saddr { 10.5.1.0/24, 172.18.0.0/16 } masquerade']],
    [['iifname "docker0" masquerade']],
    [['ct status dnat masquerade']],
    [['ip6 saddr fd77::/64 masquerade']],
  ])('%j makes no gateway, and starts no search', (nat) => {
    // The search would find that anybody is admitted.
    const plan = planGateway(
      hostWith({ nat, links: [COMPOSE, 'jobs bridge 10.42.0.1/24'], policy: 'ACCEPT' }),
    );
    expect(plan).toMatchObject({ filter: { isGateway: false, admitted: [] }, needsNativeChains: false });
  });

  test.each([
    MASQUERADE,
    '! -o docker0 -j MASQUERADE',
    '-s 10.0.0.0/8 -j MASQUERADE',
    '! -s 10.5.0.0/16 -j MASQUERADE',
    '-s 10.8.0.0/24 ! -o docker0 -j MASQUERADE',
    '-m mark --mark 0x40000/0xff0000 -j MASQUERADE',
    'ip saddr { 10.5.1.0/24, 10.8.0.0/24 } masquerade',
    'ip saddr @clients masquerade',
    'iifname "br-*" masquerade',
  ])('%s makes a gateway', (rule) => {
    const host = hostWith({ nat: [rule], links: ['wg0 wireguard 10.8.0.1/24'] });
    expect(planGateway(host).filter).toMatchObject({ isGateway: true });
  });

  test("Docker's masquerade of a bridge with a virtual machine makes a gateway", () => {
    expect(planGateway(hostWith({ nat: [OF_DOCKER], links: [`${COMPOSE} tap0`] })).filter).toMatchObject({
      isGateway: true,
    });
  });

  test('a host whose source NAT cannot be read counts as a gateway', () => {
    const host = hostWith();
    const rules = { ...host.rules, sourceNat: { rules: [], isComplete: false } };
    expect(planGateway({ ...host, rules }).filter).toMatchObject({ isGateway: true });
  });

  test.each<[string, Partial<GatewayFacts>]>([
    ['pods in its subnet', { hasPods: true }],
    ['pods that are yet to start', { config: firewallConfig({ masqueradesPods: true }) }],
    ['a kubelet that may use its subnet', { ...hostWith({ hasKubelet: true }), family: firewallFamily() }],
    [
      "flannel's rules",
      { config: firewallConfig({ flannelRules: { opensTunnel: true, acceptsInIptables: true } }) },
    ],
  ])('a gateway with %s gets no filter', (_, facts) => {
    expect(planGateway({ ...hostWith(), ...facts })).toEqual({ filter: null, needsNativeChains: false });
  });

  test('native chains are needed only where iptables admits clients', () => {
    expect(planGateway(hostWith({ policy: 'ACCEPT' }))).toEqual({ filter: 'open', needsNativeChains: true });
    expect(planGateway(hostWith()).needsNativeChains).toBe(false);
  });
});

describe('the senders behind an interface', () => {
  function sendersOn(link: string, setup: Setup = {}, more: Partial<GatewayFacts> = {}): string {
    const [name = ''] = link.split(' ');
    const { filter } = planGateway({ ...hostWith({ ...setup, links: [link] }), ...more });
    if (filter === null || filter === 'open') return 'unfiltered';
    if (isMatchedBy(filter.cniLinks, name)) return 'containers';
    return filter.admitted.some((clients) => clients.in === name) ? 'possible pods' : 'clients';
  }

  test.each([
    ['nomad bridge 172.26.64.1/20 veth1', 'containers', 'containers'],
    ['cni-podman1 bridge 10.89.0.1/24 veth1', 'containers', 'containers'],
    ['cni0 bridge 10.42.0.1/24 veth1 tap0', 'clients', 'possible pods'],
    ['jobs bridge 10.42.0.1/24 veth1', 'clients', 'possible pods'],
    ['lxcbr0 bridge 10.0.3.1/24 veth1', 'clients', 'clients'],
    ['incusbr0 bridge 10.0.3.1/24 veth1', 'clients', 'clients'],
    ['virbr0 bridge 192.168.122.1/24', 'clients', 'clients'],
    ['cali0123 veth', 'clients', 'containers'],
    ['lxc0123 netkit', 'clients', 'containers'],
    ['veth0123 veth 10.42.0.1/32', 'clients', 'containers'],
    ['pod7 veth', 'clients', 'possible pods'],
    ['antrea-gw0 openvswitch 10.42.0.1/24', 'clients', 'possible pods'],
    ['california wireguard', 'clients', 'clients'],
    ['office veth 10.8.0.1/24', 'clients', 'clients'],
  ])('%s: %s, and beside a kubelet %s', (link, alone, besideKubelet) => {
    expect([sendersOn(link), sendersOn(link, { hasKubelet: true })]).toEqual([alone, besideKubelet]);
  });

  test.each([
    ['jobs bridge 10.42.0.1/24 veth1', 'containers'],
    ['veth0123 veth 10.42.0.1/32', 'containers'],
    ['jobs bridge 10.42.0.1/24 veth1 tap0', 'clients'],
    ['jobs bridge 10.43.0.1/24 veth1', 'clients'],
    ['lxcbr0 bridge 10.42.0.1/24 veth1', 'clients'],
  ])("%s beside a CNI plugin's masquerade of 10.42.0.2: %s", (link, senders) => {
    expect(sendersOn(link, { nat: OF_CNI })).toBe(senders);
  });

  test('a host with the ingress filter admits pods, but not on an interface that may also lead to other machines', () => {
    const links = ['cali0123 veth', 'pod7 veth'];
    expect(links.map((link) => sendersOn(link, { hasKubelet: true }, WITH_INGRESS_FILTER))).toEqual([
      'containers',
      'clients',
    ]);
  });

  test("LXC's bridge is not taken for a pod of Cilium if it appears while no agent runs", () => {
    const { filter } = planGateway(hostWith({ hasKubelet: true }));
    expect(filter !== 'open' && filter && isMatchedBy(filter.cniLinks, 'lxcbr0')).toBe(false);
  });

  test('pods with usual interface names change no rule', () => {
    const links = [
      'cni0 bridge 10.42.0.1/24 veth1',
      ...Array.from({ length: 250 }, (_, at) => `cali${at} veth`),
    ];
    expect(planGateway(hostWith({ hasKubelet: true, links }))).toEqual(
      planGateway(hostWith({ hasKubelet: true })),
    );
  });
});
