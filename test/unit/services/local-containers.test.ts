import { describe, expect, test } from 'vitest';
import { LABEL, namedContainers, ownedNameKeys } from '../../../src/cluster/state/containers/names.ts';
import { NAMES_PER_CONTAINER_MAX, OWNED_NAMES_MAX } from '../../../src/config/limits.ts';
import { ownedNamesOf } from '../../../src/services/catalog/local/owned-names.ts';
import { published } from '../../../src/services/catalog/local/published.ts';
import { locals, named, type Sample } from '../../support/samples/services.ts';

const ID = 'db0123456789'.padEnd(64, 'f');
const SHORT_ID = ID.slice(0, 12);
const namesOf = (sample: Partial<Sample>) =>
  published(locals({ name: 'Box_1', id: ID, ...sample }))[0]?.names;

describe('the DNS names of a container', () => {
  test.each<[string, Partial<Sample>, readonly string[] | undefined]>([
    ['are its name and short id', {}, ['box_1', SHORT_ID]],
    ['include an alias with which its id begins', { aliases: ['db'] }, ['box_1', 'db', SHORT_ID]],
    ['include its host name', { details: { hostname: 'rabbit1' } }, ['box_1', 'rabbit1', SHORT_ID]],
    [
      'omit names that are not valid DNS labels',
      { aliases: ['api.example.com', '-a', 'ü'] },
      ['box_1', SHORT_ID],
    ],
    [
      'on docker0 are its name and service',
      { network: 'bridge', service: 'db', details: { hostname: 'x' } },
      ['box_1', 'db'],
    ],
    [
      'omit the service name under "compose run"',
      { service: 'db', aliases: [], labels: { 'com.docker.compose.oneoff': 'True' } },
      ['box_1', SHORT_ID],
    ],
    [
      'omit a service label inherited from the image',
      { service: 'db', aliases: [], labels: { 'com.docker.compose.version': '2.26.1' } },
      ['box_1', SHORT_ID],
    ],
    ['are not published if it has the opt-out label', { labels: { 'io.tsflannel.dns': 'false' } }, undefined],
    [
      'are not published if a space follows that label',
      { labels: { 'io.tsflannel.dns': 'false ' } },
      undefined,
    ],
    ['are not published from another network', { network: 'private' }, undefined],
    ['are not published while it is stopped', { state: 'stopped' }, undefined],
  ])('%s', (_, sample, wanted) => {
    expect(namesOf(sample)).toEqual(wanted);
  });

  test.each<[string, Partial<Sample>, readonly string[] | undefined]>([
    ['include an alias with a dot', { aliases: ['Auth.example.org'] }, ['auth.example.org']],
    [
      'omit the names that Compose adds',
      { name: 'example.org', service: 'shop.app', aliases: ['example.org', 'shop.app'] },
      undefined,
    ],
    [
      'omit invalid aliases and those in our domain',
      { aliases: ['a..b', 'a.', `${'x'.repeat(64)}.org`, `${'x.'.repeat(127)}x`, 'a.tsflannel.internal'] },
      undefined,
    ],
    [
      'omit a host name with a dot, which older Docker lists as an alias',
      { aliases: [SHORT_ID, 'example.org'], details: { hostname: 'example.org' } },
      undefined,
    ],
    [
      'include a host name that is also an explicit alias',
      { aliases: ['example.org'], details: { hostname: 'example.org' } },
      ['example.org'],
    ],
  ])('%s', (_, sample, wanted) => {
    const id = SHORT_ID.padEnd(64, 'c');
    expect(namedContainers(published(locals({ name: 'box', id, ...sample })))[0]?.aliases).toEqual(wanted);
  });

  test('always fit into a log entry, for any name that Docker allows', () => {
    const aliases = Array.from({ length: 1_000 }, (_, n) => `alias${n % 2 ? '-' : '.'}${n}`);
    const containers = locals(
      ...['x'.repeat(200), `${'x'.repeat(200)}y`, 'my app-'].map((project) => ({
        name: 'a',
        project,
        aliases,
      })),
    );
    const entries = namedContainers(published(containers));
    expect(entries.map(({ names }) => names.length)).toEqual(Array(3).fill(NAMES_PER_CONTAINER_MAX));
    expect(
      new Set(entries.map(({ project }) => project).filter((project) => LABEL.test(project ?? ''))).size,
    ).toBe(3);
    expect(ownedNameKeys(ownedNamesOf([], containers, [])).length).toBeGreaterThan(1_500);
  });
});

test('a paused or unhealthy container is published as not healthy', () => {
  const containers = locals(
    { name: 'a' },
    { name: 'b', state: 'paused' },
    { name: 'c', details: { isHealthy: false } },
  );
  expect(published(containers).map(({ healthy }) => healthy)).toEqual([undefined, false, false]);
});

test("a container in another container's network namespace queries as a member of that one's networks", () => {
  const [, sidecar] = locals(
    { name: 'vpn', id: 'abc' },
    { name: 'app', project: 'shop', networkOwner: 'abc' },
  );
  expect(sidecar).toMatchObject({
    getsShortNames: true,
    usesDockerDns: true,
    project: 'shop',
    addresses: [],
  });
});

describe('the owned names that a host announces', () => {
  const web = { name: 'shop-web-1', project: 'shop', service: 'web' };

  test("include other hosts' owned names of its own projects, so that they outlive those hosts", () => {
    const other = {
      containers: [named('shop-db-1 db', '10.5.2.2', { project: 'shop' })],
      ownedNames: ['queue.shop', 'db.blog'],
    };
    const ownedNames = ownedNamesOf([], locals(web), [other]);
    expect(ownedNames).toEqual(['web.shop', 'db.shop', 'queue.shop']);
    expect(ownedNamesOf(ownedNames, locals(web), [])).toEqual(ownedNames);
  });

  test('leave out projects that never joined the network', () => {
    expect(ownedNamesOf([], locals({ ...web, network: 'private' }), [])).toEqual([]);
  });

  test('drop the oldest owned names of removed projects, but none of a current project', () => {
    let ownedNames: readonly string[] = ['db.shop'];
    for (let run = 0; run < 300; run++)
      ownedNames = ownedNamesOf(
        ownedNames,
        locals(web, { name: 'x', project: `ci-${run}`, service: 'x' }),
        [],
      );
    expect([ownedNames.length, ownedNames[0], ownedNames.at(-1)]).toEqual([131, 'db.shop', 'x.ci-299']);
  });

  test('converge at the size limit, even if other hosts remember more', () => {
    const other = {
      containers: [],
      ownedNames: Array.from({ length: OWNED_NAMES_MAX }, (_, n) => `s${n}.shop`),
    };
    const ownedNames = ownedNamesOf([], locals(web), [other]);
    expect([ownedNames.length, ownedNames[0]]).toEqual([OWNED_NAMES_MAX, 'web.shop']);
    expect(ownedNamesOf(ownedNames, locals(web), [other])).toEqual(ownedNames);
  });
});
