import { expect, test } from 'vitest';
import {
  announcedContainers,
  describeContainers,
} from '../../../../../src/agent/extras/applications/container-list.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { listedSummary } from '../../../../../src/runtime/containers/container-summary.ts';
import { parseContainer } from '../../../../../src/runtime/containers/containers.ts';

test("the DNS records of a host that nobody has looked at give its containers with each one's networks", () => {
  const names = ['shop-web-1', 'web', '0123456789ab'];
  const records = [
    { names, addresses: [toIp('10.5.1.2')], project: 'shop', healthy: false },
    { names, addresses: [toIp('10.6.1.2')], project: 'shop', network: '00000000aa' },
    { names: ['cache', 'redis'], addresses: [toIp('10.5.1.3')] },
  ];
  expect(announcedContainers(records, [{ id: '00000000aa', name: 'back', internal: true }])).toMatchObject([
    {
      name: 'shop-web-1',
      id: '0123456789ab',
      service: 'web',
      health: 'unhealthy',
      networks: [{ name: 'tsflannel' }, { name: 'back', internal: true, addresses: ['10.6.1.2'] }],
    },
    { name: 'cache', project: null, service: null },
  ]);
});

test.for([
  [{ Status: 'Up 2 hours (healthy)' }, { health: 'healthy', exitCode: null }],
  [{ Status: 'Up 1 second (health: starting)' }, { health: 'starting' }],
  [{ Status: 'Up 2 hours (Paused)' }, { health: null }],
  [
    { State: 'restarting', Status: 'Restarting (137) 1 second ago' },
    { isRestarting: true, exitCode: 137 },
  ],
  [
    { Image: 7, Status: [], Ports: [{ PublicPort: 'x' }] },
    { image: null, health: null, ports: [] },
  ],
] as const)("Docker's entry %j is summarised as %j", ([entry, summary]) => {
  expect(listedSummary(entry)).toMatchObject(summary);
});

test.each([
  ['a power cut', '10.5.1.2'],
  ['a power cut in a former subnet', '10.5.7.2'],
  ['a user', ''],
])(
  'a container of docker0 that %s has stopped is on one network after a restart of Docker',
  (_, IPAddress) => {
    const subnet = toCidr('10.5.1.0/24');
    const docker0 = Object({
      id: 'new',
      name: 'bridge',
      driver: 'bridge',
      device: 'docker0',
      subnets: [subnet],
      labels: {},
    });
    const Networks = { bridge: { NetworkID: 'old', IPAddress } };
    const stopped = parseContainer({
      Id: 'a',
      Names: ['/once'],
      State: 'exited',
      NetworkSettings: { Networks },
    });
    const containers = [{ ...stopped, details: null }];
    const host = { containers, networks: [docker0], subnets: [subnet], named: [], hasDns: true };
    expect(describeContainers(host)).toMatchObject([{ networks: [{ kind: 'shared', addresses: [] }] }]);
  },
);
