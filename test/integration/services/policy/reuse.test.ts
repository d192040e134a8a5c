/** The rules for addresses that change hands, with real agents. test/docker/address-reuse sends the packets. */
import { test, vi } from 'vitest';
import { portNumber } from '../../../../src/services/policy/port-numbers.ts';
import { becomes } from '../../../support/eventually.ts';
import { testCluster } from '../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../support/in-process/test-host.ts';

const POLICY = 'tsflannel-policy';

/** The refusals of all connections, each as the address and its sources. */
const closures = (host: TestHost) => (): readonly string[] =>
  [...host.nftables.text(POLICY, 'inet').matchAll(/ip daddr (\S+) ip saddr (.*) goto/g)].map(
    ([, address, sources]) => `${address} from ${sources}`,
  );
const bindings = (host: TestHost) => (): readonly string[] =>
  host.nftables.items(POLICY, 'tsf-owners-ip', 'bridge');

test('an address that has changed hands stays closed to a host without an agent, and only to that host', async () => {
  const { a, b, c } = await testCluster(['a', 'b', 'c']);
  await a.text('network create shop');
  const { address } = await b.runContainer('site', { networks: ['shop'] });
  await c.stop();
  b.docker.removeContainer('site');
  const admin = await b.runContainer('admin', { networks: ['shop'] });
  await becomes('the bindings', bindings(b), [`${portNumber(admin.pid * 10)} . ${address}`]);
  await becomes('the closures', closures(b), [`${address} from 10.6.3.0/24`]);

  // The next agent writes the table again from what this one has saved.
  await b.stop();
  b.nftables.load(`delete table inet ${POLICY}`);
  await b.start();
  await becomes('the closures after a restart', closures(b), [`${address} from 10.6.3.0/24`]);
  await c.start();
  await becomes('the closures after its return', closures(b), []);
});

test('a container of the same name gets its address back without a confirmation', async () => {
  const { a, b } = await testCluster(['a', 'b']);
  await a.text('network create shop');
  const { address } = await a.runContainer('site', { networks: ['shop'] });
  await b.stop();
  a.docker.removeContainer('site');
  await becomes('the closures', closures(a), [`${address} from 10.6.2.0/24`]);
  const { pid } = await a.runContainer('site', { networks: ['shop'] });
  await becomes('the bindings', bindings(a), [`${portNumber(pid * 10)} . ${address}`]);
  await becomes('the closures', closures(a), []);
});

test('turning DNS off closes no address of a running container', async () => {
  const { a, b } = await testCluster(['a', 'b']);
  await a.text('network create shop');
  await a.runContainer('site', { networks: ['shop'] });
  const { address } = await a.runContainer('admin', { networks: ['shop'] });
  await b.stop();
  await a.text('config set Names=false');
  a.docker.removeContainer('admin');
  await becomes('the closures', closures(a), [`${address} from 10.6.2.0/24`]);
});

test('a replaced port is looked up after its own event, and not after each removal of a container', async () => {
  const { a } = await testCluster(['a']);
  await a.text('network create shop');
  const site = await a.runContainer('site', { networks: ['shop'] });
  const admin = await a.runContainer('admin', { networks: ['shop'] });
  await becomes('both bindings', () => bindings(a)().length, 2);
  const announcePort = (port: number, iface: string): void =>
    a.system.kernel.emit({ kind: 'link', iface, vxlan: false, port });

  const replaced = { index: 7, name: 'veth1', bridge: 'tsfl-1', pid: site.pid, isHairpin: false };
  vi.spyOn(a.system, 'findBridgePorts').mockResolvedValue([replaced]);
  announcePort(admin.pid * 10, `veth${admin.pid}`);
  a.docker.removeContainer('admin');
  await becomes('the remaining binding', bindings(a), [`${portNumber(site.pid * 10)} . ${site.address}`]);

  announcePort(replaced.index, replaced.name);
  await becomes('the replaced port', bindings(a), [`${portNumber(replaced.index)} . ${site.address}`]);
});
