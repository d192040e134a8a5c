import { describe, expect, test } from 'vitest';
import {
  type FamilyHost,
  type FamilyPlan,
  planFamily,
  planForwarding,
  type Reading,
} from '../../../../src/dataplane/firewall/family-plan.ts';
import type { FirewallConfig } from '../../../../src/dataplane/firewall/rules/config.ts';
import {
  NO_RULES,
  type VariantTables,
} from '../../../../src/dataplane/firewall/rules/foreign/kernel-rules.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { firewallConfig, firewallFamily } from '../../../support/samples/firewall-config.ts';
import { link } from '../../../support/samples/kernel.ts';

const CONFIG = firewallConfig({
  families: [firewallFamily({ bridge: 'docker0' })],
  engine: { version: '26.1.5', firewallBackend: 'iptables', networks: [] },
});
const ALLOWING = firewallConfig({ families: [firewallFamily({ allowedSources: [toCidr('10.8.0.0/24')] })] });
const TAKEOVER = firewallConfig({
  ipMasq: true,
  flannelRules: { opensTunnel: true, acceptsInIptables: true },
});

/** A host with two LANs, on which the agent is about to turn forwarding on. */
const HOST: FamilyHost = {
  forwardingBy: 'nobody',
  interfaces: { links: [link('eth0', 2), link('eth1', 3)], addresses: [] },
  observed: { baseline: null, docker: null },
  isInUserNamespace: false,
};

interface Situation {
  readonly config?: FirewallConfig;
  readonly host?: Partial<FamilyHost>;
  readonly tables?: Partial<VariantTables>;
  readonly reading?: Partial<Reading>;
}

function planFor({ config = CONFIG, host, tables, reading }: Situation = {}): FamilyPlan {
  const rules = { ...NO_RULES, tables: { ...NO_RULES.tables, ...tables } };
  return planFamily(
    4,
    config,
    { ...HOST, ...host },
    { rules, state: 'current', keepsMasquerade: false, ...reading },
  );
}

function chainsOf({ main: [{ table }] }: FamilyPlan): readonly string[] {
  return table.chains.map(({ name }) => name);
}

describe('planFamily', () => {
  test('closes the containers and the LANs of a host that did not forward before', () => {
    const plan = planFor();
    expect(chainsOf(plan)).toContain('tsf-ingress');
    expect(plan.zones?.lans).toEqual(expect.arrayContaining(['eth0', 'eth1']));
    expect(plan.observed.baseline?.interfaces).toContain('eth1');
  });

  test('adds neither filter where another program has turned forwarding on', () => {
    const plan = planFor({ host: { forwardingBy: 'others' } });
    expect(chainsOf(plan)).not.toContain('tsf-ingress');
    expect(plan.zones).toBe(null);
  });

  test('closes the containers of such a host while its rules have never been read', () => {
    const plan = planFor({
      host: { forwardingBy: 'others' },
      reading: { state: 'unread' },
    });
    expect(chainsOf(plan)).toContain('tsf-ingress');
  });

  test('records no baseline from an outdated reading', () => {
    expect(planFor({ reading: { state: 'outdated' } }).observed).toEqual(HOST.observed);
  });

  test('routes for a tunnel that appears after the baseline', () => {
    const links = [...HOST.interfaces.links, link('wg0', 4, { kind: 'wireguard' })];
    const { observed } = planFor();
    const plan = planFor({ host: { forwardingBy: 'us', observed, interfaces: { links, addresses: [] } } });
    expect(plan.zones?.guests).toEqual(['wg0']);
  });

  test('offers the whole main table first, then a variant without AllowedSources', () => {
    const [whole, reduced] = planFor({ config: ALLOWING }).main.map(({ table }) => JSON.stringify(table));
    expect(whole).toContain('tsf-allowed-sources');
    expect(reduced).not.toContain('tsf-allowed-sources');
  });

  test("has flannel's masquerade in nftables only where iptables cannot have it", () => {
    expect(chainsOf(planFor({ config: TAKEOVER }))).not.toContain('tsf-flannel-nat');
    expect(chainsOf(planFor({ config: TAKEOVER, tables: { lacks: 'modules' } }))).toContain(
      'tsf-flannel-nat',
    );
  });
});

describe('planForwarding', () => {
  test.each([
    ['the main table is missing', CONFIG, null],
    ["flannel's rules accept", TAKEOVER, TAKEOVER],
  ])('keeps the routing filter but accepts nothing if %s', (_, config, checked) => {
    const { iptables } = planForwarding(planFor({ config }), checked);
    expect(iptables).toEqual({ rules: null, raw: null, routing: expect.anything() });
  });

  test('accepts only the allowed sources that the installed main table checks', () => {
    const plan = planFor({ config: ALLOWING });
    expect(planForwarding(plan, ALLOWING).iptables.rules?.join()).toContain('10.8.0.0/24');
    expect(planForwarding(plan, CONFIG).iptables.rules?.join()).not.toContain('10.8.0.0/24');
  });

  test('accepts nothing with --iptables-forward-rules=false', () => {
    const config = { ...CONFIG, forwardRules: false };
    expect(planForwarding(planFor({ config }), config).iptables.rules).toBe(null);
  });

  describe("without iptables' modules", () => {
    function forwardingWith(policy: string, ...foreign: readonly string[]) {
      const rulesIn = (chain: string) => foreign.filter((rule) => rule.startsWith(`-A ${chain} `));
      const filter = new Map([
        ['FORWARD', { policy, rules: ['-A FORWARD -j DOCKER-USER', ...rulesIn('FORWARD')] }],
        ['DOCKER-USER', { policy: '-', rules: rulesIn('DOCKER-USER') }],
      ]);
      return planForwarding(planFor({ tables: { lacks: 'modules', filter } }), CONFIG);
    }

    test('uses nftables alone if iptables has no foreign rule', () => {
      const { iptables, routingTables } = forwardingWith('ACCEPT');
      expect(iptables).toMatchObject({ rules: null, raw: null, routing: null });
      expect(routingTables).toHaveLength(1);
    });

    test.each([
      ['DROP', []],
      ['ACCEPT', ['-A FORWARD -i eth0 -j DROP']],
      ['ACCEPT', ['-A DOCKER-USER -i eth0 -j DROP']],
    ])("accepts the cluster's traffic statelessly under the policy %s and %j", (policy, foreign) => {
      const { rules } = forwardingWith(policy, ...foreign).iptables;
      expect(rules).toContainEqual(expect.stringMatching(/10\.5\.0\.0\/16.* -j ACCEPT$/));
      expect(rules?.join()).not.toContain('conntrack');
    });

    test.each(['FORWARD', 'DOCKER-USER'])(
      'has the routing filter in iptables beside an accept in %s',
      (chain) => {
        const { iptables, routingTables } = forwardingWith('ACCEPT', `-A ${chain} -i eth1 -j ACCEPT`);
        expect(iptables.routing).not.toBe(null);
        expect(routingTables).toEqual([]);
      },
    );
  });
});
