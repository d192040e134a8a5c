/** A firewall between the hosts that lets TCP through and UDP not: the cluster works, says so, and gets over it. */
import { describe, expect, test } from 'vitest';
import { becomes, passes } from '../../support/eventually.ts';
import { type Cluster, fourHosts, leaderOf, startVoters } from '../../support/lab/cluster.ts';
import { dropOnHost, type Heal } from '../../support/lab/packet-drops.ts';
import { useLab } from '../../support/lab/use-lab.ts';

describe('three hosts between which UDP is blocked', () => {
  let heals: readonly Heal[];
  let cluster: Cluster;

  useLab(async (lab) => {
    const { a, b, c } = await fourHosts(lab);
    heals = await Promise.all([a, b, c].map((host) => dropOnHost(host, 'input', ['udp dport 6473 counter'])));
    cluster = await startVoters([a, b, c]);
  });

  test('become a cluster of three voters, and a change is committed', async () => {
    const leader = await leaderOf(cluster.agents);
    await leader.createToken();
    await becomes(
      'the dropped packets',
      () => leader.host.run(['nft', 'list table inet faults']),
      /counter packets [1-9]/,
    );
  });

  test('each report the unreachable peers and the port, and stay healthy', async () => {
    for (const agent of cluster.agents) {
      const others = cluster.agents.filter((other) => other !== agent).map(({ host }) => host.name);
      await passes(`udp-blocked on ${agent.host.name}`, async () => {
        const { health, problems } = await agent.status();
        expect([health, problems]).toMatchObject(['healthy', [{ code: 'udp-blocked' }]]);
        const [{ text } = { text: '' }] = problems;
        for (const name of others)
          expect(text).toMatch(new RegExp(`UDP port 6473 is blocked between this host and .*\\b${name}\\b`));
      });
    }
  });

  test("doctor names each host's own rule", async () => {
    for (const agent of cluster.agents) {
      const printed = async (): Promise<string> => (await agent.cli(['doctor'])).stdout.replace(/\s+/g, ' ');
      await becomes(
        `doctor on ${agent.host.name}`,
        printed,
        /rule on this host blocks UDP port 6473.* udp dport 6473/,
      );
    }
  });

  test('elect another leader when theirs is killed', async () => {
    const leader = await leaderOf(cluster.agents);
    await leader.kill();
    const others = cluster.agents.filter((agent) => agent !== leader);
    await leaderOf(others);
    await leader.agent();
  });

  test('clear the warning once UDP is unblocked', async () => {
    for (const heal of heals) await heal();
    for (const agent of cluster.agents) await agent.reportsOnly([]);
  });
});
