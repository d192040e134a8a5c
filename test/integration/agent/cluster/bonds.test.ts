/** Agents exchange the MACs of their bonds. b has the bond, and reaches the learner c only through the voter a. */
import { expect, test } from 'vitest';
import { queryHost } from '../../../../src/agent/cluster/queries/query-host.ts';
import { BOND_MACS_MAX } from '../../../../src/config/limits.ts';
import { cidrBase } from '../../../../src/lib/net/cidr.ts';
import { type Ip, toIp } from '../../../../src/lib/net/ip.ts';
import type { Mac } from '../../../../src/lib/net/mac.ts';
import { becomes, until } from '../../../support/eventually.ts';
import { outdated, respondWith } from '../../../support/in-process/agents.ts';
import { useCluster } from '../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../support/in-process/test-host.ts';
import { link, mac } from '../../../support/samples/kernel.ts';
import { testsAreSteps } from '../../../support/steps.ts';

const [OF_A, OF_B, OF_C, OF_ROUTER] = [mac(1), mac(2), mac(3), mac(4)];
const [SECOND, THIRD] = [mac(5), mac(6)];

let a: TestHost;
let b: TestHost;
let c: TestHost;

testsAreSteps();
useCluster(['a', 'b', 'c'], async (hosts) => {
  ({ a, b, c } = hosts);
  const lan: readonly (readonly [Ip, Mac])[] = [
    [a.address, OF_A],
    [b.address, OF_B],
    [c.address, OF_C],
    [toIp('127.0.0.254'), OF_ROUTER],
  ];
  for (const { system, agent } of [a, c]) {
    const neighbours = lan.map(([ip, address]) => ({ iface: 'eth0', ip, mac: address }));
    system.kernel.neighboursOn = async () => new Map(neighbours.map((one) => [one.ip, one.mac]));
    await agent.network.dataPlane.flush();
  }
});

/** Makes the interface of b a balancing bond of these cards; without any it becomes a plain card. */
function setCards(cards: readonly Mac[]): void {
  const { kernel } = b.system;
  const bond = link('eth0', 2, {
    mac: OF_B,
    ...(cards.length > 0 && { kind: 'bond', isBalancingBond: true }),
  });
  const members = cards.map((address, place) =>
    link(`card${place}`, 50 + place, { mac: address, master: 2 }),
  );
  kernel.links = [
    ...kernel.links.filter(({ index, master }) => index !== 2 && master !== 2),
    bond,
    ...members,
  ];
  kernel.emit({ kind: 'link', iface: 'eth0', vxlan: false });
}

/** The MACs from which the firewall of `host` accepts the subnet of `peer` on the LAN. */
function accepted(host: TestHost, peer: TestHost): readonly string[] {
  const elements = host.nftables.text('tsflannel').matchAll(/"eth0" \. ([\da-f:]{17}) \. ([\d.]+)/g);
  return [...elements].flatMap(([, from = '', base]) => (base === cidrBase(peer.subnet) ? from : []));
}

function accepts(host: TestHost, macs: readonly Mac[]): Promise<unknown> {
  return becomes(`the MACs of b on ${host.name}`, () => accepted(host, b), macs);
}

test('voters and learners accept the cards of a bond for its subnet only', async () => {
  await accepts(c, [OF_B]);
  setCards([OF_B, SECOND]);
  for (const host of [a, c]) await accepts(host, [OF_B, SECOND]);
  expect(accepted(c, a)).toEqual([OF_A]);
  expect(c.nftables.text('tsflannel')).not.toContain('any-mac');
});

test('the MAC of another host or of the router is ignored, and that host stays accepted', async () => {
  setCards([OF_B, OF_A, OF_ROUTER, THIRD]);
  await accepts(c, [OF_B, THIRD]);
  expect(accepted(c, a)).toEqual([OF_A]);
  expect(c.log.filter((line) => line.includes('bond-mac-ignored'))).toHaveLength(2);
});

test('a response with too many MACs changes nothing', async () => {
  const macs = Array.from({ length: BOND_MACS_MAX + 1 }, (_, place) => mac(100 + place));
  using _ = respondWith(b, 'bond-macs', () => ({ macs }));
  const { failure } = await queryHost(a.agent.cluster, c.agent.cluster.nodeId, {
    method: 'bond-changed',
    host: b.agent.cluster.nodeId,
  });
  expect(failure).toBe('unreachable');
  expect(c.agent.cluster.bondRecords.get(b.agent.cluster.nodeId)).toEqual([OF_A, OF_B, OF_ROUTER, THIRD]);
});

test('a peer that does not know the announcement gets it after its upgrade', async () => {
  let wasTold = false;
  {
    using _ = respondWith(c, 'bond-changed', () => {
      wasTold = true;
      return outdated();
    });
    setCards([OF_B, SECOND]);
    await until('c has rejected the announcement', async () => wasTold);
  }
  await accepts(c, [OF_B, SECOND]);
});

test("a restarted peer knows the cards while the bond's agent is stopped", async () => {
  await queryHost(b.agent.cluster, c.agent.cluster.nodeId, {
    method: 'bond-changed',
    host: b.agent.cluster.nodeId,
  });
  await b.stop();
  await c.restart();
  expect(accepted(c, b)).toEqual([OF_B, SECOND]);
});

test('a bond that was removed while its agent was stopped is withdrawn', async () => {
  setCards([]);
  await b.start();
  for (const host of [a, c]) await accepts(host, [OF_B]);
});
