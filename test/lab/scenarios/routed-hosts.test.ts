/** Hosts in a routed network: the address is on `lo`, and two uplinks with different MTUs share the traffic. */
import { expect, test } from 'vitest';
import { passes } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import { areWell, configFile, DUAL_STACK, routed } from '../../support/lab/cluster.ts';
import type { Container } from '../../support/lab/lab.ts';
import { RoutedNetwork } from '../../support/lab/routed-network.ts';
import { useLab } from '../../support/lab/use-lab.ts';

/** The MTU of the smaller uplink, less VXLAN over IPv6. */
const CONTAINER_MTU = 8000 - 70;

let network: RoutedNetwork;
let a: Agent;
let b: Agent;
let from: Container;
let to: Container;

useLab(async (lab) => {
  network = await RoutedNetwork.create(lab);
  a = new Agent(await network.host('a', 11, { isNumbered: true }));
  b = new Agent(await network.host('b', 12));
  await a.host.sysctl('net.ipv4.conf.up1.rp_filter', 1);
  const config = configFile(a.host, { ...DUAL_STACK, Backend: { Type: 'vxlan' } });
  const { token } = await a.init(['--peers', '10.70.0.11,10.70.0.12', '--config', config]);
  await b.join(token, ['10.70.0.11']);
  await routed([a, b]);
  [from, to] = await Promise.all([a.container(lab), b.container(lab)]);
});

/** Waits until packets of the containers' full length pass in both families. */
async function containersConnect(): Promise<void> {
  for (const address of to.addresses) {
    const payload = CONTAINER_MTU - (address.includes(':') ? 48 : 28);
    await passes(`a ping of ${address}`, () =>
      from.run(['ping', '-c1', '-W1', '-Mdo', `-s${payload}`, address]),
    );
  }
}

test('containers connect with the MTU of the uplinks, not that of lo or of the management network', async () => {
  for (const agent of [a, b]) expect(agent.subnetEnv()).toMatchObject({ FLANNEL_MTU: `${CONTAINER_MTU}` });
  await containersConnect();
  await b.shows({ health: 'healthy', node: { iface: 'lo', publicIp: '10.70.0.12' } });
  await areWell([a]);
});

test('the host reaches its own subnet and remote containers', async () => {
  for (const address of [a.tunnelAddress, from.address, to.address])
    await a.host.run(['ping', '-c1', '-W5', address]);
});

test('every uplink drops forged container addresses, and has no strict reverse path filter', async () => {
  const table = await a.host.run(['nft', 'list chain ip tsflannel tsf-prerouting']);
  const dropped = /iifname \{ (.*) \} drop/.exec(table)?.[1]?.split(', ');
  expect(dropped?.toSorted()).toEqual(['"flannel.1"', '"up0"', '"up1"']);
  expect(await a.host.sysctl('net.ipv4.conf.up1.rp_filter')).toBe('2');
});

test('containers stay connected when an uplink is lost, and after a restart without it', async () => {
  await network.useUplinks(a.host, ['up1']);
  await a.host.ip('link delete up0');
  await containersConnect();
  await a.restart(['--iface', 'lo']);
  await a.shows({ health: 'healthy', node: { iface: 'lo', publicIp: '10.70.0.11' } });
  await containersConnect();
});
