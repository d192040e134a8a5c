/** `why` on networks with a policy or with limited egress. */
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { problem } from '../../../../../src/api/problems/catalogue.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { containing } from '../../../../support/expected.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { present, useSpiedCluster } from '../spied-cluster.ts';
import { addressOn, dropOn, whyShows } from './helpers.ts';

const [INTERNET, NAS, PRINTER] = ['93.184.216.34', '192.168.1.5', '192.168.1.6'];
const [WIKI, WIKI_DB, WIKI_GATEWAY, BLOG_DB] = ['172.20.0.2', '172.20.0.3', '172.20.0.1', '172.21.0.2'];
const NOT_APPLIED = problem('policy-not-applied', { reason: 'nft has failed' });
const OUTDATED = problem('containers-not-admitted', { cause: 'no-port', containers: ['web'] });

let a: TestHost;
let b: TestHost;
const at = { web: '', blog: '', db: '' };

useSpiedCluster(['a', 'b'], async (hosts) => {
  ({ a, b } = hosts);
  hosts.cluster.network.external.set(INTERNET, [443]).set(NAS, [80, 445]).set(PRINTER, [631]);
  const egress = `--egress internet --egress-projects wiki --allow-to shop=${NAS}:445,${PRINTER}:631`;
  await a.text(`network create apps --subnet 10.200.0.0/16 --policy enforce ${egress}`);
  await a.text('network create trial --subnet 10.201.0.0/16 --policy audit --egress audit');
  a.docker.createProjectNetwork('wiki', '172.20.0.0/16');
  a.docker.createProjectNetwork('blog', '172.21.0.0/16');
  const networks = ['apps', 'trial'];
  at.blog = (await a.runContainer('blog', { networks, compose: 'blog/web' })).address;
  at.web = (await a.runContainer('web', { networks, compose: 'shop/web' })).address;
  at.db = (await b.runContainer('db', { networks, compose: 'shop/db', listens: [5432] })).address;
  await a.runContainer('wiki', { networks: ['wiki_default'], compose: 'wiki/web' });
  await a.runContainer('wiki-db', { networks: ['wiki_default'], compose: 'wiki/db' });
  await a.runContainer('blog-db', { networks: ['blog_default'], compose: 'blog/db' });
});

const onTrial = (address: string): string => address.replace('10.200.', '10.201.');
const beside = (address: string, last: number): string => address.replace(/\d+$/, `${last}`);
const works = { conclusion: { kind: 'works' } };
const egressDenied = { facts: { ping: null }, conclusion: { code: 'egress-denied' } };

function failPolicy(failure: typeof NOT_APPLIED): void {
  vi.spyOn(present(a.agent.extras.enforcer), 'failureOn').mockReturnValue(failure);
}

describe('an enforced policy', () => {
  test('denies another project, and nothing is probed', async () => {
    await whyShows(a, `${at.db}:5432 --from ${at.web}`, works);
    await whyShows(a, `${at.db}:5432 --from ${at.blog}`, {
      facts: { ping: null, port: undefined, there: null },
      conclusion: { kind: 'cause', code: 'policy-denied', text: /blog\/web/ },
    });
    await whyShows(a, `${at.web} --from ${at.blog}`, { conclusion: { code: 'policy-denied' } });
  });

  test('is tested as a permitted client if none is named', async () => {
    await whyShows(a, `${at.db}:5432`, {
      facts: { from: at.web },
      conclusion: { kind: 'works', text: /\. Network apps has a policy/ },
    });
  });

  test('that is not applied makes its network unavailable, but no other', async () => {
    failPolicy(NOT_APPLIED);
    const { text, fix } = NOT_APPLIED;
    await whyShows(a, `${at.db} --from ${at.web}`, {
      conclusion: { code: 'network-unavailable', text, fix },
    });
    await whyShows(a, `${onTrial(at.db)} --from ${at.web}`, works);
    failPolicy(OUTDATED);
    await whyShows(a, `${at.db} --from ${at.web}`, works);
  });
});

test('an audited policy adds what it would deny to the result of the probes', async () => {
  await whyShows(a, `${onTrial(at.db)}:5432 --from ${at.blog}`, {
    facts: { network: 'trial', from: onTrial(at.blog) },
    conclusion: { kind: 'works', text: /Path: direct\. .*blog\/web/ },
  });
});

describe('a host that has not confirmed the containers of this one', () => {
  async function plantUnconfirmed(addresses: readonly string[], hasList: boolean): Promise<void> {
    await whyShows(a, `${at.db} --from ${at.web}`, works);
    const services = present(a.agent.extras.services);
    const unconfirmed = new Map([[b.agent.cluster.nodeId, { addresses: addresses.map(toIp), hasList }]]);
    const catalog = { ...services.catalog, unconfirmed };
    vi.spyOn(services, 'catalog', 'get').mockReturnValue(catalog);
  }

  test('is closed to those containers', async () => {
    await plantUnconfirmed([at.web], true);
    await whyShows(a, `${at.db} --from ${at.web}`, {
      conclusion: { code: 'container-unconfirmed', text: /host b/ },
    });
    await whyShows(a, `${at.db} --from ${at.blog}`, { conclusion: { code: 'policy-denied' } });
    const { conclusion } = await a.ask('why', { ip: toIp(beside(at.db, 1)), from: toIp(at.web) });
    expect(conclusion.code).not.toBe('container-unconfirmed');
  });

  test('and whose list is missing makes a denial or silence inconclusive', async () => {
    await plantUnconfirmed([], false);
    await whyShows(a, `${at.db} --from ${at.web}`, {
      conclusion: { kind: 'works', text: /Path: direct\. Only a ping was tested[^.]*\.$/ },
    });
    await whyShows(a, `${at.db} --from ${at.blog}`, {
      conclusion: {
        kind: 'unknown',
        text: /may be outdated.*no updates about the containers on b/,
        fix: /^Start the agent/,
      },
    });
    vi.spyOn(a.system, 'probeAsContainer').mockResolvedValue({ kind: 'unable' });
    await whyShows(a, `${at.db} --from ${at.web}`, {
      conclusion: {
        text: /not tested.*no updates about the containers on b/,
        fix: /CAP_NET_RAW.*Start the agent/,
      },
    });
  });
});

describe('--egress internet', () => {
  test('permits the internet and the exceptions of the network or the project', async () => {
    for (const target of [`${INTERNET}:443`, `${PRINTER}:631`, `${NAS}:445`])
      await whyShows(a, `${target} --from ${at.web}`, works);
    await whyShows(a, `${NAS}:80 --from ${at.web}`, {
      facts: { port: undefined },
      conclusion: { code: 'egress-denied', fix: /all containers of project shop, .*:80" on a voter\.$/ },
    });
    await whyShows(a, `${NAS} --from ${at.web}`, egressDenied);
  });

  test('advises no exception for a port that refuses connections', async () => {
    await whyShows(a, `${NAS}:81 --from ${at.web}`, {
      conclusion: {
        code: 'egress-denied',
        text: /lacks the entry .* but refuses/,
        fix: /^Check that a program[^"]*$/,
      },
    });
  });

  test('advises no exception that a foreign rule would defeat', async () => {
    dropOn(a, `-d ${NAS}/32`, 'FORWARD');
    await whyShows(a, `${NAS}:80 --from ${at.web}`, {
      conclusion: { code: 'egress-denied', text: /-j DROP/, fix: /^(?!.*--allow-to)/ },
    });
  });

  test('says that an exception may not be enough for an address that does not respond', async () => {
    await whyShows(a, `192.168.1.7:80 --from ${at.web}`, {
      conclusion: { code: 'egress-denied', text: /may not be enough/, fix: /--allow-to/ },
    });
  });

  test('advises the name of a container in place of its port on loopback', async () => {
    onTestFinished(() => b.docker.removeContainer('admin'));
    await b.runContainer('admin', { networks: ['apps'], publish: ['127.0.0.1:8001:80'], listens: [80] });
    await whyShows(a, `b:8001 --from ${at.web}`, {
      conclusion: { code: 'egress-denied', text: /admin publishes port 8001/, fix: /^Use admin:80, [^"]*$/ },
    });
  });

  test("says that the sender's project has own networks which stay open", async () => {
    await whyShows(a, `${NAS}:445 --from ${at.blog}`, {
      conclusion: { code: 'egress-denied', fix: /on a voter\. Project blog is not in --egress-projects/ },
    });
    await whyShows(a, `${NAS}:445 --from ${BLOG_DB}`, works);
  });

  test("reports no ping with a port, because the host's ping says nothing about the sender's", async () => {
    await whyShows(a, `${INTERNET}:80 --from ${at.web}`, {
      facts: { ping: null, port: { state: 'closed' } },
    });
    await whyShows(a, `${INTERNET} --from ${at.web}`, { facts: { ping: { answered: true } } });
  });

  test('applies to a sender that Docker does not list, also towards its gateway', async () => {
    const from = beside(at.web, 99);
    for (const target of [NAS, beside(at.web, 1)])
      await whyShows(a, `${target} --from ${from}`, egressDenied);
    for (const target of [addressOn(b, 2), onTrial(at.db)])
      await whyShows(a, `${target} --from ${from}`, { conclusion: { code: 'networks-isolated' } });
    await whyShows(a, `${NAS} --from ${onTrial(from)}`, { conclusion: { kind: 'unknown' } });
  });

  test("confines a listed project's own network, but not between its containers", async () => {
    await whyShows(a, `${WIKI_DB} --from ${WIKI}`, works);
    await whyShows(a, `${PRINTER}:631 --from ${WIKI}`, works);
    for (const target of [`${NAS}:445`, WIKI_GATEWAY])
      await whyShows(a, `${target} --from ${WIKI}`, egressDenied);
  });

  test("leaves another of Docker's networks to Docker's isolation", async () => {
    dropOn(a, `-d ${BLOG_DB}/32`, 'FORWARD');
    await whyShows(a, `${BLOG_DB} --from ${WIKI}`, { conclusion: { code: 'networks-isolated' } });
  });

  test("only a project's exception is inconclusive while the policy's table is missing", async () => {
    failPolicy(NOT_APPLIED);
    await whyShows(a, `${NAS}:445 --from ${at.web}`, {
      conclusion: {
        kind: 'unknown',
        text: containing(`shop should reach ${NAS}, but may not`),
        fix: NOT_APPLIED.fix,
      },
    });
    await whyShows(a, `${PRINTER}:631 --from ${at.web}`, works);
  });

  test('promises no denial while the rules for the sender are not applied', async () => {
    const inconclusive = {
      conclusion: { kind: 'unknown', text: /apps should not reach .*, but may\. .*nft has failed/ },
    };
    const failure = problem('egress-not-applied', { network: 'apps', reason: 'nft has failed' });
    const ofProjects = vi.spyOn(a.agent.extras.egress, 'failureOn').mockReturnValue(failure);
    await whyShows(a, `${NAS} --from ${WIKI}`, inconclusive);
    await whyShows(a, `${NAS} --from ${at.web}`, egressDenied);
    ofProjects.mockRestore();
    vi.spyOn(a.agent.network.dataPlane, 'networkRulesFailure', 'get').mockReturnValue(failure);
    await whyShows(a, `${NAS} --from ${at.web}`, inconclusive);
    await whyShows(a, `${NAS} --from ${WIKI}`, egressDenied);
  });
});
