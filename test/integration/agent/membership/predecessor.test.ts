/** What becomes of the forwarded ports of a host that is lost: after `snapshot restore`, `join` and `member rm`. */
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { singlePort } from '../../../../src/config/ports.ts';
import { becomes } from '../../../support/eventually.ts';
import { testCluster } from '../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../support/in-process/test-host.ts';
import { temporaryDirectory } from '../../../support/temporary-directory.ts';

const portProblems = async (host: TestHost): Promise<readonly unknown[]> =>
  (await host.problems()).filter(({ code }) => code.startsWith('port-'));

test('a server that is restored under its name gets its free ports back, and working commands for the rest', async () => {
  const { vps, nas, cluster } = await testCluster(['vps', 'nas']);
  const file = join(temporaryDirectory(), 'snapshot');
  await nas.runContainer('game', { publish: ['25565:25565', '22:22'] });
  await vps.text('port add 25565 22 --on vps --to nas');
  await vps.text('port add 443 --on nas --to vps');
  await vps.text('network create shop --host-access=vps,nas');
  await vps.text('lease reserve 10.5.77.0/24 vps');
  await vps.text(['snapshot', 'save', file]);
  await Promise.all([vps.stop(), nas.stop()]);

  const server = cluster.addHost('vps');
  server.system.listening = [singlePort('tcp', 22)];
  const text = await server.text(['snapshot', 'restore', file, '--name', 'vps', '--port', `${server.port}`]);
  expect(text).toContain(
    'takes over the forwarded ports of the former host of its name: 443/tcp, 25565/tcp.',
  );
  expect(text).toContain('forwarded port 22/tcp, because this host uses 22/tcp by a program');
  expect(text).toContain('until it joins again: nas.');
  await server.docker.listen();
  await server.start();
  await becomes('the problems', () => portProblems(server), [
    { code: 'port-without-entry', text: /22\/tcp/, fix: /^Name other hosts/ },
    { code: 'port-without-entry', text: /443\/tcp/, fix: /^Join them again/ },
    { code: 'port-not-served', text: /25565\/tcp/, fix: /^Join them again/ },
  ]);

  await nas.join(/tsf1\.\S+/.exec(text)?.[0] ?? '', server);
  server.system.listening = [];
  const advice = [...text.matchAll(/^ {4}(tsflannel .*)/gm)].flatMap(([, line = '']) => line.split(' && '));
  for (const command of advice) await server.text(command.split(' ').slice(1));
  await becomes('the ports', () => server.json('port ls'), [
    { port: '22/tcp', entries: [{ name: 'vps', state: 'served' }] },
    { port: '443/tcp', to: ['vps'] },
    { port: '25565/tcp', entries: [{ name: 'vps', state: 'served' }] },
  ]);
  expect((await server.ask('networkInspect', { network: 'shop' })).hostAccess).toEqual(['nas', 'vps']);
  expect([...(server.agent.cluster.replica?.state?.reservations ?? [])]).toEqual([
    ['10.5.77.0/24', server.agent.cluster.nodeId],
  ]);
});

test('member rm names the ports that it closes beforehand, and a host that joins under that name does not get them', async () => {
  const { nas, vps, cluster } = await testCluster(['nas', 'vps']);
  await nas.text('port add 80 --on vps --to nas');
  await nas.text('port add 81 --on all --to vps');
  await nas.text('port add 82 --on all --to nas,vps');
  await vps.stop();
  const warning = '80/tcp (last entry host), 81/tcp (last target host).';
  expect(await nas.run('member rm vps', { isTTY: true, stdin: 'no\n' })).toMatchObject({
    code: 9,
    stderr: expect.stringContaining(warning),
  });
  expect(await nas.run('member rm vps --yes')).toMatchObject({
    code: 0,
    stderr: expect.stringContaining(warning),
  });

  const namesake = await cluster.join('vps');
  for (const host of [nas, namesake])
    await becomes(
      `the problems of ${host.name}`,
      () => portProblems(host),
      expect.arrayContaining([expect.objectContaining({ code: 'port-without-entry' })]),
    );
});
