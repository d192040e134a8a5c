/** `lease ls`, `reserve` and `rm`, and the history of leases. */
import { describe, expect, test } from 'vitest';
import { localState } from '../../../../../src/agent/cluster/local-state.ts';
import { listLeases } from '../../../../../src/agent/operations/cluster/leases.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { becomes } from '../../../../support/eventually.ts';
import { errorWith } from '../../../../support/expect-errors.ts';
import { operationOn } from '../../../../support/in-process/agents.ts';
import { TestCluster, useCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { configOf, HOUR_MS } from '../../../../support/samples/cluster-state.ts';
import { testsAreSteps } from '../../../../support/steps.ts';

const FREE = '10.5.50.0/24';

const leasesOn = async (host: TestHost) => (await host.ask('leases', {})).data;

describe('the leases of two hosts', () => {
  let vps: TestHost;
  let nas: TestHost;
  useCluster(['vps', 'nas'], (hosts) => ({ vps, nas } = hosts));
  testsAreSteps();

  test('are listed with their hosts, addresses and expiry', async () => {
    expect(await vps.json('lease ls')).toEqual(
      [vps, nas].map((host) => ({
        subnet: host.subnet,
        ipv6Subnet: null,
        nodeId: operationOn(host).agent.cluster.nodeId,
        nodeName: host.name,
        publicIp: host.address,
        publicIpv6: null,
        backendType: 'host-gw',
        backendData: expect.objectContaining({ VNI: 1 }),
        backendV6Data: null,
        expiresAt: expect.toSatisfy((time) => Math.round((Date.parse(time) - Date.now()) / HOUR_MS) === 24),
        reserved: false,
        state: 'active',
      })),
    );
  });

  test('a free subnet is reserved for one host, and listed without a holder', async () => {
    const reserved = { subnet: FREE, node: { name: 'nas' }, holds: nas.subnet };
    expect(await vps.json(`lease reserve ${FREE} nas`)).toMatchObject({ ...reserved, changed: true });
    expect(await vps.json(`lease reserve ${FREE} nas`)).toMatchObject({ ...reserved, changed: false });
    expect(await vps.error(`lease reserve ${FREE} vps`)).toMatchObject({
      exitCode: 7,
      text: expect.stringContaining('reserved for host nas.'),
    });
    expect((await leasesOn(vps)).slice(1)).toMatchObject([
      { nodeName: 'nas', reserved: false },
      {
        subnet: FREE,
        ipv6Subnet: null,
        nodeName: 'nas',
        publicIp: null,
        backendType: 'host-gw',
        expiresAt: null,
        reserved: true,
        state: 'reserved',
      },
    ]);
  });

  test('a reservation is released once', async () => {
    const released = { node: { name: 'nas' }, reservation: true, lease: null, keptBy: null };
    expect(await vps.json(`lease rm ${FREE}`)).toMatchObject(released);
    expect(await vps.error(`lease rm ${FREE}`)).toEqual(errorWith('no-such-lease', 1, FREE, 'lease ls'));
  });

  test('an IPv6 reservation is listed as such, unless a lease has that subnet', () => {
    const { agent, replica } = operationOn(vps);
    const ipv6Subnet = toCidr('fd00:5:0:7::/64');
    const state = { ...localState(replica), reservations: new Map([[ipv6Subnet, agent.cluster.nodeId]]) };
    expect(listLeases(replica, state).slice(2)).toMatchObject([{ subnet: null, ipv6Subnet }]);
    const leases = new Map([...state.leases].map(([key, lease]) => [key, { ...lease, ipv6Subnet }]));
    expect(listLeases(replica, { ...state, leases })).toMatchObject([
      { reserved: true },
      { reserved: false },
    ]);
  });

  test('without --yes, rm ends only the reservation of a subnet in use', async () => {
    await vps.text(`lease reserve ${nas.subnet} nas`);
    expect(await leasesOn(vps)).toMatchObject([{ reserved: false }, { reserved: true, state: 'active' }]);
    const kept = { reservation: true, lease: null, keptBy: { name: 'nas' } };
    expect(await vps.json(`lease rm ${nas.subnet}`)).toMatchObject(kept);
    expect(await vps.error(`lease rm ${nas.subnet}`)).toEqual(
      errorWith('lease-in-use', 9, `nas is using ${nas.subnet}`, 'member rm nas --yes'),
    );
    expect(await leasesOn(vps)).toMatchObject([{}, { subnet: nas.subnet, reserved: false }]);
  });

  test('with --yes, rm moves the host to another subnet, and the history has both', async () => {
    const released = { reservation: false, lease: 'active', keptBy: null };
    expect(await vps.json(`lease rm ${nas.subnet} --yes`)).toMatchObject(released);
    await becomes('the history', () => vps.json('leases --history 10.5.0.0/16'), [
      { nodeName: 'nas', subnet: expect.not.stringContaining(nas.subnet), until: null },
      { nodeName: 'nas', subnet: nas.subnet, from: expect.any(String), until: expect.any(String) },
      { nodeName: 'vps', subnet: vps.subnet, until: null },
    ]);
    expect(await vps.json(`leases --history ${vps.subnet}`)).toMatchObject([{ nodeName: 'vps' }]);
  });

  test('--at shows the holders at a time, newest first, and rejects the future', async () => {
    expect(await vps.json('leases --at 1h')).toEqual([]);
    await becomes('the holders now', () => vps.json(`leases --at ${new Date().toISOString()}`), [
      { nodeName: 'nas', until: null },
      { nodeName: 'vps' },
    ]);
    const future = new Date(Date.now() + HOUR_MS).toISOString();
    expect(await vps.error(`leases --at ${future}`)).toEqual(errorWith('in-the-future', 2, '--at'));
  });

  test('the subnet of a removed host keeps its name, and is freed without --yes', async () => {
    await nas.stop();
    const { subnet } = await vps.json('member rm nas');
    expect(await leasesOn(vps)).toMatchObject([{}, { subnet, nodeName: 'nas', state: 'absent' }]);
    expect(await vps.json(`lease rm ${subnet}`)).toMatchObject({ node: { name: 'nas' }, lease: 'absent' });
    expect(await leasesOn(vps)).toMatchObject([{ nodeName: 'vps' }]);
  });
});

test('a lease that was imported from flannel is reserved, and named by its address', async () => {
  await using cluster = await TestCluster.create();
  const vps = cluster.addHost('vps');
  const subnet = toCidr('10.5.9.0/24');
  const unused = { ipv6Subnet: null, publicIpv6: null, backendData: null, backendV6Data: null };
  const flannelHosts = [{ subnet, publicIp: toIp('127.0.0.99'), ...unused }];
  await vps.init(configOf('{"Network": "10.5.0.0/16"}'), { flannelHosts });
  expect((await leasesOn(vps)).find((each) => each.subnet === subnet)).toMatchObject({
    nodeName: '127.0.0.99',
    expiresAt: null,
    reserved: true,
    state: 'reserved',
  });
});
