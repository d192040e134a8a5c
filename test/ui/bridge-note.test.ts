/** What the first screen says where traffic within a bridge is invisible. Needs no browser. */
import { expect, test } from 'vitest';
import { flatten } from '../../src/ui/page/element.ts';
import { describeCluster } from '../../src/ui/page/model/cluster.ts';
import { EMPTY_LAYOUT } from '../../src/ui/page/model/layout.ts';
import { parseRoute } from '../../src/ui/page/model/route.ts';
import { applicationsView } from '../../src/ui/page/views/applications.ts';
import { applicationsOf, container } from './sample-applications.ts';
import { sampleNetwork } from './sample-network.ts';

test('only an application that shares a bridge without br_netfilter has a note with the commands', () => {
  const all = applicationsOf([
    container('shop', 'web', 0),
    container('shop', 'db', 0),
    container('blog', 'app', 1),
  ]);
  const view = applicationsView({
    route: parseRoute(''),
    network: sampleNetwork({ hosts: 3, isTroubled: false }),
    cluster: describeCluster({
      ...all,
      hosts: all.hosts.map((host) => ({ ...host, hidesBridgeTraffic: true })),
    }),
    host: null,
    runs: {},
    outdated: null,
    flow: undefined,
    silences: new Map(),
    width: 1_000,
    diagnose: () => undefined,
    layOut: () => EMPTY_LAYOUT,
    fold: () => ({ chosen: new Map(), automatic: new Set(['shop', 'blog']) }),
    toggle: () => undefined,
  });
  const sections = flatten(view).flatMap((part) => (typeof part === 'string' ? [] : part.children));
  const noted = sections.filter((part) =>
    /modprobe br_netfilter.*virtual machines/.test(JSON.stringify(part)),
  );
  expect(noted).toMatchObject([{ attributes: { 'aria-label': 'shop' } }]);
});
