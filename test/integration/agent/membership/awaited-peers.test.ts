import { expect, test } from 'vitest';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { TestCluster } from '../../../support/in-process/test-cluster.ts';
import { configOf } from '../../../support/samples/cluster-state.ts';

const OTHER_SITE = toIp('127.0.9.13');

test('the firewall rules that join prints also admit the --peers that have yet to join', async () => {
  await using cluster = await TestCluster.create();
  const [first, second] = [cluster.addHost('first'), cluster.addHost('second')];
  const peers = [first.address, second.address, OTHER_SITE].map((ip) => ({ ip, port: first.port }));
  const { token } = await first.init(configOf('{"Network": "10.5.0.0/16"}'), { peers });
  second.system.iptables[4].change('filter', ':INPUT DROP');

  const { firewallSteps } = await second.join(token, first);
  const sources = firewallSteps?.flatMap(({ fix }) => fix.match(/(?<= -s )\S+/g) ?? []);
  expect(new Set(sources)).toEqual(new Set(['127.0.0.0/24', `${OTHER_SITE}/32`]));
});
