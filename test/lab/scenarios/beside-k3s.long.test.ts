/** k3s and flanneld write subnet.env at the same path as tsflannel. Their file is never replaced or removed. */
import { copyFileSync, existsSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { until } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import { configFile, fourHosts } from '../../support/lab/cluster.ts';
import { Lab } from '../../support/lab/lab.ts';
import { reaches } from '../../support/lab/probes.ts';

const K3S =
  'FLANNEL_NETWORK=10.42.0.0/16\nFLANNEL_SUBNET=10.42.0.1/24\nFLANNEL_MTU=1450\nFLANNEL_IPMASQ=true\n';
const contentOf = ({ subnetFile }: Agent): string => readFileSync(subnetFile, 'utf8');

test('following the advice for a k3s host gives a working host, and keeps the subnet.env of k3s', async () => {
  await using lab = await Lab.create();
  const { a, d } = await fourHosts(lab);
  await a.configure([
    `link add flannel.1 up type vxlan id 1 local ${a.address} dev eth0 dstport 8472 nolearning`,
    'address add 10.42.0.0/32 dev flannel.1',
  ]);
  const [beside, peer] = [new Agent(a), new Agent(d)];
  writeFileSync(beside.subnetFile, K3S);
  const { fix } = await beside.refused(['init']);
  const [, backend, path = ''] = /("Backend": \{.*?\}).*"--subnet-file (.*?)"/.exec(fix) ?? [];
  const config = ['--config', configFile(a, JSON.parse(`{"Network": "10.5.0.0/16", ${backend}}`))];
  expect(await beside.refused(['init', ...config])).toMatchObject({
    code: 'subnet-file-in-use',
    exitCode: 7,
  });
  await beside.json(['down', '--purge', '--yes']);

  const { token } = await beside.init([...config, '--subnet-file', path]);
  await peer.join(token, [a.address]);
  const { bip: gateway } = await beside.json<{ bip: string }>(['docker-opts', '--subnet-file', path]);
  const own = await lab.container('own', a, { gateway, address: gateway.replace('.1/', '.2/'), mtu: 1450 });
  await reaches(own, (await peer.container(lab)).address);
  expect(contentOf(beside)).toBe(K3S);
});

test('a subnet.env that another program writes later is reported, not used, and kept', async () => {
  await using lab = await Lab.create();
  const agent = new Agent((await fourHosts(lab)).a);
  // Without any sign of its owner, a file that is there before init is a leftover.
  writeFileSync(agent.subnetFile, K3S);
  await agent.init(['--iptables-resync', '1']);
  const { gateway } = agent;
  expect(gateway).toMatch(/^10\.5\./);

  writeFileSync(agent.subnetFile, K3S);
  await agent.reports('subnet-file-in-use');
  rmSync(agent.subnetFile);
  await until('subnet.env is written again', async () => existsSync(agent.subnetFile));

  writeFileSync(agent.subnetFile, K3S);
  await agent.restart();
  expect((await agent.doctor(['--fix'])).problems).toContain('D16 subnet-file-in-use');
  expect(await agent.json(['docker-opts'])).toMatchObject({ bip: gateway });
  await agent.json(['down', '--purge', '--yes']);
  expect(contentOf(agent)).toBe(K3S);
});

test('the subnet.env of a running flanneld is kept, even if it names the same network', async () => {
  await using lab = await Lab.create();
  const { a } = await fourHosts(lab);
  const [agent, flanneld] = [new Agent(a), join(a.directory, 'flanneld')];
  const text = K3S.replaceAll('10.42', '10.5');
  writeFileSync(agent.subnetFile, text);
  copyFileSync('/bin/sleep', flanneld);
  const { pid } = a.start([flanneld, 'infinity']);
  await until('flanneld is running', async () => readFileSync(`/proc/${pid}/comm`, 'utf8') === 'flanneld\n');
  expect(await agent.refused(['init'])).toMatchObject({ code: 'subnet-file-in-use' });
  expect(contentOf(agent)).toBe(text);
});
