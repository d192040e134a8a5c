import { expect, test, vi } from 'vitest';
import { toIp } from '../../../src/lib/net/ip.ts';
import { TableContent } from '../../../src/linux/firewall/nft/table-content.ts';
import { CT_STATUS, IP_PROTOCOL } from '../../../src/linux/netlink/conntrack/conntrack.ts';
import { Balancer } from '../../../src/services/addresses/balancer.ts';
import { isStranded } from '../../../src/services/addresses/destinations.ts';
import { TableTargets } from '../../../src/services/addresses/table-targets.ts';
import { Enforcer } from '../../../src/services/policy/enforcer.ts';
import { catalogOf, shopCluster } from '../../support/samples/shop.ts';

test.each([
  ['the balancer', Balancer],
  ['the enforcer', Enforcer],
])(
  "%s leaves the previous agent's table until the catalog has caught up and knows the cluster",
  async (_, Feature) => {
    const set = vi.fn();
    const tables = {
      claim: () => ({
        set,
        fill: vi.fn(),
        choice: 0,
        error: null,
        inspect: async () => new TableContent(''),
      }),
      deleteElements: vi.fn(),
    };
    await using feature = new Feature({
      tables,
      system: Object(),
      search: Object(),
      targets: new TableTargets([], () => undefined),
      halfClose: { raise: async () => undefined, restore: async () => undefined },
      guard: { ports: new Map(), error: null, flush: async () => undefined },
      denialFile: '/nonexistent/denials.json',
      log: Object(),
    });
    const hasWritten = [];
    for (const inputs of [{ isCaughtUp: false }, { state: null }, {}]) {
      feature.update(catalogOf(shopCluster().log.state, [], inputs));
      await feature.flush();
      hasWritten.push(set.mock.calls.length > 0);
    }
    expect(hasWritten).toEqual([false, false, true]);
  },
);

const REPLICAS = { active: toIp('10.6.1.2'), stopping: toIp('10.6.2.2'), lost: toIp('10.6.3.2') };

test.each([
  ['established', 'tcp', 'lost', 'stays'],
  ['established', 'udp', 'lost', 'is deleted'],
  ['established', 'udp', 'stopping', 'stays'],
  ['unanswered', 'udp', 'stopping', 'is deleted'],
  ['unanswered', 'tcp', 'lost', 'is deleted'],
  ['unanswered', 'tcp', 'stopping', 'stays'],
  ['unanswered', 'tcp', 'active', 'stays'],
] as const)('an %s %s connection to a replica that is %s %s', (state, protocol, replica, outcome) => {
  const address = toIp('10.6.0.7');
  const destinations = {
    address,
    active: [REPLICAS.active],
    reachable: [REPLICAS.active, REPLICAS.stopping],
  };
  const entry = {
    original: { dst: address, protocol: IP_PROTOCOL[protocol] },
    reply: { src: REPLICAS[replica] },
    status: state === 'established' ? CT_STATUS.seenReply : 0,
  };
  expect(isStranded(new Map([[address, destinations]]), Object(entry))).toBe(outcome === 'is deleted');
});
