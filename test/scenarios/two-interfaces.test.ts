/**
 * A host with two interfaces on one LAN may send from another MAC than ARP gives for its address. The firewall of its peer
 * drops those packets at first, until the peer's probes have shown that the MAC is the cause.
 */
import { expect, test } from 'vitest';
import { containers, startCluster } from '../lab/cluster.ts';
import { passes } from '../lab/eventually.ts';
import { Lab } from '../lab/lab.ts';
import { ping } from '../lab/probes.ts';

test("a host whose source MAC differs from ARP's gets a direct path that loses no packets", async () => {
  await using lab = await Lab.create();
  const l2 = await lab.l2('lan');
  const second = { l2, address: '10.99.1.21/24' };
  const a = await lab.host('a', { l2, address: '10.99.1.11/24', gateway: '10.99.1.1', second });
  const b = await lab.host('b', { l2, address: '10.99.1.12/24', gateway: '10.99.1.1' });
  // Either interface of such a host answers ARP for its address, and which answer wins is chance.
  const mac = /link\/ether (\S+)/.exec(await a.ip('link show eth1'))?.[1];
  await b.ip(`neighbour add ${a.address} lladdr ${mac} dev eth0 nud permanent`);
  const { agents } = await startCluster([a, b]);
  const box = await containers(lab, agents);

  // The path may also be direct for a moment before b's firewall knows a MAC, so the status alone proves nothing.
  await passes('b accepts any MAC from a, and the direct path carries packets', async () => {
    for (const agent of agents) expect((await agent.status()).peers).toMatchObject([{ path: 'direct' }]);
    expect(await ping(box('a'), box('b').address, { count: 20, intervalMs: 50 })).toMatchObject({
      received: 20,
    });
    expect(await b.run(['nft', 'list set ip tsflannel sources-of-any-mac-24'])).toContain(
      '"eth0" . 10.5.1.0',
    );
  });
});
