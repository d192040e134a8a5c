/** What can go wrong around the start of a container on a restricted network. Only in the long run. */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { CURRENT_COMPOSE } from '../support/docker/compose.ts';
import { composeHosts, type GuideHost, ROUTER } from '../support/docker/compose-guide.ts';
import { ENGINES, startEngine } from '../support/docker/docker-engine.ts';
import { becomes, passes, until } from '../support/eventually.ts';
import type { Named } from '../support/lab/cluster.ts';
import { Namespace } from '../support/lab/namespace.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { repository } from '../support/repository.ts';
import { composeLabels, labelOptions } from '../support/samples/restricted.ts';

const DNS_SERVER = join(repository, 'dist/test/support/dns-server.js');
const API = ['--network=web', ...labelOptions(composeLabels('staging', 'api'))];

describe.each(ENGINES)('starts on Docker $version', (engine) => {
  let host: Named<GuideHost>;
  let router: Namespace;
  let database: string;

  useLab(async (lab) => {
    host = await composeHosts(lab, engine, ROUTER);
    router = new Namespace('router', `${lab.prefix}-router`);
    await host('a').shell('tsflannel network create web --policy enforce --egress internet --timeout 60s');
    for (const project of ['prod', 'staging']) {
      const labels = labelOptions(composeLabels(project, 'db'));
      database = await serve(`${project}-db-1`, ['--network=web', '--network-alias=db', ...labels]);
    }
    await host('a').engine.runContainer('first', API);
    await reaches('first', 'db', 'staging-db-1');
  });

  /** Starts a container on host b that responds with its name, and returns its address. */
  async function serve(name: string, options: readonly string[]): Promise<string> {
    const command = ['sh', '-c', `echo ${name} >/index.html; httpd -f`];
    return (await host('b').engine.runContainer(name, options, command)).address;
  }

  function reaches(client: string, name: string, server: string): Promise<void> {
    return passes(`${client} reaches ${server}`, async () =>
      expect(await host('a').shell(`docker exec ${client} busybox timeout 3 wget -qO- ${name}`)).toBe(
        `${server}\n`,
      ),
    );
  }

  const resolvers = (): Promise<string> =>
    host('a').shell('nft list set ip tsflannel-restricted tsf-resolvers');
  const lookUp = (client: string): Promise<string> =>
    host('a').shell(`docker exec ${client} nslookup -type=a www.example.org.`);

  test("an init container reaches its own project's database at the first attempt", async () => {
    const file = join(host('a').agent.host.directory, 'compose.yaml');
    const step = { command: ['sh', '-c', 'busybox timeout 30 wget -qO /out/server db'] };
    const app = { image: 'busybox', command: ['cat', '/out/server'], volumes: ['/out'], pre_start: [step] };
    writeFileSync(
      file,
      JSON.stringify({ services: { app }, networks: { default: { name: 'web', external: true } } }),
    );
    for (const project of ['staging', 'prod']) {
      expect(await host('a').shell(`${CURRENT_COMPOSE} -f ${file} -p ${project} up`)).toContain(
        `| ${project}-db-1`,
      );
    }
  });

  test('a first connection outlasts three ARP requests without an admission', async () => {
    const { agent, engine: docker, shell } = host('a');
    await agent.stop();
    // An address that no container has had, so that nothing is bound to it.
    await docker.runContainer(
      'early',
      [...API, '--ip=10.6.1.99'],
      ['sh', '-c', `wget -qO- ${database}; sleep inf`],
    );
    await passes('ARP has come to an end', async () =>
      expect(await shell('docker exec early ip neigh')).toMatch(/REACHABLE|FAILED/),
    );
    await agent.agent();
    await until('the connection has ended', async () => (await shell('docker logs early')) !== '');
    expect(await shell('docker logs early')).toContain('staging-db-1');
  });

  test('a container whose log server is dead holds up no other, also for a new agent', async () => {
    const { agent, engine: docker } = host('a');
    await router.run([
      'nft',
      'table ip dead { chain input { type filter hook input priority 0; tcp dport 514 drop; }; }',
    ]);
    const logging = ['--log-driver=syslog', `--log-opt=syslog-address=tcp://${ROUTER}:514`];
    const start = docker
      .docker(['run', '-d', '--name=stuck', ...API, ...logging, 'busybox'])
      .catch(() => undefined);
    await until(
      'the start hangs',
      async () => (await host('a').shell('ss -Htn state syn-sent dport = :514')) !== '',
    );
    for (const name of ['second', 'third']) {
      await docker.runContainer(name, API);
      await reaches(name, 'db', 'staging-db-1');
      await agent.reports('container-stuck', 'inspection of stuck');
      if (name === 'second') await agent.restart();
    }
    await agent.prints(['doctor', '--json'], 'inspection of stuck');

    await router.run(['nft', 'delete table ip dead']);
    await host('a').shell('ss --kill -tn state syn-sent dport = :514');
    await start;
    await agent.reportsNo('container-stuck');
  });

  test('a name leads to the one of two networks that permits the client', async () => {
    await host('a').shell(
      'tsflannel network create data --policy enforce --allow-from /for-data --timeout 60s',
    );
    await host('a').shell('tsflannel network update web --allow-from /for-web --timeout 60s');
    await host('b').agent.reports('allow-from-unmatched', '/for-web');
    await serve('both', ['--network=web']);
    await host('b').shell('docker network connect data both');
    for (const client of ['for-web', 'for-data']) {
      await host('a').engine.runContainer(client, ['--network=web']);
      await host('a').shell(`docker network connect data ${client}`);
      await reaches(client, 'both', 'both');
    }
    await host('b').agent.reportsNo('allow-from-unmatched');
  });

  test('a former DNS server of the host stays permitted until its last container has restarted', async () => {
    const { agent, shell } = host('a');
    const other = host('b').agent.host;
    await other.start([process.execPath, DNS_SERVER, other.address]).line(/listening/);
    agent.host.resolvConf(`nameserver ${other.address}\n`);
    await passes('the change is seen', async () => expect(await resolvers()).toContain(other.address));
    expect(await lookUp('first')).toContain('192.0.2.1');
    await agent.kill();
    await agent.agent();
    expect(await lookUp('first')).toContain('192.0.2.1');

    await shell('docker restart -t 0 $(docker ps -q)');
    await passes('the former server is closed', async () =>
      expect(await resolvers()).not.toMatch(/10\.99\.1\.1\b/),
    );
    await becomes('an external name', () => lookUp('first'), /192\.0\.2\.1/);
  });

  test('the DNS server of "dockerd --dns" is permitted', async () => {
    const { netns, directory } = host('a').agent.host;
    await host('a').engine.stop();
    const docker = await startEngine(netns, directory, ['--dns', ROUTER], engine);
    await docker.runContainer('last', API);
    await passes('it resolves', async () => expect(await lookUp('last')).toContain('192.0.2.1'));
  });
});
