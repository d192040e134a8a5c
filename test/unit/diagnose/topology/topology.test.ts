import { describe, expect, test } from 'vitest';
import { bridgeOf } from '../../../../src/cluster/state/networks/named-network.ts';
import type { Restrictions } from '../../../../src/config/restrictions.ts';
import { bypassesOf } from '../../../../src/diagnose/topology/bypasses.ts';
import { topologyProblems } from '../../../../src/diagnose/topology/problems.ts';
import { Topology } from '../../../../src/diagnose/topology/topology.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import {
  type EngineContainer,
  parseContainer,
  parseInspection,
} from '../../../../src/runtime/containers/containers.ts';
import type { RuntimeName } from '../../../../src/runtime/names.ts';
import { ALLOW_FROM, composeLabels } from '../../../support/samples/restricted.ts';
import { idOf } from '../../../support/samples/shop.ts';
import { network } from '../../runtime/networks.ts';

const PROXY = {
  id: '0123456789',
  name: 'proxy',
  range: toCidr('10.6.0.0/16'),
  slice: toCidr('10.6.0.0/24'),
  gateway: toIp('10.6.0.1'),
  internal: false,
};
const NETWORKS = [
  network('proxy', [PROXY.range], { device: bridgeOf(PROXY) }),
  network('early', ['172.18.0.0/16']),
  network('tardy', ['172.19.0.0/16']),
  network('closed', ['172.20.0.0/16'], { internal: true }),
  network('wire', ['192.168.0.0/16'], { driver: 'macvlan', device: null }),
];

let containersMade = 1;

/** `name` is PROJECT-SERVICE, and `networks` are separated by spaces. */
function service(
  name: string,
  networks: string,
  labels = {},
  Ports: readonly object[] = [],
): EngineContainer {
  const [project = '', alias = ''] = name.split('-');
  containersMade++;
  const endpoints = NETWORKS.filter((each) => networks.includes(each.name)).map((each) => [
    each.name,
    { IPAddress: each.subnets[0]?.replace('0/16', `${containersMade}`), Aliases: [alias] },
  ]);
  const Labels = { ...composeLabels(project, alias), ...labels };
  const listed = parseContainer({ Id: idOf(name), Names: [`/${name}`], Labels, Ports });
  return parseInspection(listed, { NetworkSettings: { Networks: Object.fromEntries(endpoints) } });
}

function hostWith(
  containers: readonly EngineContainer[],
  restrictions: Restrictions,
  name: RuntimeName = 'Docker',
) {
  const proxy = { ...PROXY, ...restrictions };
  const runtime = { name, defaultNetwork: 'bridge' };
  const topology = new Topology({ runtime, containers, networks: NETWORKS, named: [proxy], subnets: [] });
  return {
    topology,
    bypasses: bypassesOf(topology, proxy).map((each) => `${each.container} ${each.kind} ${each.network}`),
    problems: topologyProblems(topology, [proxy], []),
  };
}

describe('--egress internet', () => {
  test.each([
    ['early', 'Docker', 'lan'],
    ['tardy', 'Docker', 'host'],
    ['closed', 'Docker', 'host'],
    ['wire', 'Docker', 'lan'],
    ['tardy', 'Podman', 'lan'],
  ] as const)('beside network %s of %s leaves the %s open, to a sidecar too', (other, runtime, reach) => {
    const app = service('wiki-app', `proxy ${other}`);
    const sidecar = { ...service('wiki-sidecar', ''), networkOwner: app.id };
    const unaffected = [service('wiki-db', other), service('blog-web', 'proxy')];
    const { bypasses, problems } = hostWith([app, sidecar, ...unaffected], { egress: 'internet' }, runtime);
    expect(bypasses).toEqual([`wiki-app ${reach} ${other}`, `wiki-sidecar ${reach} ${other}`]);
    expect(problems).toMatchObject([{ code: 'egress-bypassed' }]);
  });
});

describe('a policy', () => {
  test('is bypassed on a local network only if it would stop a neighbour there', () => {
    const db = service('wiki-db', 'proxy early', { [ALLOW_FROM]: 'app:5432' });
    const { bypasses, problems } = hostWith([db, service('wiki-app', 'proxy early')], { policy: 'enforce' });
    expect(bypasses).toEqual(['wiki-db network early']);
    expect(problems).toMatchObject([{ code: 'allow-from-bypassed' }]);
  });

  test('is bypassed by a published port, unless that is on loopback', () => {
    const publishing = (name: string, IP: string): EngineContainer =>
      service(name, 'proxy', {}, [{ IP, PrivatePort: 80, PublicPort: 80 }]);
    const containers = [publishing('wiki-app', '0.0.0.0'), publishing('wiki-db', '127.0.0.1')];
    expect(hostWith(containers, { policy: 'enforce' }).bypasses).toEqual(['wiki-app published-port null']);
  });
});

describe("with another project's namesake on the named network", () => {
  test.each([
    ['early', 'enforce', 'wiki-redis', []],
    ['tardy', 'enforce', 'auth-redis', ['name-leads-to-forbidden']],
    ['closed', 'open', 'auth-redis', ['name-shadowed']],
    ['proxy', 'audit', 'auth-redis,wiki-redis', ['name-leads-to-forbidden']],
  ] as const)('a name on network %s under policy %s leads to %s', (own, policy, expected, codes) => {
    const app = service('wiki-app', `proxy ${own}`);
    const containers = [app, service('auth-redis', 'proxy'), service('wiki-redis', own)];
    const { topology, problems } = hostWith(containers, { policy });
    expect(topology.resolve(app, 'redis').map(({ container }) => container.name)).toEqual(
      expected.split(','),
    );
    expect(problems.map(({ code }) => code)).toEqual(codes);
  });
});

test('namesakes are no clash for a client that may reach none of them', () => {
  const containers = ['shop-db', 'blog-db', 'wiki-app'].map((name) => service(name, 'proxy'));
  expect(hostWith(containers, { policy: 'enforce' }).problems).toEqual([]);
});
