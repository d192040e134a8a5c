/** The refusals around encryption that need no WireGuard in the kernel. test/vm/encryption.test.ts has the tunnel itself. */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { Agent } from '../lab/agent.ts';
import { type Cluster, fourHosts, type Hosts, startCluster } from '../lab/cluster.ts';
import { useLab } from '../lab/use-lab.ts';

let hosts: Hosts;
let cluster: Cluster;
useLab(async (lab) => {
  hosts = await fourHosts(lab);
  cluster = await startCluster([hosts.a, hosts.b]);
});

test('config set names the hosts that cannot have WireGuard, and changes nothing, also with --yes', async () => {
  const file = join(hosts.a.directory, 'network.json');
  writeFileSync(
    file,
    '{"Network": "10.5.0.0/16", "Encryption": "wireguard", "WireGuard": {"ListenPort": 6473}}',
  );
  expect(await cluster.agent('a').refused(['config', 'set', file, '--yes'])).toMatchObject({
    exitCode: 7,
    text: 'UDP port 6473, which WireGuard needs, is in use on a, b.',
  });
  expect(await cluster.agent('a').json(['config', 'get'])).not.toHaveProperty('Encryption');
  expect(await cluster.agent('b').refused(['rekey'])).toMatchObject({ code: 'no-wireguard-key' });
});

test("init leaves somebody else's flannel-wg alone", async () => {
  await hosts.c.ip('link add flannel-wg type bridge');
  expect(await new Agent(hosts.c).refused(['init', '--encryption', 'wireguard'])).toMatchObject({
    exitCode: 7,
    text: 'The interface flannel-wg exists already on this host, and was not made by tsflannel.',
  });
});
