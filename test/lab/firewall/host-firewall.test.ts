/** Our firewall on a real kernel without an engine: what passes, what is repaired, and what stays of others' rules. */
import { describe, expect, test } from 'vitest';
import type { FirewallConfig } from '../../../src/dataplane/firewall/rules/config.ts';
import type { Container, Host, L2, Lab } from '../../support/lab/lab.ts';
import {
  allRules,
  firewallOn,
  iptables,
  labConfig,
  MEMBERS,
  plainContainer,
  runTool,
  twoHosts,
  vxlanHeader,
} from '../../support/lab/lab-firewall.ts';
import { arrives, isBlocked, PORT, seenAs } from '../../support/lab/sockets.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const CONFIG_A = labConfig('10.5.1.0/24', MEMBERS);
const OTHER = labConfig('10.5.2.0/24', MEMBERS);
/** Host b knows the bridge of its containers. Host a does not, so its source check asks the routes. */
const CONFIG_B = { ...OTHER, families: OTHER.families.map((family) => ({ ...family, bridge: 'docker0' })) };

describe.each(['nft', 'legacy'] as const)(
  'two hosts that did not forward before, with iptables-%s',
  (variant) => {
    let a: Host;
    let b: Host;
    let externalHost: Host;
    let ca: Container;
    let cb: Container;
    useLab(async (lab) => {
      ({ a, b, externalHost } = await twoHosts(lab));
      [ca, cb] = await Promise.all([plainContainer(lab, a, 1), plainContainer(lab, b, 2)]);
      await apply();
    });

    async function apply(more: Partial<FirewallConfig> = {}): Promise<void> {
      await Promise.all([
        firewallOn(a, variant).firewall.apply({ ...CONFIG_A, ...more }),
        firewallOn(b, variant).firewall.apply({ ...CONFIG_B, ...more }),
      ]);
    }

    /** Adds rules of another program to a host, until the result is disposed. */
    async function addRules(host: Host, ...rules: readonly string[]): Promise<AsyncDisposable> {
      await iptables(host, variant, ...rules);
      const deletions = rules.map((rule) => rule.replace(/-[AI] /, '-D '));
      return { [Symbol.asyncDispose]: async () => void (await iptables(host, variant, ...deletions)) };
    }

    async function expectContainersTalk(): Promise<void> {
      expect([await seenAs(ca, cb.address), await seenAs(cb, ca.address)]).toEqual([ca.address, cb.address]);
    }

    async function expectAllRight(): Promise<void> {
      await expectContainersTalk();
      expect(await seenAs(a, cb.address)).toBe('10.5.1.0');
      expect(await seenAs(a, cb.address, PORT, a.address)).toBe(a.address);
      expect(await isBlocked(externalHost, cb.address)).toBe(true);
      expect(await iptables(b, variant, '-S FORWARD')).toBe(
        '-P FORWARD ACCEPT\n-A FORWARD -j DOCKER-USER\n-A FORWARD -j TSFLANNEL-ROUTING\n',
      );
    }

    test('containers reach each other with their own addresses, and external hosts are blocked', async () => {
      await expectAllRight();
      expect(await arrives({ from: externalHost, to: ca, destination: ca.address }, false)).toBe(false);
    });

    test('an external host cannot use a member as its router', async () => {
      await externalHost.configure([
        'route replace 10.5.2.0/24 via 10.99.1.11',
        'route add 203.0.113.1 via 10.99.1.11',
      ]);
      await a.ip('route add 203.0.113.1 via 10.99.1.12');
      await b.ip('address add 203.0.113.1/32 dev lo');
      expect(await isBlocked(externalHost, cb.address)).toBe(true);
      expect(await arrives({ from: externalHost, to: b, destination: '203.0.113.1' }, false)).toBe(false);
      await externalHost.ip('route replace 10.5.2.0/24 via 10.99.1.12');
    });

    test('the ingress filter still applies when another rule accepts everything', async () => {
      await using _ = await addRules(b, '-I FORWARD -j ACCEPT');
      expect(await isBlocked(externalHost, cb.address)).toBe(true);
      await expectContainersTalk();
    });

    test('a port that is published with DNAT is open to everybody, with the source address kept', async () => {
      await using _ = await addRules(
        b,
        `-t nat -A PREROUTING -d ${b.address} -p tcp --dport 80 -j DNAT --to-destination ${cb.address}:${PORT}`,
        `-A FORWARD -d ${cb.address} -j ACCEPT`,
        `-A FORWARD -s ${cb.address} -j ACCEPT`,
      );
      expect(await seenAs(externalHost, b.address, 80)).toBe(externalHost.address);
      expect(await isBlocked(externalHost, cb.address)).toBe(true);
    });

    test("a foreign masquerade rule, added before or after tsflannel's, does not affect container traffic", async () => {
      await using _a = await addRules(a, '-t nat -I POSTROUTING -j MASQUERADE');
      await using _b = await addRules(b, '-t nat -I POSTROUTING -j MASQUERADE');
      await expectContainersTalk();
      await apply({ ipMasq: true });
      await expectContainersTalk();
      await apply();
    });

    test("only members reach the VXLAN port with the cluster's VNI, and other VNIs are not filtered", async () => {
      const passes = (from: Host, vni: number, isExpected: boolean): Promise<boolean> =>
        arrives({ from, to: b, destination: b.address, port: 8472, payload: vxlanHeader(vni) }, isExpected);
      expect([await passes(externalHost, 1, false), await passes(externalHost, 2, true)]).toEqual([
        false,
        true,
      ]);
      expect([await passes(a, 1, true), await passes(a, 2, true)]).toEqual([true, true]);
    });

    test("with --ip-masq, outbound traffic has the host's address, and traffic to containers keeps its own", async () => {
      expect(await seenAs(ca, externalHost.address)).toBe(ca.address);
      await apply({ ipMasq: true });
      expect(await seenAs(ca, externalHost.address)).toBe(a.address);
      expect(await seenAs(ca, cb.address)).toBe(ca.address);
      expect(await seenAs(a, cb.address, PORT, a.address)).toBe('10.5.1.0');
      await apply();
      expect(await seenAs(ca, externalHost.address)).toBe(ca.address);
    });

    test.each([
      ['iptables -F', () => iptables(b, variant, '-F')],
      ['nft flush ruleset', () => runTool(b, 'nft flush ruleset')],
      ['nft delete table', () => runTool(b, 'nft delete table ip tsflannel')],
      ['a deleted rule', () => iptables(b, variant, '-D TSFLANNEL-FORWARD 1')],
      [
        'a jump that was moved behind foreign rules',
        () => iptables(b, variant, '-I DOCKER-USER 1 -s 10.5.0.0/16 -j DROP'),
      ],
      ['a deleted routing filter', () => iptables(b, variant, '-D FORWARD -j TSFLANNEL-ROUTING')],
      ['forwarding was turned off', () => b.sysctl('net.ipv4.ip_forward', 0)],
    ])('the firewall is repaired after %s', async (_, damage) => {
      await damage();
      expect(await firewallOn(b, variant).firewall.apply(CONFIG_B)).toBe('updated');
      await expectAllRight();
    });

    test('reconciling an unchanged host writes nothing', async () => {
      const { firewall, commands } = firewallOn(a, variant);
      expect(await firewall.apply(CONFIG_A)).toBe('unchanged');
      expect(commands).toEqual([
        ...['ip', 'ip6', 'bridge'].map(
          (family) => `nft --stateless list table ${family} tsflannel-restricted`,
        ),
        ...['ip', 'arp', 'bridge'].map((family) => `nft --stateless list table ${family} tsflannel-networks`),
        'nft --terse list ruleset arp; list table ip docker-bridges',
        'iptables-save',
        'iptables-legacy-save',
        ...['iptables-legacy-save', 'iptables-nft-save', 'nft --terse list ruleset'],
        'nft --stateless list table ip tsflannel',
        'nft --stateless list table ip tsflannel-routing',
        'nft --stateless list table ip tsflannel-relay',
        'nft --stateless list table ip tsflannel-traffic',
      ]);
    });
  },
);

describe.each(['nft', 'legacy'] as const)('foreign firewall rules, with iptables-%s', (variant) => {
  let lab: Lab;
  let l2: L2;
  let hosts = 0;
  useLab(async (made) => {
    lab = made;
    l2 = await lab.l2('x');
  });

  const rulesOf = (host: Host): Promise<string> =>
    allRules(host, 'iptables-nft-save', 'iptables-legacy-save');

  /** A host with rules of another program everywhere that we put ours. */
  async function busyHost(lines: readonly string[] = []): Promise<Host> {
    const host = await lab.host(`h${hosts++}`, { l2, address: '10.99.1.11/24' });
    const rules = [
      '-A INPUT -p udp --dport 8472 -j ACCEPT',
      '-A FORWARD -s 192.0.2.0/24 -j DROP',
      '-N TSFLANNEL-OTHER',
      '-A TSFLANNEL-OTHER -j RETURN',
      ...lines,
      '-t nat -A POSTROUTING -s 192.0.2.0/24 -j MASQUERADE',
      '-t mangle -A PREROUTING -j MARK --set-mark 7',
    ];
    await iptables(host, variant, ...rules);
    const nft = `table inet tsflannel { chain forward { type filter hook forward priority 0; counter accept; }; }
      table ip tsflannel-2 { set members { type ipv4_addr; elements = { 192.0.2.1 } ; } ; }`;
    await runTool(host, 'nft -f -', nft);
    return host;
  }

  async function expectUntouched(host: Host, more: Partial<FirewallConfig> = {}): Promise<void> {
    const before = await rulesOf(host);
    await firewallOn(host, variant).firewall.apply({ ...CONFIG_A, ...more });
    const during = (await rulesOf(host)).split('\n');
    for (const line of before.split('\n')) expect(during).toContain(line);
    await firewallOn(host, variant).firewall.remove();
    expect(await rulesOf(host)).toBe(before);
  }

  test("of a kubelet choose the variant for the agent's chains, although its default is iptables-nft", async () => {
    const host = await busyHost(['-N KUBE-KUBELET-CANARY']);
    const before = await rulesOf(host);
    await firewallOn(host, 'nft').firewall.apply(CONFIG_A);
    expect(await iptables(host, variant, '-S')).toContain('-j TSFLANNEL-FORWARD');
    await firewallOn(host, 'nft').firewall.remove();
    expect(await rulesOf(host)).toBe(before);
  });

  test('are unchanged after setup and teardown, and forwarding is off again', async () => {
    const host = await busyHost();
    await expectUntouched(host);
    expect(await host.sysctl('net.ipv4.ip_forward')).toBe('0');
    await expectUntouched(host, {
      ipMasq: true,
      families: CONFIG_A.families.map((family) => ({ ...family, tunnel: null })),
    });
    await expectUntouched(host, { forwardRules: false });
  });

  test('are kept when the user has their own DOCKER-USER chain', async () => {
    const host = await busyHost(['-N DOCKER-USER', '-A DOCKER-USER -s 203.0.113.0/24 -j DROP']);
    await host.sysctl('net.ipv4.ip_forward', 1);
    await expectUntouched(host);
    expect(await host.sysctl('net.ipv4.ip_forward')).toBe('1');
  });

  test("are kept when the user's chain is empty and unused", async () => {
    await expectUntouched(await busyHost(['-N DOCKER-USER']));
  });

  test('are kept after a flush and a repair', async () => {
    const host = await busyHost();
    const { firewall } = firewallOn(host, variant);
    const before = await rulesOf(host);
    await firewall.apply(CONFIG_A);
    await iptables(host, variant, '-F TSFLANNEL-FORWARD', '-F DOCKER-USER');
    await firewall.apply(CONFIG_A);
    await firewall.remove();
    expect(await rulesOf(host)).toBe(before);
  });
});
