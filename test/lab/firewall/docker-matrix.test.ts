/**
 * Imitations of every Docker that a host may run, with both variants of iptables and in both orders of start: what has to
 * pass, and what must not. docs/reference/distributions.md has the result for users.
 */
import { describe, expect, test } from 'vitest';
import type { FirewallConfig, FirewallEngine } from '../../../src/dataplane/firewall/rules/config.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import type { Mac } from '../../../src/lib/net/mac.ts';
import { FORWARDING } from '../../../src/linux/proc/sysctl.ts';
import {
  type Bridge,
  DOCKER_RULES,
  type NftablesOptions,
  resetHost,
  startDocker,
  startNftablesDocker,
} from '../../support/lab/docker-rules.ts';
import type { Container, Host } from '../../support/lab/lab.ts';
import {
  allowing,
  firewallOn,
  labConfig,
  MEMBERS,
  macOf,
  plainContainer,
  sysctlsOf,
  twoHosts,
  vxlanHeader,
} from '../../support/lab/lab-firewall.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { arrives, isBlocked, PORT, seenAs } from '../../support/lab/sockets.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
/** An address of the external host that stands for the internet. */
const INTERNET = '203.0.113.9';
/** A forged source address: in the subnet of host a, but no container has it. */
const SPOOFED = '10.5.1.99';
const BRIDGES = {
  a: { subnet: '10.5.1.0/24', container: '10.5.1.2' },
  b: { subnet: '10.5.2.0/24', container: '10.5.2.2' },
};
const FIRSTS = ['Docker', 'tsflannel'] as const;

let a: Host;
let b: Host;
let externalHost: Host;
/** A neighbour of host b on a second interface. */
let spoofer: Namespace;
let ca: Container;
let cb: Container;
let macs: Readonly<Record<'a' | 'b', Mac>>;

useLab(async (lab) => {
  ({ a, b, externalHost } = await twoHosts(lab));
  [ca, cb, spoofer] = await Promise.all([
    plainContainer(lab, a, 1),
    plainContainer(lab, b, 2),
    lab.namespace('s'),
  ]);
  macs = { a: await macOf(a), b: await macOf(b) };
  for (const host of [a, b]) await host.ip(`route add default via ${externalHost.address}`);
  await externalHost.configure([INTERNET, SPOOFED].map((address) => `address add ${address}/32 dev lo`));
  await b.configure([
    `link add eth1 up type veth peer name eth0 netns ${spoofer.netns}`,
    'address add 10.99.2.12/24 dev eth1',
  ]);
  await spoofer.configure([
    'link set eth0 up',
    'address add 10.99.2.99/24 dev eth0',
    `address add ${SPOOFED}/32 dev lo`,
    'route add 10.5.2.0/24 via 10.99.2.12',
  ]);
});

describe.each(DOCKER_RULES)('Docker $name with iptables', (rules) => {
  describe.each(['legacy', 'nft'] as const)('-%s', (variant) => {
    // The everyday run has one order for each variant, and swaps them from one Docker to the next.
    const turn = (DOCKER_RULES.indexOf(rules) + Number(variant === 'nft')) % FIRSTS.length;
    const firsts = FIRSTS.filter((_, index) => LONG || index === turn);
    test.each(firsts)('container traffic is filtered correctly when %s starts first', async (first) => {
      const engine = engineOf(rules.version, 'iptables', {});
      await start(first, engine, (host, bridge) => startDocker(host, variant, rules, bridge));
      await expectRight(engine);
    });
  });
});

describe.each([
  { needs: 'its two options', options: { hasOptions: true, isUnprotected: false } },
  { needs: 'nothing with the network tsflannel', options: { hasOptions: false, isUnprotected: true } },
])('Docker 29 with the nftables backend needs $needs', ({ options }) => {
  test.each(FIRSTS)('container traffic is filtered correctly when %s starts first', async (first) => {
    const { engine, problems } = await startNftables(first, options);
    await expectRight(engine);
    expect(problems).toEqual([[], []]);
    await firewallOn(b).firewall.apply(allowing(configOf('b', engine), externalHost.address));
    expect(await seenAs(externalHost, cb.address)).toBe(externalHost.address);
  });
});

test('unconfigured Docker 29 with the nftables backend blocks containers, and the cause is reported', async () => {
  const { problems } = await startNftables('tsflannel', { hasOptions: false, isUnprotected: false });
  expect(await isBlocked(ca, cb.address)).toBe(true);
  expect(problems[1]).toEqual([
    {
      code: 'docker-nftables-drops',
      severity: 'error',
      text: "Docker's nftables backend drops traffic from other hosts to the containers in 10.5.2.0/24, and rules in other tables cannot override that.",
      fix: expect.stringContaining(
        'Set "bridge-accept-fwmark": "0x40000000/0x40000000" and "allow-direct-routing": true in /etc/docker/daemon.json and restart Docker, or move the containers to the network that "tsflannel docker-opts --apply" creates. Whenever',
      ),
    },
  ]);
});

/**
 * Resets both hosts, starts Docker and our firewall on each, and resolves with each firewall's problems. Our firewall
 * always starts with iptables-nft, as it does in the container image, even where Docker uses iptables-legacy.
 */
function start(
  first: (typeof FIRSTS)[number],
  engine: FirewallEngine,
  startEngine: (host: Host, bridge: Bridge) => Promise<void>,
) {
  return Promise.all(
    (['a', 'b'] as const).map(async (side) => {
      const host = { a, b }[side];
      await resetHost(host);
      const { firewall } = firewallOn(host);
      if (first === 'tsflannel') await firewall.apply(configOf(side, null));
      await startEngine(host, BRIDGES[side]);
      await firewall.apply(configOf(side, engine));
      return firewall.problems;
    }),
  );
}

async function startNftables(first: (typeof FIRSTS)[number], options: NftablesOptions) {
  const mode = options.isUnprotected
    ? { 'com.docker.network.bridge.gateway_mode_ipv4': 'nat-unprotected' }
    : {};
  const engine = engineOf('29.7.2', 'nftables', mode);
  const problems = await start(first, engine, async (host, bridge) => {
    await sysctlsOf(host).write(FORWARDING[4], '1');
    await startNftablesDocker(host, bridge, options);
  });
  return { engine, problems };
}

async function expectRight(engine: FirewallEngine): Promise<void> {
  expect(await seenAs(ca, cb.address)).toBe(ca.address);
  expect(await seenAs(cb, ca.address)).toBe(cb.address);
  expect(await seenAs(a, cb.address, PORT, a.address)).toBe(a.address);
  expect(await seenAs(ca, INTERNET)).toBe(a.address);
  const toContainer = { to: cb, destination: cb.address };
  const toVxlan = { to: b, destination: b.address, port: 8472, payload: vxlanHeader(1) };
  expect(await arrives({ from: ca, ...toContainer }, true)).toBe(true);
  expect(await arrives({ from: a, ...toVxlan }, true)).toBe(true);
  const [isExternalHostBlocked, otherMac, otherInterface, externalVxlan, outcome] = await Promise.all([
    isBlocked(externalHost, cb.address),
    arrives({ from: externalHost, source: SPOOFED, ...toContainer }, false),
    arrives({ from: spoofer, source: SPOOFED, ...toContainer }, false),
    arrives({ from: externalHost, ...toVxlan }, false),
    // A newly started agent finds nothing to do.
    firewallOn(b).firewall.apply(configOf('b', engine)),
  ]);
  expect({ isExternalHostBlocked, otherMac, otherInterface, externalVxlan, outcome }).toEqual({
    isExternalHostBlocked: true,
    otherMac: false,
    otherInterface: false,
    externalVxlan: false,
    outcome: 'unchanged',
  });
}

function engineOf(
  version: string,
  firewallBackend: 'iptables' | 'nftables',
  options: Readonly<Record<string, string>>,
): FirewallEngine {
  const networks = Object.values(BRIDGES).map(({ subnet }) => ({ subnets: [toCidr(subnet)], options }));
  return { version, firewallBackend, networks };
}

function configOf(side: 'a' | 'b', engine: FirewallEngine | null): FirewallConfig {
  const peer = side === 'a' ? 'b' : 'a';
  const peers = [{ subnet: toCidr(BRIDGES[peer].subnet), iface: 'eth0', mac: macs[peer] }];
  return labConfig(BRIDGES[side].subnet, MEMBERS, { engine, peers });
}
