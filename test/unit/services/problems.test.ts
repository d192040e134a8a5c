import { describe, expect, test } from 'vitest';
import { parseResolverSettings } from '../../../src/runtime/containers/resolver-settings.ts';
import type { CatalogHost } from '../../../src/services/catalog/catalog.ts';
import { published } from '../../../src/services/catalog/local/published.ts';
import { hasTooManyNames } from '../../../src/services/dns/intercept/name-selection.ts';
import { namingProblems, resolverProblems } from '../../../src/services/dns/problems.ts';
import { Directory } from '../../../src/services/dns/resolve/directory.ts';
import { Usage } from '../../../src/services/dns/usage.ts';
import { host, locals, named, type Sample } from '../../support/samples/services.ts';
import { interceptedNames } from './intercepted-names.ts';

const service = (project: string, name: string, more: Partial<Sample> = {}): Sample => ({
  name: `${project}-${name}-1`,
  project,
  service: name,
  ...more,
});

function problemsOf(samples: readonly Sample[], ...others: readonly CatalogHost[]): readonly string[] {
  const containers = locals(...samples);
  const directory = new Directory([host('a', published(containers), { isOwn: true }), ...others]);
  return namingProblems({ directory, isLocal: () => false, allowsCrossProject: true }, containers).map(
    ({ severity, code, text }) => `${severity} ${code}: ${text}`,
  );
}

describe('DNS status', () => {
  const remoteDb = (project: string) => host('b', [named(`${project}-db-1 db`, '10.5.2.2', { project })]);

  test('reports no problem for one project on two hosts', () => {
    expect(problemsOf([service('shop', 'web'), service('shop', 'db')], remoteDb('shop'))).toEqual([]);
  });

  test('warns of a name that two projects have on different hosts', () => {
    expect(problemsOf([service('staging', 'db')], remoteDb('prod'))).toEqual([
      expect.stringMatching(/^warning names-ambiguous: .* db \(prod, staging\)/),
    ]);
  });

  test.each<[string, readonly Sample[], readonly CatalogHost[]]>([
    ['stopped', [service('staging', 'db', { state: 'stopped' })], []],
    ['on another host', [], [remoteDb('staging')]],
    [
      'only named by depends_on',
      [service('staging', 'x', { labels: { 'com.docker.compose.depends_on': 'db:a:b' } })],
      [],
    ],
  ])("reports an error where Docker gives another project's db for one that is %s", (_, own, others) => {
    expect(problemsOf([service('prod', 'db'), service('staging', 'web'), ...own], ...others)[0]).toMatch(
      /^error names-conflict: .*"db" may resolve to prod-db-1 for project staging\.$/,
    );
  });

  test('reports no error on docker0, where the agent responds', () => {
    const samples = ['prod', 'staging'].map((project) => service(project, 'db', { network: 'bridge' }));
    expect(problemsOf(samples)).toEqual([expect.stringMatching(/^warning names-ambiguous/)]);
  });

  test('warns of a project with the name of a host', () => {
    expect(problemsOf([service('b', 'web')], host('b', []))).toEqual([
      expect.stringContaining('name of a host: b.'),
    ]);
  });

  test('reports a container with more names than the limit, and the first omitted name', () => {
    const aliases = Array.from({ length: 200 }, (_, n) => `alias-${n + 2}`);
    expect(problemsOf([{ name: 'proxy', aliases }])).toEqual([
      expect.stringContaining('proxy (from "alias-129" on)'),
    ]);
  });

  test.each<[string, Partial<Sample>, readonly string[]]>([
    ['options ndots:1', {}, ['ndots:1 in /etc/resolv.conf']],
    ['', { details: { dnsOptions: ['ndots:5'] } }, ['ndots:5 of container web']],
    ['options ndots:1', { details: { dnsOptions: ['edns0'] } }, []],
    ['options ndots:1', { network: 'bridge' }, []],
  ])('reports ndots only if it breaks short names: "%s", %j', (conf, sample, wanted) => {
    const found = resolverProblems(locals({ name: 'web', ...sample }), parseResolverSettings(conf, ''), {
      wildcards: [],
      shadows: [],
    });
    expect(found.map(({ text }) => text)).toEqual(wanted.map((text) => expect.stringContaining(text)));
  });
});

describe("while no agent runs, the kernel's DNS filter", () => {
  const directory = new Directory([
    host('node-1', [named('db', '10.5.2.2')]),
    host('app', [named('web', '10.5.3.2')]),
  ]);
  const outageActions = (usage: Usage, ...samples: readonly Sample[]) =>
    Object.fromEntries(interceptedNames(directory, locals(...samples), usage));
  const [inside, outside] = [{ name: 'in' }, { name: 'out', network: 'private' }];

  test('intercepts no host queries if Docker forwards none from the network', () => {
    expect(
      Object.values(outageActions(new Usage(), { ...inside, network: 'bridge' }, outside)),
    ).not.toContain('held');
  });

  test("intercepts Docker's queries for containers, but none that may be for the LAN or the internet", () => {
    expect(outageActions(new Usage(), inside)).toMatchObject({
      db: 'held',
      'db.node-1': 'held',
      'node-1': 'delayed-for-containers',
      'web.app': 'released',
      '2.2.5.10.in-addr.arpa': 'released',
    });
  });

  test("holds a host's name only briefly, also if it is in use and a container has it too", () => {
    const namesakes = new Directory([host('node-1', [named('node-1', '10.5.2.2')]), host('node-2', [])]);
    const usage = new Usage();
    for (const name of ['node-1', 'node-2']) usage.answered.set(name, true);
    const actions = interceptedNames(namesakes, locals(inside), usage);
    expect([actions.get('node-1'), actions.get('node-2')]).toEqual(['delayed', 'delayed']);
  });

  test('intercepts only the names in use if the cluster has too many to list', () => {
    const many = Array.from({ length: 2_049 }, (_, n) => named(`c${n}`, `10.5.${n >> 7}.${n & 127}`));
    const large = new Directory([host('b', many)]);
    const usage = new Usage();
    usage.answered.set('c7', true);
    expect([hasTooManyNames(directory), hasTooManyNames(large)]).toEqual([false, true]);
    expect([...interceptedNames(large, locals(inside), usage)]).toEqual([['c7', 'held']]);
  });

  test('intercepts only names unique to the cluster network when other Docker networks exist', () => {
    const usage = new Usage();
    expect(outageActions(usage, inside, outside)['db']).toBe('held-for-containers');
    usage.answered.set('db', true);
    expect(outageActions(usage, inside, outside)['db']).toBe('held');
    usage.passedOn.set('db', true);
    expect(outageActions(usage, inside, outside)['db']).toBe('held-for-containers');
  });
});
