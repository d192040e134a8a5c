/** The labels that `status` reports as mistakes, from Docker's document to the text. */
import { describe, expect, test } from 'vitest';
import { mistakeProblems } from '../../../src/services/announce/mistake-problems.ts';
import { node } from '../../support/samples/cluster-state.ts';
import { catalogOf, container, SHOP, shopCluster } from '../../support/samples/shop.ts';

/** What is said about one container for each set of labels. */
function said(...all: readonly Readonly<Record<string, string>>[]): readonly string[] {
  const { log, apply } = shopCluster();
  apply({ kind: 'assign-addresses', nodeId: node(1), services: [{ network: SHOP, name: 'backend' }] });
  const containers = all.map((labels, at) => container(`c${at}`, `10.6.1.${at + 2}`, { labels }));
  return mistakeProblems(catalogOf(log.state, containers)).map(({ text, fix }) => `${text} ${fix}`);
}

test.for([
  ['io.tsflannel.services', 'Rename it to io.tsflannel.service,'],
  ['io.tsflanel.service', 'Rename it to io.tsflannel.service,'],
  ['io.flannel.service', 'Rename it to io.tsflannel.service,'],
  ['tsflannel.service', 'Rename it to io.tsflannel.service,'],
  ['com.tsflannel.volume', 'Rename it to io.tsflannel.volumes,'],
  ['IO.TSFLANNEL.DNS', 'Rename it to io.tsflannel.dns,'],
  ['io.tsflannel.allow_from', 'Rename it to io.tsflannel.allow-from,'],
  ['io.tsflannel.service: backend', 'Its key includes the value'],
  ['io.tsflannel.port', 'Remove the label'],
  ['io.tsflannel.\u001b[2J', '"io.tsflannel.\\u001b[2J"'],
] as const)('the key %j is reported', ([key, words]) => {
  expect(said({ [key]: 'x' })).toEqual([expect.stringContaining(words)]);
});

test("valid labels and other programs' labels are not reported", () => {
  const valid = { 'io.tsflannel.dns': 'True ', 'io.tsflannel.volumes': '', 'io.tsflannel.allow-from': 'api' };
  const foreign = {
    'traefik.http.routers.tsflannel.service': 'x',
    'io.channel.service': 'x',
    'flannel.version': '1',
  };
  expect(said(valid, foreign)).toEqual([]);
});

test('an invalid value is reported once, with all containers that have it', () => {
  const quoted = { 'io.tsflannel.dns': '"false"' };
  expect(said(quoted, quoted)).toEqual([
    expect.stringMatching(/of c0, c1 .* '"false"'.*Leave out the quotes/),
  ]);
  expect(said({ 'io.tsflannel.volumes': 'perhost' })).toEqual([
    expect.stringContaining('Set it to per-host'),
  ]);
});

test('a service in two projects is reported until all its replicas say that it is shared', () => {
  const replica = (project: string, shared = ''): Record<string, string> => ({
    'com.docker.compose.project': project,
    'io.tsflannel.service': 'backend',
    'io.tsflannel.shared-service': shared,
  });
  expect(said(replica('shop'), replica('shop'), replica(''))).toEqual([]);
  expect(said(replica('shop'), replica('blog', 'true'))).toEqual([
    expect.stringContaining('projects: blog, shop.'),
  ]);
  expect(said(replica('shop', 'true'), replica('blog', 'true'))).toEqual([]);
});

describe('prefer-local', () => {
  const api = {
    'com.docker.compose.project': 'shop',
    'com.docker.compose.service': 'api',
    'io.tsflannel.prefer-local': 'true',
  };
  const advice = 'io.tsflannel.service=api-service,.* clients must then use the name api-service';

  test("is reported once for the replicas of a service with their Compose service's name", () => {
    const replica = { ...api, 'io.tsflannel.service': 'API' };
    expect(said(replica, replica)).toEqual([
      expect.stringMatching(`of c0, c1 has no effect: api is also the name of the Compose .*${advice}`),
    ]);
  });

  test('is reported without a service', () => {
    expect(said(api)).toEqual([expect.stringMatching(`needs the label io.tsflannel.service too.*${advice}`)]);
    expect(said({ 'io.tsflannel.prefer-local': 'true' })).toEqual([expect.stringContaining('=c0-service,')]);
  });

  test.for([
    ['the advised label', { 'io.tsflannel.service': 'api-service' }],
    ['a container of "compose run"', { 'io.tsflannel.service': 'api', 'com.docker.compose.oneoff': 'True' }],
    ['a service label that has its own warning', { 'io.tsflannel.service': 'my.api' }],
    ['the value false', { 'io.tsflannel.service': 'api', 'io.tsflannel.prefer-local': 'false' }],
  ] as const)('is not reported for %s', ([, labels]) => {
    expect(said({ ...api, ...labels })).toEqual([]);
  });
});
