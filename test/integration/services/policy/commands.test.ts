/** Policies and confined projects from the command line to the hosts' tables and back, with real agents. */
import { describe, expect, test } from 'vitest';
import { becomes } from '../../../support/eventually.ts';
import { type Hosts, useCluster } from '../../../support/in-process/test-cluster.ts';
import { testsAreSteps } from '../../../support/steps.ts';

describe('a network with a policy and confined projects', () => {
  const POLICY = 'tsflannel-policy';
  const EGRESS = 'tsflannel-egress';
  let hosts: Hosts<'a' | 'b'>;
  let bridge: string;
  testsAreSteps();
  useCluster(['a', 'b'], async (started) => {
    hosts = started;
    const { a, b } = hosts;
    await a.text('network create web');
    bridge = b.docker.createProjectNetwork('blog', '172.18.0.0/16');
    await a.runContainer('dump', { networks: ['web'], compose: 'ops/dump' });
    await b.runContainer('db', { networks: ['web', 'blog_default'], compose: 'blog/db' });
  });

  test('every host has its rules when the update returns', async () => {
    const { a, b } = hosts;
    await a.text('network update web --policy enforce --egress internet --egress-projects blog --yes');
    expect(a.nftables.items(POLICY, 'tsf-addresses', 'bridge')).toEqual(['10.6.1.2']);
    expect(b.nftables.items(POLICY, 'tsf-addresses', 'bridge')).toEqual(['10.6.2.2']);
    expect(b.nftables.items(EGRESS, 'tsf-closed')).toEqual([`"${bridge}"`]);
  });

  test("connections lists another host's denials, also those from before its agent restarted", async () => {
    const { a, b } = hosts;
    await becomes('the addresses that are closed on b', () => b.nftables.items(POLICY, 'tsf-closed'), []);
    b.nftables.record(POLICY, 'tsf-attempts', { from: '10.6.1.2', to: '10.6.2.2', port: 5432 });
    b.nftables.record(EGRESS, 'tsf-attempts', { from: '172.18.0.2', to: '192.168.1.5', port: 445 });
    await b.restart();
    await becomes('the denials', () => a.ask('applications', { withConnections: true }), {
      denials: [{ client: 'ops/dump', server: 'blog/db', missingEntry: 'ops/dump:5432' }],
      egressDenials: [{ client: 'blog/db', missingEntry: 'blog=192.168.1.5:445' }],
    });
  });

  test('a flushed ruleset is restored', async () => {
    const { nftables } = hosts.b;
    const names = () =>
      nftables
        .tables()
        .map(({ family, name }) => `${family} ${name}`)
        .sort();
    const before = names();
    nftables.load('flush ruleset');
    await becomes('the tables', names, before);
    expect(nftables.items(POLICY, 'tsf-addresses', 'bridge')).toEqual(['10.6.2.2']);
    expect(nftables.items(EGRESS, 'tsf-closed')).toEqual([`"${bridge}"`]);
  });

  test('the tables go with the options', async () => {
    const { a, b } = hosts;
    await a.text('network update web --policy open --egress all --yes');
    const restricting = () =>
      b.nftables
        .tables()
        .filter(({ family, name }) => /ip tsflannel-policy|egress|restricted/.test(`${family} ${name}`));
    await becomes('the tables of restrictions', restricting, []);
    expect(b.nftables.text(POLICY, 'bridge')).not.toContain('tsf-bindings');
  });
});
