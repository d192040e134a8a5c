import { describe, expect, test } from 'vitest';
import { findSourceNat } from '../../../../../../src/dataplane/firewall/inspection/find-source-nat.ts';
import type {
  FirewallEngine,
  FirewallFamily,
} from '../../../../../../src/dataplane/firewall/rules/config.ts';
import {
  bridgesLeftOpen,
  type DockerNeeds,
  dockerNeeds,
} from '../../../../../../src/dataplane/firewall/rules/foreign/docker-needs.ts';
import {
  type DockerBridges,
  type KernelRules,
  NO_RULES,
} from '../../../../../../src/dataplane/firewall/rules/foreign/kernel-rules.ts';
import { toCidr } from '../../../../../../src/lib/net/cidr.ts';
import { NO_CHAINS, parseTables } from '../../../../../../src/linux/firewall/iptables/iptables-text.ts';
import { firewallConfig, firewallFamily } from '../../../../../support/samples/firewall-config.ts';

const UNPROTECTED = { 'com.docker.network.bridge.gateway_mode_ipv4': 'nat-unprotected' };
const BRIDGES: DockerBridges = {
  bridges: ['docker0'],
  acceptMark: null,
  dropsUnpublished: true,
  unprotected: [],
  directDrops: [],
};

function engine(more: Partial<FirewallEngine> = {}): FirewallEngine {
  return { version: '28.2.2', firewallBackend: 'iptables', networks: [], ...more };
}
const nftables = (options: Readonly<Record<string, string>> = {}): FirewallEngine =>
  engine({
    version: '29.7.2',
    firewallBackend: 'nftables',
    networks: [{ subnets: [toCidr('10.5.1.0/24')], options }],
  });

interface Case {
  readonly engine: FirewallEngine | null;
  readonly family?: Partial<FirewallFamily>;
  readonly raw?: string;
  readonly nat?: string;
  readonly filter?: string;
  readonly docker?: DockerBridges;
  readonly turnedOn?: boolean;
  readonly forwardRules?: boolean;
  readonly ipMasq?: boolean;
}

/** The kernel's rules. Each table of iptables is given by its lines, and has PREROUTING and POSTROUTING. */
function kernelRules({ raw = '', nat = '', filter = '', docker }: Omit<Case, 'engine'>): KernelRules {
  const table = (lines: string) =>
    parseTables(`*x\n:PREROUTING ACCEPT\n:POSTROUTING ACCEPT\n${lines}\n`).get('x') ?? NO_CHAINS;
  const tables = { tool: 'iptables', raw: table(raw), nat: table(nat), filter: table(filter), stale: null };
  const sourceNat = findSourceNat({ iptables: [new Map([['nat', tables.nat]])], nftables: [] }, 4);
  return { tables, docker: docker ?? null, opened: [], sourceNat };
}

function needs(given: Case): DockerNeeds {
  const { engine, family, turnedOn = false, forwardRules = true, ipMasq = false } = given;
  const config = firewallConfig({ engine, forwardRules, ipMasq });
  return dockerNeeds(config, firewallFamily(family), kernelRules(given), turnedOn);
}

describe('the raw table rules for Docker', () => {
  const drop = (dst: string): string => `-A PREROUTING -d ${dst} ! -i docker0 -j DROP`;
  const masquerade = '-A POSTROUTING -s 10.5.1.0/24 ! -o docker0 -j MASQUERADE';
  test.each([
    ['no Docker and no rules', { engine: null }, null],
    ['20.10', { engine: engine({ version: '20.10.24+dfsg1' }) }, null],
    ['27', { engine: engine({ version: '27.5.1' }) }, null],
    ['28.0', { engine: engine({ version: '28.0.0' }) }, 'members'],
    ['29', { engine: engine({ version: '29.0.0-rc.1' }) }, 'members'],
    [
      'leftover rules of a stopped Docker',
      { engine: null, raw: drop('10.5.1.2/32'), nat: masquerade },
      'members',
    ],
    ['no masquerading', { engine: engine(), raw: drop('10.5.1.2/32') }, 'anybody'],
    [
      "only tsflannel's masquerading",
      { engine: engine(), raw: drop('10.5.1.2/32'), ipMasq: true },
      'members',
    ],
    [
      'a drop rule for one published port, as in Docker 28.0',
      {
        engine: null,
        raw: drop('10.5.1.2/32').replace(' -j', ' -p tcp -m tcp --dport 80 -j'),
        nat: masquerade,
      },
      'members',
    ],
    ['a drop of a whole subnet', { engine: null, raw: drop('10.5.0.0/16'), nat: masquerade }, 'members'],
    ['a drop of other containers', { engine: null, raw: drop('172.17.0.2/32') }, null],
    ["a drop rule that is not Docker's", { engine: null, raw: '-A PREROUTING -d 10.5.1.2/32 -j DROP' }, null],
    ['accept rules turned off', { engine: engine(), forwardRules: false }, null],
    ['the nftables backend', { engine: nftables() }, null],
  ])('are correct with %s', (_, given: Case, expected) => {
    expect(needs(given).raw).toBe(expected);
  });
});

describe('the raw table beside an unprotected network', () => {
  const subnets = [toCidr('10.5.1.0/24')];
  const unprotected = engine({ networks: [{ subnets, options: UNPROTECTED }] });
  const named = {
    local: [
      { bridge: 'tsfl-a', range: toCidr('10.6.0.0/16'), slice: toCidr('10.6.1.0/24'), internal: false },
    ],
    holders: [],
    clamps: [],
  };
  const existing = kernelRules({}).tables.raw;

  test.each([
    ['is not created', unprotected, {}, {}, null],
    ['is given up if only we have used it', unprotected, {}, { raw: existing, ownsRaw: true }, null],
    ['gets our chain if it exists anyway', unprotected, {}, { raw: existing }, 'members'],
    ['gets our chain if it cannot be listed', unprotected, {}, { unreadable: ['raw'] }, 'members'],
    ['is created for a named network', unprotected, { named }, {}, 'members'],
    ['is created for an earlier subnet', unprotected, { draining: [toCidr('10.5.9.0/24')] }, {}, 'members'],
    [
      'is created for docker0 without containers',
      engine({ networks: [{ subnets, options: {} }] }),
      {},
      {},
      'members',
    ],
    ['is created before Docker has the subnet', engine(), {}, {}, 'members'],
  ] as const)('%s', (_, engine, family, found, expected) => {
    const rules = { ...NO_RULES, tables: { ...NO_RULES.tables, ...found } };
    expect(dockerNeeds(firewallConfig({ engine }), firewallFamily(family), rules, false).raw).toBe(expected);
  });
});

describe('access to containers from external hosts', () => {
  test.each([
    ['on a host that already had forwarding enabled', { engine: engine() }, false],
    ['on a host where tsflannel enabled forwarding', { engine: engine(), turnedOn: true }, true],
    [
      'on a host where Docker drops traffic and nothing masquerades',
      { engine: engine(), raw: '-A PREROUTING -d 10.5.1.2/32 ! -i docker0 -j DROP' },
      true,
    ],
    ["when the host's subnet is on a nat-unprotected network", { engine: nftables(UNPROTECTED) }, true],
    [
      'with leftover iptables rules of a nat-unprotected network',
      { engine: null, filter: ':DOCKER -\n-A DOCKER ! -i br1 -o br1 -j ACCEPT' },
      true,
    ],
    [
      'with leftover nftables rules of a nat-unprotected network',
      { engine: null, docker: { ...BRIDGES, unprotected: ['tsfl0'] } },
      true,
    ],
  ])('%s', (_, given: Case, guarded) => {
    expect(needs(given).filterSubnet).toBe(guarded);
  });
});

const MARK = { value: 2, mask: 3 };

describe('Docker bridges that are open to any source', () => {
  const told = { ...BRIDGES, bridges: ['docker0', 'br-1'], acceptMark: MARK };

  test('include all bridges once Docker allows direct routing, whoever enabled forwarding', () => {
    expect(needs({ engine: nftables(), docker: told }).openBridges).toEqual(['docker0', 'br-1']);
    expect(needs({ engine: nftables(), docker: BRIDGES }).openBridges).toEqual([]);
  });

  test('are assumed to include the managed network until Docker has been queried', () => {
    expect(needs({ engine: null }).openBridges).toEqual(['tsfl0']);
    expect(needs({ engine: engine() }).openBridges).toEqual([]);
  });

  test('stay filtered without an agent only if tsflannel opened them', () => {
    const accepts = ['tsfl0', 'br-own'].map((name) => `-A DOCKER ! -i ${name} -o ${name} -j ACCEPT\n`);
    const filter = `:FORWARD DROP\n:DOCKER -\n${accepts.join('')}`;
    const unprotected = { ...BRIDGES, unprotected: ['tsfl0', 'br-own'] };
    expect([
      bridgesLeftOpen(kernelRules({ filter })),
      bridgesLeftOpen(kernelRules({ docker: told })),
      bridgesLeftOpen(kernelRules({ docker: unprotected })),
    ]).toEqual([['tsfl0'], ['docker0', 'br-1'], ['tsfl0']]);
  });
});

describe("Docker's nftables backend", () => {
  test('needs its own firewall mark', () => {
    const docker = { ...BRIDGES, acceptMark: MARK };
    expect(needs({ engine: nftables(), docker })).toMatchObject({ acceptMark: MARK, problems: [] });
  });

  test('is reported as a problem that names the missing options if it is not configured', () => {
    const fixOf = (given: Case): string | undefined => needs(given).problems[0]?.fix;
    const closed = { engine: nftables(), docker: BRIDGES };
    expect(fixOf(closed)).toMatch(
      /^Set "bridge-accept-fwmark": "0x40000000\/0x40000000" and "allow-direct-routing"/,
    );
    const marked = { ...BRIDGES, acceptMark: { value: 2, mask: 3 }, directDrops: [toCidr('10.5.1.2/32')] };
    expect(fixOf({ ...closed, docker: marked })).toMatch(/^Set "allow-direct-routing": true in/);
    expect(fixOf({ engine: null, docker: marked })).toMatch(/^Set "allow-direct-routing": true in/);
    expect(fixOf({ engine: nftables(UNPROTECTED), docker: BRIDGES })).toBe(undefined);
    expect(fixOf({ ...closed, forwardRules: false })).toBe(undefined);
    expect(fixOf({ engine: { ...nftables(), networks: [] }, docker: BRIDGES })).toBe(undefined);
  });
});

test('an unprotected network keeps its ingress filter while this host moves to another subnet', () => {
  const draining = [toCidr('10.4.1.0/24')];
  const networks = [{ subnets: draining, options: UNPROTECTED }];
  expect(needs({ engine: engine({ networks }), family: { draining } }).filterSubnet).toBe(true);
});
