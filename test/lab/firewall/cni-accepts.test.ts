/**
 * Pods on a CNI bridge of a host with a strict firewall, in both address families. The real plugins create them from
 * the configuration of `docker-opts --format cni`, with a bridge name that no rule knows.
 *
 *     external host ── eth0 ─ host ─┬─ pods0 ── web (with a hostPort), db
 *                                   └─ Docker's bridges, and one of virtual machines
 */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import type { Problem } from '../../../src/api/status.ts';
import { ForeignCheck } from '../../../src/dataplane/firewall/drivers/foreign-check.ts';
import type { HostFirewall } from '../../../src/dataplane/firewall/host-firewall.ts';
import { FAMILIES } from '../../../src/lib/net/ip.ts';
import { RulesReader } from '../../../src/linux/firewall/read/rules-reader.ts';
import { FORWARDING } from '../../../src/linux/proc/sysctl.ts';
import { cniConfig } from '../../../src/runtime/cni/config.ts';
import { becomes } from '../../support/eventually.ts';
import { addPod, type PortMapping } from '../../support/lab/cni.ts';
import type { Host, Lab } from '../../support/lab/lab.ts';
import {
  allowing,
  firewallOn,
  labConfig,
  MEMBERS,
  runTool,
  sysctlsOf,
  toolsOf,
  withIpv6,
} from '../../support/lab/lab-firewall.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { arrives, isBlocked, listen, PORT, seenAs } from '../../support/lab/sockets.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { codeBlock } from '../../support/manual/manual.ts';

const CONFIG = { ...withIpv6(labConfig('10.5.1.0/24', MEMBERS), 1), ipMasq: false };
const OPTIONS = { subnets: CONFIG.families.map(({ subnet }) => subnet), mtu: 1450, ipMasq: true };
const CNI_CONFIG = JSON.stringify(cniConfig(OPTIONS)).replace('"cni0"', '"pods0"');
const HOST_ADDRESSES = ['10.99.1.11', 'fd00:99:1::11'];
const HOST_PORT = 81;
const GENERAL_DROP = '! -i eth7 -p tcp -j DROP';
const POD_DROP = '-o pods0 -p udp -j DROP';
const HOST_PAGE = '../reference/host.md';

/** A namespace that listens, with its IPv4 and its IPv6 address. */
interface Endpoint {
  readonly namespace: Namespace;
  readonly addresses: readonly string[];
}

/** The source addresses with which connections arrive. Rejects if one fails. */
function sources(from: Endpoint, to: readonly string[], port = PORT): Promise<readonly string[]> {
  return Promise.all(to.map((address) => seenAs(from.namespace, address, port)));
}

/** The addresses of `to` at which a packet arrives although none should. */
async function leaks(from: Endpoint, to: Endpoint): Promise<readonly string[]> {
  const found = to.addresses.map(async (destination) =>
    (await arrives({ from: from.namespace, to: to.namespace, destination }, false)) ? [destination] : [],
  );
  return (await Promise.all(found)).flat();
}

function commandsOf({ fix }: Problem): readonly string[] {
  return [...fix.matchAll(/"([^"]+)"/g)].map(([, command = '']) => command);
}

describe('a CNI bridge behind a firewall, at first with the FORWARD policy DROP', () => {
  let lab: Lab;
  let host: Host;
  let firewall: HostFirewall;
  let external: Endpoint;
  let web: Endpoint;
  let db: Endpoint;

  async function bothTools(rule: string): Promise<string> {
    const printed = ['iptables', 'ip6tables'].map((tool) => runTool(host, `${tool}-nft --wait ${rule}`));
    return (await Promise.all(printed)).join('');
  }

  async function pod(name: string, ports: readonly PortMapping[] = []): Promise<Endpoint> {
    const namespace = await lab.namespace(name);
    await namespace.sysctl('net.ipv6.conf.default.accept_dad', 0);
    await listen(namespace);
    return { namespace, addresses: await addPod(host, namespace, CNI_CONFIG, ports) };
  }

  async function guest(bridge: string, n: number): Promise<Endpoint> {
    const namespace = await lab.container(`g${n}`, host, {
      bridge,
      address: `172.20.${n}.2/24`,
      gateway: `172.20.${n}.1/24`,
      second: { address: `fd20:${n}::2/64`, gateway: `fd20:${n}::1/64` },
    });
    return { namespace, addresses: namespace.addresses };
  }

  /** What `status` reports about foreign rules, without its wait for the rules to settle. */
  async function problems(): Promise<readonly Problem[]> {
    const check = new ForeignCheck(
      new RulesReader(toolsOf(host, 'nft'), null),
      sysctlsOf(host),
      async () => ({ iface: 'eth0' }),
    );
    await check.checkRules(
      CONFIG,
      CONFIG.families.map(({ subnet }) => ({ bridge: 'pods0', range: subnet })),
    );
    await check.checkSettings();
    return check.problems;
  }

  /** Expects the pods to be cut off in both address families until the reported commands have run. */
  async function followOutboundAdvice(): Promise<void> {
    expect(await leaks(web, external)).toEqual([]);
    const found = await problems();
    expect(found).toMatchObject(FAMILIES.map(() => ({ code: 'pod-outbound-blocked', severity: 'error' })));
    for (const command of found.flatMap(commandsOf)) await runTool(host, command);
    await firewall.apply(CONFIG);
    expect(await sources(web, external.addresses)).toEqual(HOST_ADDRESSES);
    expect(await problems()).toEqual([]);
  }

  useLab(async (made) => {
    lab = made;
    const l2 = await lab.l2('x');
    host = await lab.host('a', { l2, address: '10.99.1.11/24' });
    const other = await lab.host('o', { l2, address: '10.99.1.99/24' });
    await host.configure(['address add fd00:99:1::11/64 dev eth0 nodad']);
    await other.configure([
      'address add fd00:99:1::99/64 dev eth0 nodad',
      'route add 10.5.1.0/24 via 10.99.1.11',
      'route add fd00:5:0:1::/64 via fd00:99:1::11',
    ]);
    await listen(other);
    external = { namespace: other, addresses: ['10.99.1.99', 'fd00:99:1::99'] };
    // Another program has turned forwarding on, so only the policy protects this host.
    for (const family of FAMILIES) await sysctlsOf(host).write(FORWARDING[family], '1');
    await host.sysctl('net.ipv6.conf.default.accept_dad', 0);
    await host.sysctl('net.bridge.bridge-nf-call-iptables', 1);
    await host.sysctl('net.bridge.bridge-nf-call-ip6tables', 1);
    await bothTools('-P FORWARD DROP');
    ({ firewall } = firewallOn(host));
    await firewall.apply(CONFIG);
    web = await pod('web', [{ hostPort: HOST_PORT, containerPort: PORT, protocol: 'tcp' }]);
    db = await pod('db');
  });

  test('stays closed with --iptables-forward-rules=false', async () => {
    await firewall.apply({ ...CONFIG, forwardRules: false });
    expect(await bothTools('-S')).not.toContain('pods0');
    expect(await leaks(web, external)).toEqual([]);
  });

  test('passes outbound connections, host ports, and traffic between pods', async () => {
    await firewall.apply(CONFIG);
    expect(await sources(db, external.addresses)).toEqual(HOST_ADDRESSES);
    expect(await sources(external, HOST_ADDRESSES, HOST_PORT)).toEqual(external.addresses);
    expect(await sources(web, db.addresses)).toEqual(web.addresses);
  });

  test('passes a node port whose pod is on another node, but no other destination NAT', async () => {
    const { namespace: client } = await guest('clients', 9);
    await external.namespace.configure([
      'address add 10.5.2.2/32 dev lo',
      'route add 172.20.9.0/24 via 10.99.1.11',
    ]);
    await host.ip('route add 10.5.2.0/24 via 10.99.1.99');
    await runTool(host, `iptables -t nat -A PREROUTING -p tcp --dport 30001 -j DNAT --to 10.5.2.2:${PORT}`);
    await runTool(host, `iptables -t nat -A PREROUTING -p tcp --dport 30002 -j DNAT --to 10.99.1.99:${PORT}`);
    await firewall.apply(CONFIG);
    expect(await seenAs(client, host.address, 30001)).toBe('172.20.9.2');
    expect(await isBlocked(client, host.address, 30002)).toBe(true);
  });

  test('passes the neighbour probes that a pod sends from its link-local address', async () => {
    const neighbour = `${db.addresses[1]} dev eth0`;
    await web.namespace.ip(`neighbour change ${neighbour} nud probe`);
    await becomes(
      'the neighbour',
      () => web.namespace.ip(`neighbour show ${neighbour}`),
      /REACHABLE/,
      10_000,
    );
  });

  test('a new agent finds the rules intact', async () => {
    expect(await firewallOn(host).firewall.apply(CONFIG)).toBe('unchanged');
  });

  test('keeps unpublished ports and other bridges closed, also a Docker network that the agent has not seen', async () => {
    const guests = [await guest('backend', 1), await guest('virbr0', 2)];
    await firewall.apply(CONFIG);
    guests.push(await guest('br-0123456789ab', 3), await guest('docker0', 4));
    const pairs = [
      leaks(external, web),
      ...guests.flatMap((other) => [leaks(web, other), leaks(other, web), leaks(other, external)]),
    ];
    expect((await Promise.all(pairs)).flat()).toEqual([]);
    for (const other of guests)
      expect(await sources(other, HOST_ADDRESSES, HOST_PORT)).toEqual(other.addresses);
  });

  test('yields to a drop that is appended later, also in a chain as ufw has them', async () => {
    await bothTools('-N ufw-user-forward');
    await bothTools('-A ufw-user-forward -p udp -j DROP');
    await bothTools('-A FORWARD -j ufw-user-forward');
    await firewall.apply(CONFIG);
    expect(await leaks(web, external)).toEqual([]);
    expect(await sources(web, external.addresses)).toEqual(HOST_ADDRESSES);
    await bothTools('-D FORWARD -j ufw-user-forward');
  });

  test('has no outbound accepts under the policy ACCEPT', async () => {
    await bothTools('-P FORWARD ACCEPT');
    await firewall.apply(CONFIG);
    expect(await bothTools('-S')).not.toContain('TSFLANNEL-ROUTING');
  });

  test.each(['FORWARD', 'DOCKER-USER'])(
    'a drop that is appended to %s holds against pods and allowed sources',
    async (chain) => {
      await bothTools(`-A ${chain} -o pods0 -p udp -j DROP`);
      await firewall.apply(allowing(CONFIG, ...external.addresses));
      expect(await Promise.all([leaks(web, db), leaks(external, db)])).toEqual([[], []]);
      await bothTools(`-D ${chain} -o pods0 -p udp -j DROP`);
    },
  );

  test.each([
    ['in FORWARD', [`DOCKER-USER ${GENERAL_DROP}`, `FORWARD ${POD_DROP}`]],
    [
      'in the same chain below DOCKER-USER',
      ['DOCKER-USER -j mine', `mine ${GENERAL_DROP}`, `mine ${POD_DROP}`],
    ],
    [
      'in FORWARD, behind a final drop',
      [`DOCKER-USER ${GENERAL_DROP}`, 'DOCKER-USER -j DROP', `FORWARD ${POD_DROP}`],
    ],
    [
      'in FORWARD, behind a rejecting chain that INPUT shares',
      [
        'INPUT -i eth7 -j mine',
        'DOCKER-USER -m mark --mark 1 -j ACCEPT',
        'DOCKER-USER -j mine',
        'mine -p tcp -j REJECT --reject-with tcp-reset',
        'mine -j REJECT',
        `FORWARD ${POD_DROP}`,
      ],
    ],
    ['in DOCKER-USER', [`DOCKER-USER ${GENERAL_DROP}`, `DOCKER-USER ${POD_DROP}`]],
  ])(
    'pods pass a drop of DOCKER-USER that names no pod, but not a later one for pods %s',
    async (_, rules) => {
      await bothTools('-N mine');
      for (const rule of rules) await bothTools(`-A ${rule}`);
      await firewall.apply(CONFIG);
      expect(await sources(web, db.addresses)).toEqual(web.addresses);
      expect(await leaks(web, db)).toEqual([]);
      expect(await firewall.apply(CONFIG)).toBe('unchanged');
      for (const rule of rules) await bothTools(`-D ${rule}`);
      await bothTools('-X mine');
    },
  );

  test('with a set under a final drop, a drop in FORWARD holds, and both a repair and the removal release the set', async () => {
    const ban = 'mine -m set --match-set banned src -j DROP';
    const rules = ['DOCKER-USER -j mine', 'mine -j DROP', `FORWARD ${POD_DROP}`];
    const destroySet = () => host.run(['ipset', 'destroy', 'banned']);
    await bothTools('-N mine');
    for (const rule of rules) await bothTools(`-A ${rule}`);
    // The removal is that of `down`, whose process has not written the rules.
    for (const release of [() => firewall.apply(CONFIG), () => firewallOn(host).firewall.remove()]) {
      await host.run(['ipset', 'create', 'banned', 'list:set']);
      await bothTools(`-I ${ban}`);
      await firewall.apply(CONFIG);
      expect(await sources(web, db.addresses)).toEqual(web.addresses);
      expect(await leaks(web, db)).toEqual([]);
      await bothTools(`-D ${ban}`);
      await expect(destroySet()).rejects.toThrow('in use');
      await release();
      await destroySet();
    }
    for (const rule of rules) await bothTools(`-D ${rule}`);
    await bothTools('-X mine');
  });

  test('under a final REJECT, pods and allowed sources still reach pods', async () => {
    await bothTools('-A FORWARD -j ufw-user-forward');
    await bothTools('-A FORWARD -j REJECT');
    await firewall.apply(allowing(CONFIG, ...external.addresses));
    await web.namespace.ip('neighbour flush dev eth0');
    expect(await sources(web, db.addresses)).toEqual(web.addresses);
    expect(await sources(external, db.addresses)).toEqual(external.addresses);
    await firewall.apply(CONFIG);
  });

  test('the advice for a final REJECT lets pods out, but not past an earlier drop or into another bridge', async () => {
    const machine = await guest('virbr1', 5);
    await listen(machine.namespace);
    await followOutboundAdvice();
    expect(await leaks(web, external)).toEqual([]);
    expect(await isBlocked(web.namespace, '172.20.5.2')).toBe(true);
    expect(await isBlocked(external.namespace, '10.5.1.2')).toBe(true);
    await bothTools('-F FORWARD');
  });

  test.each([
    ['policy', 'policy drop; ct state invalid drop'],
    ['final reject', 'ct state invalid drop; reject'],
    ['chain that several rules use to drop', 'tcp dport 25 jump deny; jump deny'],
  ])('the advice for an nftables %s lets pods out', async (_, rules) => {
    const chains = `chain deny { counter; drop; }; chain forward { type filter hook forward priority 0; ${rules}; }`;
    await runTool(host, 'nft -f -', `table inet mine { ${chains}; }`);
    await followOutboundAdvice();
    expect(await runTool(host, 'nft list chain inet mine deny')).not.toContain('accept');
    await runTool(host, 'nft delete table inet mine');
  });

  test('the advice for a drop in the other variant of iptables lets pods out', async () => {
    for (const tool of ['iptables', 'ip6tables'])
      await runTool(host, `${tool}-legacy --wait -P FORWARD DROP`);
    await followOutboundAdvice();
    for (const tool of ['iptables', 'ip6tables'])
      await runTool(host, `${tool}-legacy --wait -P FORWARD ACCEPT`);
  });

  test("the manual's nftables rules let pods out", async () => {
    const rules = codeBlock(HOST_PAGE, 'ct status dnat').replaceAll('cni0', 'pods0');
    await runTool(
      host,
      'nft -f -',
      `table ip mine { chain forward { type filter hook forward priority 0; policy drop\n${rules} }; }`,
    );
    expect(await sources(web, external.addresses)).toEqual(HOST_ADDRESSES);
    expect(await problems()).toEqual([]);
    await runTool(host, 'nft delete table ip mine');
  });

  test("under INPUT DROP, the manual's rule lets pods reach the API server on their node", async () => {
    await listen(host, [6443]);
    await runTool(host, 'iptables -P INPUT DROP');
    expect(await isBlocked(web.namespace, host.address, 6443)).toBe(true);
    const [rule = ''] = codeBlock(HOST_PAGE, '-I INPUT').split('\n');
    await runTool(host, rule.replace('cni0', 'pods0'));
    expect(await seenAs(web.namespace, host.address, 6443)).toBe(web.addresses[0]);
    await runTool(host, 'iptables -P INPUT ACCEPT');
  });

  test("the advice for br_netfilter makes a Service on the pod's own node reply", async () => {
    const services = ['10.96.0.10', 'fd96::10'];
    await bothTools('-t nat -N KUBE-SERVICES');
    for (const [index, tool] of ['iptables', 'ip6tables'].entries()) {
      await runTool(
        host,
        `${tool} -t nat -A PREROUTING -d ${services[index]} -j DNAT --to ${db.addresses[index]}`,
      );
      await host.sysctl(`net.bridge.bridge-nf-call-${tool}`, 0);
    }
    expect(await isBlocked(web.namespace, '10.96.0.10')).toBe(true);
    // The module and /etc belong to the whole machine, so the lab loads nothing and keeps the files in its own folder.
    const [modprobe, ...commands] = (await problems()).flatMap(commandsOf);
    expect(modprobe).toBe('modprobe br_netfilter');
    await host.run(['sh', '-ec', commands.join('\n').replaceAll(/\/etc\/[\w-]+\.d/g, host.directory)]);
    expect(await sources(web, services)).toEqual(web.addresses);
    expect(await problems()).toEqual([]);
  });

  test('the plugins start no pod until the file that the configuration requires exists', async () => {
    const requiredFile = join(host.directory, 'network-ready');
    const config = JSON.stringify(cniConfig({ ...OPTIONS, requiredFile })).replace('"cni0"', '"pods0"');
    const early = await lab.namespace('early');
    await expect(addPod(host, early, config)).rejects.toThrow('network-ready: no such file');
    expect(await early.ip('route show')).toBe('');
    writeFileSync(requiredFile, '');
    const late = await lab.namespace('late');
    await late.sysctl('net.ipv6.conf.default.accept_dad', 0);
    expect(await addPod(host, late, config)).toHaveLength(FAMILIES.length);
  });

  test('is closed again after removal', async () => {
    await bothTools('-P FORWARD DROP');
    await firewall.apply(CONFIG);
    expect(await sources(web, external.addresses)).toEqual(HOST_ADDRESSES);
    await firewall.remove();
    expect(await bothTools('-S')).not.toContain('TSFLANNEL');
    expect(await leaks(web, external)).toEqual([]);
  });
});
