import { expect, test } from 'vitest';
import { eventually, passes, until } from '../../support/eventually.ts';
import {
  addIpv6,
  type Cluster,
  configFile,
  containers,
  DUAL_STACK,
  fourHosts,
  type Named,
  startCluster,
} from '../../support/lab/cluster.ts';
import { DOCKER_RULES, startDocker } from '../../support/lab/docker-rules.ts';
import type { Container } from '../../support/lab/lab.ts';
import { connectTcp, listenTcp } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const PORT = 7000;
let cluster: Cluster;
let box: Named<Container>;

const set = (config: object) => ['config', 'set', configFile(cluster.agent('a').host, config), '--yes'];

useLab(async (lab) => {
  const hosts = await fourHosts(lab);
  await addIpv6(hosts);
  const config = configFile(hosts.a, DUAL_STACK);
  cluster = await startCluster([hosts.a, hosts.b, hosts.d], ['--config', config, '--peers', hosts.a.address]);
  box = await containers(lab, cluster.agents);
  const rules = DOCKER_RULES.at(-1);
  if (rules === undefined) throw new Error('Docker has rules');
  for (const { host, subnet } of cluster.agents) {
    await startDocker(host, 'nft', rules, { subnet, container: box(host.name).address });
    await listenTcp(box(host.name), PORT);
  }
});

test.each([
  [{ Network: '10.0.0.0/8' }, 'contains 10.99.1.11, an address of a'],
  [{ Network: '10.99.2.0/23' }, 'an address of d'],
  [{ Network: '10.5.0.0/16', Backend: { Type: 'vxlan', Port: 6473 } }, 'UDP port 6473'],
])('%j would cut hosts off and is refused, also with --yes', async (config, text) => {
  expect(await cluster.agent('a').refused(set(config))).toMatchObject({
    exitCode: 7,
    text: expect.stringContaining(text),
  });
});

test('after a change of network, containers stay reachable at their old addresses on both path types', async () => {
  await cluster.agent('a').json(set({ Network: '10.6.0.0/16', EnableIPv6: true, IPv6Network: 'fd06::/48' }));
  await until('all hosts have moved', () => cluster.agents.every(({ subnet }) => subnet.startsWith('10.6.')));
  for (const to of ['b', 'd'])
    for (const [family, address] of box(to).addresses.entries())
      await passes(`${address} sees the container of a`, async () => {
        expect(await connectTcp(box('a'), address, PORT)).toBe(box('a').addresses[family]);
      });
  await cluster.agent('a').prints(['why', box('d').address], {
    conclusion: { kind: 'works' },
  });
});

test('the subnets of a family that is switched off are not probed any more', async () => {
  await cluster.agent('a').json(set({ Network: '10.5.0.0/16' }));
  await passes('a has its peers in IPv4 alone', async () => {
    const { peers, health } = await cluster.agent('a').status();
    expect([health, peers.map(({ ipv6Subnet }) => ipv6Subnet ?? null)]).toEqual(['healthy', [null, null]]);
  });
});

test('the name of a host that has left does not remove a host whose name begins with it', async () => {
  const [a, b] = [cluster.agent('a'), cluster.agent('b')];
  await b.restart(['--name', 'd2']);
  await eventually('b is called d2', async () => (await a.members()).find(({ name }) => name === 'd2'));
  await a.json(['member', 'remove', 'd', '--yes']);
  expect(await a.refused(['member', 'remove', 'd', '--yes'])).toMatchObject({ code: 'no-such-member' });
});
