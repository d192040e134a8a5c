/** A learner takes the place of a voter: it must have the voters' state before, and the CA key afterwards. */
import { describe, expect, test, vi } from 'vitest';
import { openDatabase } from '../../../../src/agent/membership/replica-start.ts';
import { passes, until } from '../../../support/eventually.ts';
import { replicaOf } from '../../../support/in-process/agents.ts';
import { TestCluster } from '../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../support/in-process/test-host.ts';

const COMMAND_MS = 60_000;

function hasCaKey(host: TestHost): boolean {
  const { credentials, state } = replicaOf(host);
  return credentials.authority(state) !== null;
}

async function threeVoters(cluster: TestCluster) {
  const hosts = await cluster.start(['a', 'b', 'c'], { role: 'voter' });
  await until('there are three voters', () => cluster.hosts.every(hasCaKey));
  return hosts;
}

/** Joins a learner that the cluster may promote, which the role `learner` would rule out. */
async function joinSpare(cluster: TestCluster, contact: TestHost, name: string): Promise<TestHost> {
  const { token } = await contact.json('token create');
  const host = cluster.addHost(name);
  await host.join(token, contact);
  return host;
}

function votersOn(host: TestHost): readonly string[] {
  const replica = replicaOf(host);
  return replica.raft.configuration.voters.map((id) => replica.nameOf(id));
}

/** Creates an enforced network, and turns that command into `audit` in the learner's database. */
async function diverge(voter: TestHost, learner: TestHost): Promise<void> {
  const policy = (): string | undefined => replicaOf(learner).state?.networks[0]?.policy;
  await voter.text('network create shop --policy enforce --timeout 60s');
  await until('the learner has the network', () => policy() === 'enforce');
  const { membership } = learner.agent.cluster;
  await learner.stop();

  const storage = await openDatabase(learner.dataDir, membership);
  const { hardState, entries } = await storage.load();
  const changed = entries.map((entry) => {
    if (!('payload' in entry)) return entry;
    const command = Buffer.from(entry.payload).toString();
    return { ...entry, payload: Buffer.from(command.replace('"enforce"', '"audit"')) };
  });
  const truncateFrom = entries[0]?.index ?? expect.unreachable();
  await storage.write({ hardState, truncateFrom, entries: changed, snapshot: null, compactTo: null });
  await storage.close();

  await learner.start();
  await until('the learner has the other policy', () => policy() === 'audit');
}

describe.concurrent('an exchange of voters', () => {
  test('that no leader has finished leaves the next leader degraded until it has fetched the CA key', async () => {
    await using cluster = await TestCluster.create();
    const { a, c } = await threeVoters(cluster);
    const d = await joinSpare(cluster, a, 'd');
    const { ca } = replicaOf(a).state ?? expect.unreachable();

    // As after a power cut: the new configuration is in the log, the new list of the key's holders is not.
    const interruptions = cluster.hosts.map((host) => {
      const { leadership } = replicaOf(host);
      const propose = leadership.propose.bind(leadership);
      return vi
        .spyOn(leadership, 'propose')
        .mockImplementation(async (proposal, seenAt) =>
          proposal.kind === 'set-ca' ? { kind: 'uncertain' } : await propose(proposal, seenAt),
        );
    });
    await a.text('member demote c --timeout 60s');
    await passes('d leads', () => a.text('member transfer-leader d'));
    await passes('d reports that it admits no host', async () =>
      expect(await d.status()).toMatchObject({
        health: 'degraded',
        problems: expect.arrayContaining([
          expect.objectContaining({ code: 'ca-key-missing', severity: 'error' }),
        ]),
      }),
    );

    for (const interruption of interruptions) interruption.mockRestore();
    await until('the CA of the former voter is replaced', () => {
      const { state } = replicaOf(d);
      return hasCaKey(d) && state?.ca.certificates !== ca.certificates;
    });
    await cluster.join('e');
    expect(replicaOf(d).state?.ca.certificates).toContain(ca.certificates);
    expect(replicaOf(d).state?.ca.holders).not.toContain(replicaOf(c).id);
    expect(replicaOf(c).credentials.caKeys).toEqual([]);
    expect((await d.problems()).map(({ code }) => code)).not.toContain('ca-key-missing');
  });

  test('passes over a learner whose state differs, until it has rejoined', async () => {
    await using cluster = await TestCluster.create();
    const { a, b } = await threeVoters(cluster);
    const d = await joinSpare(cluster, a, 'd');
    await joinSpare(cluster, a, 'e');
    await diverge(a, d);

    expect(await b.error('member promote d')).toMatchObject({
      code: 'learner-diverged',
      text: expect.stringContaining('its cluster state differs'),
    });
    await a.text('member demote c --timeout 60s');
    expect(votersOn(a)).toEqual(['a', 'b', 'e']);
    expect(await a.error('member demote e')).toMatchObject({
      code: 'too-few-voters',
      text: expect.stringContaining('The cluster state differs on d.'),
    });

    await d.stop();
    await d.rejoin(COMMAND_MS);
    await a.text('member demote e --timeout 60s');
    expect(votersOn(a)).toEqual(['a', 'b', 'd']);
    expect(replicaOf(d).state?.networks).toMatchObject([{ policy: 'enforce' }]);
  });

  test('rests on a comparison by the leader itself, also if the learner has reported nothing', async () => {
    await using cluster = await TestCluster.create();
    const { a } = await cluster.start(['a', 'b', 'c', 'd']);
    const [, b = expect.unreachable()] = cluster.hosts;
    await diverge(a, b);
    const leader = replicaOf(a);
    vi.spyOn(leader.trust, 'reportsDivergence').mockReturnValue(false);

    // Bypasses the checks of `member promote`, so that only the leader's apply.
    for (const { agent } of cluster.hosts.slice(1)) {
      const promotion = { kind: 'member-role', nodeId: agent.cluster.nodeId, wantsVoter: true } as const;
      await leader.propose(promotion, AbortSignal.timeout(COMMAND_MS));
    }
    await until('there are three voters', () => votersOn(a).length === 3);
    expect(votersOn(a)).toEqual(['a', 'c', 'd']);
  });
});
