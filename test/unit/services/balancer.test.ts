import { expect, onTestFinished, test, vi } from 'vitest';
import { toIp } from '../../../src/lib/net/ip.ts';
import { CT_STATUS, IP_PROTOCOL } from '../../../src/linux/netlink/conntrack.ts';
import { Balancer } from '../../../src/services/addresses/balancer.ts';
import { isStranded } from '../../../src/services/addresses/destinations.ts';
import { catalogOf, shopCluster } from './shop.ts';

test("the previous agent's table stays until the catalog has caught up and knows the cluster", async () => {
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  const set = vi.fn();
  await using balancer = new Balancer({
    tables: { claim: () => ({ set, choice: 0, error: null }) },
    log: Object(),
  });
  const writes = [];
  for (const inputs of [{ isCaughtUp: false }, { state: null }, {}]) {
    balancer.update(catalogOf(shopCluster().log.state, [], inputs));
    await vi.advanceTimersByTimeAsync(10_000);
    writes.push(set.mock.calls.length);
  }
  expect(writes).toEqual([0, 0, 1]);
});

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
