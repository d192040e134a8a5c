import { expect, test } from 'vitest';
import { parseContainer } from '../../../../src/runtime/containers/containers.ts';
import { findSharedMacs } from '../../../../src/runtime/containers/shared-macs.ts';

function container(name: string, IPAddress: string, State = 'running') {
  const endpoint = { NetworkID: 'n1', IPAddress, MacAddress: '02:42:0a:05:01:02' };
  return parseContainer({
    Id: name,
    Names: [`/${name}`],
    State,
    NetworkSettings: { Networks: { lan: endpoint } },
  });
}

test.each([
  ['two running containers on a bridge', 'bridge', container('b', '10.5.1.3'), 1],
  ['a paused container', 'bridge', container('b', '10.5.1.3', 'paused'), 1],
  ['a stopped container', 'bridge', container('b', '10.5.1.3', 'exited'), 0],
  ['the containers of a pod', 'bridge', container('b', '10.5.1.2'), 0],
  ['containers on ipvlan', 'ipvlan', container('b', '10.5.1.3'), 0],
])('counts the conflicts of a MAC address that is shared by %s', (_, driver, other, count) => {
  const network = Object({ id: 'n1', name: 'lan', driver });
  expect(findSharedMacs([container('a', '10.5.1.2'), other], [network])).toHaveLength(count);
});
