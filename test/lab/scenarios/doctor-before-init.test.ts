/** What a new user runs before `init`: `doctor`. */
import { expect, test } from 'vitest';
import { Agent } from '../../support/lab/agent.ts';
import { Lab } from '../../support/lab/lab.ts';

async function newHost(lab: Lab): Promise<Agent> {
  const l2 = await lab.l2('lan');
  return new Agent(await lab.host('a', { l2, address: '10.99.1.11/24', gateway: '10.99.1.1' }));
}

test('doctor before init names each precondition, and fails those that this host does not meet', async () => {
  await using lab = await Lab.create();
  const a = await newHost(lab);
  // A host that is about to be migrated has flannel's device on the VXLAN port.
  await a.host.configure(['link add flannel.1 type vxlan id 1 dstport 8472', 'link set flannel.1 up']);
  const { code, stdout } = await a.cli(['doctor']);
  expect([code, stdout]).toEqual([0, expect.stringMatching(/^P06 ports +ok$[\s\S]*is ready for/m)]);

  await a.host.configure([
    'link delete flannel.1',
    'link add other type vxlan id 9 dstport 8472',
    'link set other up',
    'route add 10.6.0.0/16 dev eth0',
  ]);
  const options = ['--iface', 'eth9', '--network', '10.6.0.0/16'];
  const { exit, problems } = await a.doctor(options);
  expect([exit, problems]).toEqual([3, ['P06 port-unavailable', 'P07 no-interface', 'P08 network-in-use']]);
});
