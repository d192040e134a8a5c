/** What `why` takes its target for: another project's name, a URL, a host, a multicast group or a Kubernetes Service. */
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { askWhy } from '../../../../../src/cli/why-target.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { becomes } from '../../../../support/eventually.ts';
import { containing } from '../../../../support/expected.ts';
import type { RunOptions } from '../../../../support/in-process/fake-docker.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { useSpiedCluster } from '../spied-cluster.ts';
import { addressOn, whyShows } from './helpers.ts';

const CLUSTER_IP = toIp('10.96.0.21');
const NEEDS_CACHE = { 'com.docker.compose.depends_on': 'cache:service_started:false' };

let a: TestHost;
let b: TestHost;
let unresponsive: Set<string>;

useSpiedCluster(['a', 'b'], async (hosts) => {
  ({ a, b } = hosts);
  ({ unresponsive } = hosts.cluster.network);
  for (const network of [
    'staging',
    'production',
    'proxy --policy enforce',
    'vault --internal --subnet 10.200.0.0/16',
  ])
    await a.text(`network create ${network}`);
  a.docker.createProjectNetwork('staging', '172.20.0.0/16');
  await a.runContainer('staging-web-1', {
    networks: ['staging', 'proxy', 'staging_default'],
    compose: 'staging/web',
    labels: NEEDS_CACHE,
  });
  await b.runContainer('staging-api-1', { networks: ['staging'], compose: 'staging/api', listens: [80] });
  await b.runContainer('production-db-1', {
    networks: ['production'],
    compose: 'production/db',
    aliases: ['sql'],
    listens: [80],
  });
});

/** Runs a container until the test ends, and returns its address. */
async function run(host: TestHost, name: string, options: RunOptions): Promise<string> {
  onTestFinished(() => host.docker.removeContainer(name));
  return (await host.runContainer(name, { listens: [80], ...options })).address;
}

function rejects(words: string, text: RegExp, fix = /^Correct the name/): Promise<unknown> {
  const read = async () => JSON.parse((await a.run(`why ${words} --json`)).stdout);
  return becomes(`why ${words}`, read, { error: { exitCode: 2, text, fix } });
}

describe('a sender with a replica on each host', () => {
  async function runReplicas(): Promise<readonly [onA: string, onB: string]> {
    const options = { networks: ['staging'], compose: 'staging/front' };
    const addresses = [
      await run(a, 'staging-front-1', options),
      await run(b, 'staging-front-1', options),
    ] as const;
    for (const host of [a, b])
      await becomes('both are listed', () => host.text('ps front'), containing('2 containers on 2 hosts'));
    return addresses;
  }

  test("is this host's replica, unless the name or --host chooses another", async () => {
    const [onA, onB] = await runReplicas();
    for (const sender of ['front', 'staging/front', 'staging-front-1']) {
      await whyShows(a, `api:80 --from ${sender}`, { facts: { from: toIp(onA) } });
      await whyShows(b, `api:80 --from ${sender}`, { facts: { from: toIp(onB) } });
    }
    const { id } = (await b.ask('status', {})).node;
    for (const words of ['front --host b', `front --host ${id.slice(0, 8)}`, 'staging-front-1.b'])
      await whyShows(a, `api:80 --from ${words}`, { facts: { from: toIp(onB) } });
  });

  test("is another host's replica if this host's has stopped", async () => {
    const [, onB] = await runReplicas();
    a.docker.stopContainer('staging-front-1');
    await whyShows(a, 'api:80 --from front', { facts: { from: toIp(onB) } });
  });
});

test('a target without a port works with a note that only a ping was tested', async () => {
  await whyShows(a, 'api --from staging/web', {
    conclusion: { kind: 'works', text: /Only a ping was tested/ },
  });
  await whyShows(a, 'api:80 --from staging/web', { conclusion: { kind: 'works', text: /^(?!.*ping)/ } });
});

describe("another project's container", () => {
  test.for(['db', 'sql', 'tasks.db', 'db.b', 'db.tsflannel.internal'])('is not meant by %s', async (name) => {
    for (const client of ['staging-web-1', '172.20.0.2'])
      await rejects(
        `${name}:80 --from ${client}`,
        containing(`Project staging has no "${name}". Compose services of staging: api, web.`),
      );
  });

  test("is not meant by a client that has stopped, or has the host's network", async () => {
    await run(a, 'job', { networks: ['staging'] });
    a.docker.stopContainer('job');
    a.docker.runOnHostNetwork('backup');
    for (const client of ['job', 'backup'])
      await rejects(`db:80 --from ${client}`, /"db" leads to no container/);
  });

  test.for(['production-db-1', 'production/db', 'db.production'])(
    'is selected by %s, and gets no alias',
    async (name) => {
      const { conclusion } = await whyShows(a, `${name}:80 --from staging/web`, {
        conclusion: { code: 'networks-isolated', fix: /network connect .* connects two applications/ },
      });
      expect(conclusion.fix).not.toContain('--alias');
    },
  );

  test("is not selected by its own name if any service of the client's project depends on that name", async () => {
    await run(b, 'cache', { networks: ['production'], compose: 'production/cache' });
    await rejects('cache:80 --from staging/api', /has no "cache"/, /depends on its own cache/);
    await whyShows(a, 'production/cache:80 --from staging/api', {
      conclusion: { code: 'networks-isolated' },
    });
  });

  test('is not selected by its own name in the web UI', async () => {
    const request = { text: 'production-db-1', source: 'staging-web-1', node: undefined, mayBeLookup: true };
    await expect(askWhy(Object({ ask: a.ask.bind(a) }), request)).rejects.toThrow('Project staging has no');
  });

  test('is not opened if the name of a missing dependency leads there', async () => {
    await run(a, 'blog-cache-1', { networks: ['proxy'], compose: 'blog/cache' });
    await whyShows(a, 'cache:80 --from staging/web', {
      conclusion: {
        code: 'policy-denied',
        text: /leads to blog-cache-1 of another/,
        fix: /^The project depends/,
      },
    });
  });

  test('is examined on the shared network only while the name resolves', async () => {
    await run(a, 'wiki-app-1', { compose: 'wiki/app' });
    const ip = await run(b, 'mail-smtp-1', { compose: 'mail/smtp' });
    await whyShows(a, 'smtp:80 --from wiki/app', { facts: { ip }, conclusion: { kind: 'works' } });
    await a.text('config set CrossProjectNames=false');
    await rejects('smtp:80 --from wiki/app', /Project wiki has no "smtp"/);
  });
});

describe('PROJECT/SERVICE', () => {
  test('selects that service although another container has its name', async () => {
    const ip = await run(b, 'api', { networks: ['staging'], compose: 'blog/api' });
    for (const sender of ['', ' --from staging/web']) {
      await whyShows(a, `blog/api:80${sender}`, { facts: { ip }, conclusion: { kind: 'works' } });
      await whyShows(a, `staging/api:80${sender}`, {
        name: /^staging-api-1\./,
        conclusion: { kind: 'works' },
      });
    }
  });

  test('has an empty project for a container outside Compose', async () => {
    const ip = await run(a, 'tool', { networks: ['staging'] });
    await whyShows(a, '/tool:80 --from /tool', { facts: { ip, client: 'tool' } });
  });

  test("lists the project's services if the service has no container", async () => {
    await rejects('staging/db', /staging: api, web\./);
  });
});

test('a URL is tested at its host and port', async () => {
  await whyShows(a, 'http://user:secret@api/health?full --from staging/web', {
    facts: { port: { number: 80, state: 'open' } },
  });
});

test.for(['239.255.255.250:1900/udp --from staging/web', '224.0.0.251', 'ff02::fb', '255.255.255.255'])(
  '%s is named as multicast or broadcast',
  async (words) => {
    await whyShows(a, words, {
      conclusion: { code: 'outside', text: /no multicast or broadcast between hosts/ },
    });
  },
);

test('a name of mDNS is said to need multicast', async () => {
  await rejects('printer.local --from staging/web', /printer/, /mDNS needs multicast/);
});

describe('DNS over TCP', () => {
  test('is named for a client with use-vc, unless Docker resolves the name', async () => {
    await run(a, 'client', {
      networks: ['staging'],
      resolvConf: 'nameserver 127.0.0.11\noptions use-vc ndots:0\n',
    });
    await whyShows(a, 'api:80 --from client', {
      conclusion: { kind: 'unknown', text: /use-vc .* only over UDP/ },
    });
    await whyShows(a, 'web --from client', { conclusion: { kind: 'works' } });
  });

  test.for(['10.200.0.1', '127.0.0.11'])('is named for port 53 of the DNS server %s', async (server) => {
    await run(a, 'client', { networks: ['vault'] });
    await whyShows(a, `${server}:53 --from client`, {
      conclusion: { kind: 'unknown', text: /is the DNS server .* only over UDP/ },
    });
  });
});

describe('a ClusterIP gives unknown', () => {
  async function isUntested(): Promise<void> {
    for (const sender of ['', ' --from staging/web', ` --from ${addressOn(a, 99)}`])
      await whyShows(a, `${CLUSTER_IP}:80${sender}`, { conclusion: { kind: 'unknown', text: /ClusterIP/ } });
    await whyShows(a, '10.96.0.2:80', { conclusion: { code: 'outside' } });
  }

  test.for(['nat', 'filter'])("if it is in kube-proxy's chain of the table %s", async (table) => {
    const iptables = a.system.iptables[4];
    iptables.change(table, ':KUBE-SERVICES -', `-A KUBE-SERVICES -d ${CLUSTER_IP}/32 -p tcp -j RETURN`);
    onTestFinished(() => iptables.change(table, ':KUBE-SERVICES -'));
    await isUntested();
  });

  test.for(['service-ips', 'no-endpoint-services'])("if it is in kube-proxy's map %s", async (map) => {
    const listings = new Map([
      ['nft --terse list ruleset', 'table ip kube-proxy {\n\tchain services {\n\t}\n}\n'],
      [`nft list map ip kube-proxy ${map}`, `elements = { ${CLUSTER_IP} . tcp . 80 : goto web }`],
    ]);
    const { exec } = a.system;
    vi.spyOn(a.system, 'exec').mockImplementation(async (command, ...rest) => {
      const stdout = listings.get(command.join(' '));
      if (stdout !== undefined) return { code: 0, stdout, stderr: '' };
      return command.includes('kube-proxy')
        ? { code: 1, stdout: '', stderr: 'No such file' }
        : await exec(command, ...rest);
    });
    await isUntested();
  });
});

describe('a client that cannot be inspected gives unknown', () => {
  test.for(['198.51.100.7:443', 'db:80', 'web.default.svc.cluster.local'])(
    'as a pod, for %s',
    async (target) => {
      await whyShows(a, `${target} --from ${addressOn(a, 99)}`, {
        conclusion: { kind: 'unknown', text: /cannot inspect that client/ },
      });
    },
  );

  test('for a name that may be in its hosts file', async () => {
    vi.spyOn(a.system, 'outdatedMounts').mockReturnValue(['/etc/hosts']);
    await whyShows(a, 'nas:80 --from staging/web', {
      conclusion: { kind: 'unknown', text: /cannot read the \/etc\/hosts/ },
    });
  });
});

test('a host is named as the cause once it is off, but not while only its agent has stopped', async () => {
  await b.stop();
  await whyShows(a, 'b:8080 --from staging/web', { conclusion: { code: 'port-closed' } });
  unresponsive.add(b.address);
  await whyShows(a, 'b:8080 --from staging/web', {
    conclusion: { code: 'peer-silent', text: 'b is not responding.' },
  });
});
