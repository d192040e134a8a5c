/**
 * `tsflannel network` on three hosts: a is the only voter, b and c are learners, and c has no Docker. The Docker engines
 * are fakes; the agents, the kernel and its firewall are real.
 */
import { join } from 'node:path';
import { afterAll, describe, expect, test } from 'vitest';
import type { NetworkDetails } from '../../../src/api/networks.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { becomes, passes, readOnce, until } from '../../support/eventually.ts';
import { FakeEngine, type FakeNetwork } from '../../support/fakes/fake-engine.ts';
import { Agent } from '../../support/lab/agent.ts';
import { fourHosts, routed } from '../../support/lab/cluster.ts';
import { Echo } from '../../support/lab/echo.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { reaches } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

/** Long tests are not declared otherwise: a skipped step would run as soon as a later one does. */
const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const PATIENT = ['--timeout', '60s'];

describe('tsflannel network', () => {
  let a: Agent;
  let b: Agent;
  let c: Agent;
  let router: Namespace;
  let dockerA: FakeEngine;
  let dockerB: FakeEngine;
  afterAll(async () => {
    for (const engine of [dockerA, dockerB]) await engine[Symbol.asyncDispose]();
  });

  useLab(async (lab) => {
    const hosts = await fourHosts(lab);
    router = hosts.router;
    [dockerA, dockerB] = [await FakeEngine.start(), await FakeEngine.start()];
    a = new Agent(hosts.a, undefined, { DOCKER_HOST: `unix://${dockerA.socket}` });
    b = new Agent(hosts.b, undefined, { DOCKER_HOST: `unix://${dockerB.socket}` });
    hosts.c.resolvConf('nameserver 10.9.0.53\n');
    c = new Agent(hosts.c);
    const cluster = await a.init();
    await b.join(cluster.token, [a.host.address], ['--learner']);
    await c.join(cluster.token, [a.host.address], ['--learner']);
    await routed([a, b, c]);
  });

  const create = (name: string): Promise<NetworkDetails> =>
    a.ask('networkCreate', { name, subnet: null, internal: false });
  const remove = (network: string, yes = false): Promise<NetworkDetails> =>
    a.ask('networkRemove', { network, yes });
  const listed = async (name: string) =>
    (await a.ask('networkList', {})).data.find((one) => one.name === name);
  const inDocker = (engine: FakeEngine, name: string): FakeNetwork | undefined =>
    engine.networks.find(({ Name }) => Name === name);
  const states = ({ hosts }: NetworkDetails): string =>
    hosts.map(({ node, state }) => `${node.name} ${state}`).join(', ');
  const attach = (engine: FakeEngine, name: string, network: string, running: boolean): void => {
    const networks = [inDocker(engine, network)?.Id ?? ''];
    engine.containers = [{ Id: name, Names: [`/${name}`], networks, running }];
  };
  const notify = (engine: FakeEngine): void => engine.emit({ Type: 'network', Action: 'destroy' });

  test('create returns when each Docker has the network, and names the host without Docker', async () => {
    const { code, stdout, stderr } = await a.cli(['network', 'create', '--internal', 'back', ...PATIENT]);
    expect(inDocker(dockerB, 'back')).toMatchObject({
      Internal: true,
      IPAM: { Config: [{ Subnet: '10.6.0.0/16', IPRange: '10.6.2.0/24', Gateway: '10.6.2.1' }] },
    });
    expect(inDocker(dockerA, 'back')).toMatchObject({ IPAM: { Config: [{ IPRange: '10.6.1.0/24' }] } });
    expect([code, stdout]).toEqual([0, expect.stringContaining('(10.6.0.0/16), ready on 2 of 3 hosts')]);
    expect(stderr).toMatch(/not ready on c: Docker is not running.*--dns\s+10\.6\.0\.1/s);
    await b.prints(
      ['status'],
      /back +10\.6\.0\.0\/16 +10\.6\.2\.0\/24 +10\.6\.2\.1 +ready.*--dns\s+10\.6\.0\.1/s,
    );
    expect(await a.refused(['network', 'create', 'back'])).toMatchObject({
      code: 'network-exists',
      exitCode: 7,
    });
  });

  test("a new range avoids every host's routes, addresses, DNS servers and Docker networks", async () => {
    await c.host.ip('route add 10.7.3.0/24 via 10.99.1.1');
    await b.host.ip('address add 10.8.0.1/32 dev lo');
    dockerB.networks.push({
      Id: 'legacy',
      Name: 'legacy',
      Driver: 'bridge',
      IPAM: { Config: [{ Subnet: '10.10.9.0/24' }] },
    });
    expect((await create('shop')).subnet).toBe('10.11.0.0/16');
    expect(await a.refused(['network', 'create', '--subnet', '10.10.0.0/20', 'blog'])).toMatchObject({
      exitCode: 7,
      text: 'The range 10.10.0.0/20 overlaps 10.10.9.0/24, the Docker network legacy on host b.',
    });
  });

  test('concurrent creates get different ranges', async () => {
    const created = await Promise.all(['one', 'two', 'three'].map(create));
    expect(created.map(({ subnet }) => subnet).sort()).toEqual([
      '10.12.0.0/16',
      '10.13.0.0/16',
      '10.14.0.0/16',
    ]);
  });

  test('rm takes several networks, continues after an error, and frees their ranges', async () => {
    const { code, stdout, stderr } = await a.cli([
      'network',
      'remove',
      'one',
      'nothing',
      'two',
      'three',
      ...PATIENT,
    ]);
    expect([code, stdout, stderr]).toEqual([
      1,
      'one\ntwo\nthree\n',
      expect.stringContaining('Network nothing not found.'),
    ]);
    expect(dockerB.networks.map(({ Name }) => Name)).toEqual(['back', 'legacy', 'shop']);
    expect((await a.ask('networkList', {})).data.map(({ name }) => name)).toEqual(['back', 'shop']);
  });

  test("a new range avoids the peers of every host's connections, also of UDP", async () => {
    for (const ip of ['10.12.0.50', '10.13.0.50']) await router.ip(`address add ${ip}/32 dev lo`);
    // "rm" waits for Docker's networks. The routes and rules of a range go a moment later, on each host in its own time.
    await reaches(c.host, '10.12.0.50');
    using tcp = await Echo.open(c.host, router, '10.12.0.50');
    using udp = await Echo.open(b.host, router, '10.13.0.50', { protocol: 'udp' });
    await until('the removed range is reached through the router again', () => udp.echoes());
    expect((await create('beside')).subnet).toBe('10.14.0.0/16');
    await expect(
      a.ask('networkCreate', { name: 'over', subnet: toCidr('10.12.0.0/20'), internal: false }),
    ).rejects.toThrow('10.12.0.50/32, the peer of an open connection on host c');
    expect([await tcp.echoesTimes(1), await udp.echoesTimes(1)]).toEqual([true, true]);
    await remove('beside');
  });

  test('status says when a range hides a route that came later, until the route is gone', async () => {
    await c.host.ip('route add 10.11.200.0/24 via 10.99.1.1 table 52');
    await c.host.ip('route add 10.5.200.0/24 via 10.99.1.1');
    await passes('both are reported', async () =>
      expect((await c.cli(['status'])).stdout.replace(/\s+/g, ' ')).toMatch(
        /shared network overlaps the route to 10.5.200.0.*shop overlaps the route to 10.11.200.0/,
      ),
    );
    await c.host.ip('route delete 10.11.200.0/24 table 52');
    await c.host.ip('route delete 10.5.200.0/24');
    await c.reportsNo('range-in-use');
  });

  if (LONG)
    test('status names a connection that a range has cut while the agent was stopped', async () => {
      await router.ip('address add 172.29.0.50/32 dev lo');
      using _ = await Echo.open(c.host, router, '172.29.0.50');
      await c.stop();
      await a.ask('networkCreate', { name: 'cuts', subnet: toCidr('172.29.0.0/20'), internal: false });
      await c.agent();
      await c.reports('range-in-use', 'network cuts overlaps a connection with 172.29.0.50');
      await remove('cuts');
    });

  test('a firewall that accepts only the shared network is reported with the ranges of the named ones', async () => {
    const nft = (command: string): Promise<string> => b.host.run(['nft', command]);
    await nft(
      'table inet own { chain forward { type filter hook forward priority 0; policy drop; ip daddr 10.5.0.0/16 accept; }; }',
    );
    await b.reports('forwarding-blocked', /policy drop.* in 10.6.0.0\/16, 10.11.0.0\/16\./);
    await nft('delete table inet own');
  });

  test("a learner gets another host's problems without the names of its containers and networks", async () => {
    const hosts = [
      [a, dockerA, b],
      [b, dockerB, c],
    ] as const;
    const leaks: string[] = [];
    for (const [owner, engine, learner] of hosts) {
      engine.networks.push({ Id: 'private-net', Name: 'private-net', Driver: 'bridge' });
      attach(engine, 'payroll-db', 'private-net', true);
      notify(engine);
      await owner.reports('containers-outside-lease');
      const { id } = (await readOnce(owner.status())).node;
      const seenBy = async (agent: Agent): Promise<string> =>
        JSON.stringify(await agent.ask('hostStatus', { id }));
      await becomes('the view of the voter', () => seenBy(a), /private-net.*payroll-db/);
      await until('the learner sees the problem', async () => {
        const seen = await seenBy(learner);
        if (/private-net|payroll-db/.test(seen)) leaks.push(seen);
        return seen.includes('containers-outside-lease');
      });
      expect(leaks).toEqual([]);
      engine.networks.pop();
      engine.containers = [];
      notify(engine);
    }
  });

  test('create records host access by name, and an unknown host changes nothing', async () => {
    const create = (hostAccess: readonly string[]): Promise<NetworkDetails> =>
      a.ask('networkCreate', { name: 'jobs', subnet: null, internal: false, hostAccess });
    await expect(create(['c', 'nowhere'])).rejects.toThrow('No member matches "nowhere"');
    expect((await create(['c', b.host.address, 'c'])).hostAccess).toEqual(['b', 'c']);
    await expect(c.ask('networkUpdate', { network: 'jobs', hostAccess: 'all' })).rejects.toThrow(/voters/);
    await remove('jobs');
  });

  test('a pruned network is created again', async () => {
    dockerB.networks = dockerB.networks.filter(({ Name }) => Name !== 'shop');
    notify(dockerB);
    await until('shop is back', () => inDocker(dockerB, 'shop') !== undefined);
  });

  test('a network that Docker accepts but never lists is retried with pauses, reported, and can be removed', async () => {
    dockerB.answers.set('/networks/create', (response) => response.end('{}'));
    const { hosts } = await create('ghost');
    dockerB.answers.delete('/networks/create');
    expect(hosts[1]).toMatchObject({ state: 'failed', reason: expect.stringContaining('6 times in a row') });
    await remove('ghost');
  });

  test('a learner cannot change networks, and sees only its own containers', async () => {
    attach(dockerA, 'secret', 'shop', true);
    expect(await b.refused(['network', 'create', 'blog'])).toMatchObject({
      code: 'not-a-voter',
      exitCode: 6,
    });
    await expect(b.ask('networkRemove', { network: 'shop', yes: true })).rejects.toThrow(/voters/);
    const details = await b.ask('networkInspect', { network: 'shop' });
    expect(states(details)).toBe('a unknown, b ready, c unknown');
    expect(JSON.stringify(details)).not.toContain('secret');
    dockerA.containers = [];
  });

  test('rm names running containers even with --yes, and needs --yes for stopped ones', async () => {
    // No event is sent: the check must not rely on what the agent has read before.
    attach(dockerB, 'web', 'shop', true);
    expect(await a.refused(['network', 'rm', '--yes', 'shop'])).toMatchObject({
      exitCode: 7,
      text: 'Network shop is in use by web on b.',
    });
    attach(dockerB, 'web', 'shop', false);
    await expect(remove('shop')).rejects.toThrow(/stopped containers.*web on b/);
    expect(states(await remove('shop', true))).toBe('a removed, b removed, c removed');
    dockerB.containers = [];
  });

  test('a container that attaches after the check keeps the network and its range until it is gone', async () => {
    await create('race');
    const path = `/networks/${inDocker(dockerB, 'race')?.Id}`;
    dockerB.answers.set(path, (response) => {
      attach(dockerB, 'late', 'race', true);
      dockerB.answers.delete(path);
      response.writeHead(403).end(JSON.stringify({ message: 'network race has active endpoints' }));
    });
    expect(states(await remove('race'))).toBe('a removed, b removing, c removed');
    await b.reports('network-removal-blocked', 'late');
    await becomes('the network race', () => listed('race'), { removingOn: ['b'] });
    dockerB.containers = [];
    notify(dockerB);
    await until('race is gone', async () => (await listed('race')) === undefined);
  });

  if (LONG)
    test('a foreign network of the same name is reported and never touched', async () => {
      const created = await create('legacy');
      expect(states(created)).toBe('a ready, b failed, c no-docker');
      expect(created.hosts[1]?.reason).toContain('did not create');
      await b.reports('network-name-taken');
      await remove('legacy');
      expect(inDocker(dockerB, 'legacy')?.Id).toBe('legacy');
    });

  if (LONG)
    test("Docker's error is shown, and does not hold up other networks", async () => {
      dockerB.answers.set('/networks/create', (response) => {
        response.writeHead(500).end(JSON.stringify({ message: 'no space left on device' }));
      });
      expect((await create('full')).hosts[1]).toMatchObject({
        state: 'failed',
        reason: expect.stringContaining('no space left'),
      });
      dockerB.answers.delete('/networks/create');
      expect(states(await create('other'))).toBe('a ready, b ready, c no-docker');
      await Promise.all([remove('full'), remove('other')]);
    });

  test('a stopped Docker does not confirm a removal, even after an agent restart', async () => {
    await create('next');
    await dockerB.stop();
    await b.restart();
    await expect(remove('next')).rejects.toThrow(/Containers on b .* may still use network next/);
    await until('b is connected', async () =>
      states(await a.ask('networkInspect', { network: 'next' })).includes('b no-docker'),
    );
    expect(states(await remove('next', true))).toBe('a removed, b removing, c removed');
    await b.reports('network-removal-needs-docker');
    await becomes('the network next', () => listed('next'), { removingOn: ['b'] });
    await dockerB.listen();
    await until('next is gone', async () => (await listed('next')) === undefined);
    expect(inDocker(dockerB, 'next')).toBeUndefined();
  });

  if (LONG)
    test('a host that is down is named, and catches up when it is back', async () => {
      await create('old');
      await b.stop();
      const created = await a.ask('networkCreate', {
        name: 'new',
        subnet: toCidr('172.30.0.0/20'),
        internal: false,
      });
      expect(states(created)).toBe('a ready, b unreachable, c no-docker');
      await expect(remove('old')).rejects.toThrow(/b \(not responding\)/);
      await remove('old', true);
      await b.agent();
      await until(
        'b has caught up',
        async () => inDocker(dockerB, 'new') !== undefined && (await listed('old')) === undefined,
      );
      expect(inDocker(dockerB, 'old')).toBeUndefined();
    });

  if (LONG)
    test('after an MTU change, unused networks are recreated one by one', async () => {
      const before = dockerB.requests.length;
      await b.host.ip('link set eth0 mtu 1400');
      const hasNewMtu = (name: string): boolean =>
        JSON.stringify(inDocker(dockerB, name) ?? {}).includes('mtu":"1400"');
      await until('both have the new MTU', () => ['back', 'new'].every(hasNewMtu));
      const changes = dockerB.requests
        .slice(before)
        .map(({ method }) => method)
        .filter((method) => method !== 'GET');
      expect(changes).toEqual(['DELETE', 'POST', 'DELETE', 'POST']);
    });

  test('a member without bridges keeps its containers out of the tunnel after down', async () => {
    await b.stop();
    expect((await b.cli(['down'])).stdout).toContain('then run "tsflannel leave"');
    expect(await b.host.run(['nft', 'list table ip tsflannel-networks'])).toContain('udp dport 8472');
    await b.agent();
  });

  test('leave removes the unused Docker networks and names the others', async () => {
    await create('used');
    attach(dockerB, 'job', 'used', false);
    const { code, stdout, stderr } = await b.cli(['leave', '--yes', ...PATIENT]);
    expect([code, stdout + stderr]).toEqual([0, expect.stringMatching(/network\s+used\b.*job/s)]);
    expect(dockerB.networks.map(({ Name }) => Name).sort()).toEqual(['legacy', 'used']);
    expect(await b.host.run(['nft', 'list', 'tables'])).not.toContain('tsflannel');
  });

  if (LONG)
    test('recover keeps the networks, and a restored snapshot removes later ones', async () => {
      const file = join(a.host.directory, 'cluster.snapshot');
      await a.json(['snapshot', 'save', file]);
      expect((await a.cli(['snapshot', 'inspect', file])).stdout).toMatch(/^networks +back\b/m);
      await create('later');
      const before = dockerA.networks.map(({ Id }) => Id);
      await Promise.all([a.stop(), c.stop()]);
      await a.json(['recover', '--force-new-cluster', '--yes']);
      await a.agent();
      await until(
        'all are ready',
        async () => (await a.status()).networks?.every(({ state }) => state === 'ready') === true,
      );
      expect(dockerA.networks.map(({ Id }) => Id)).toEqual(before);
      await a.stop();
      await a.json(['snapshot', 'restore', file, '--yes']);
      await a.agent();
      await until('later is gone', () => inDocker(dockerA, 'later') === undefined);
      expect(dockerA.networks.map(({ Id }) => Id)).toEqual(before.slice(0, -1));
    });
});
