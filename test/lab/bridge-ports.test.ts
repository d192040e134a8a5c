/** Hairpin mode on a real bridge. */
import { fileURLToPath } from 'node:url';
import { expect, test } from 'vitest';
import { passes } from '../support/eventually.ts';
import { Lab } from '../support/lab/lab.ts';

const MODULE = fileURLToPath(
  new URL('../../dist/src/linux/netlink/devices/bridge-ports.js', import.meta.url),
);

test('a port that is in hairpin mode already causes no link event, which would start the next write', async () => {
  await using lab = await Lab.create();
  const host = await lab.host('a', { l2: await lab.l2('x'), address: '10.99.1.1/24' });
  const options = { bridge: 'tsfl-1', address: '10.6.1.2/24', gateway: '10.6.1.1/24' };
  const replica = (await lab.container('c', host, options)).start([
    'sh',
    '-c',
    'echo started; exec sleep inf',
  ]);
  await replica.line(/started/);
  const script = `import(${JSON.stringify(MODULE)}).then((ports) => ports.enableHairpin('tsfl-', [${replica.pid}]))`;
  const enable = (): Promise<string> => host.run([process.execPath, '--eval', script]);
  await enable();
  await passes('the port forwards in hairpin mode', async () =>
    expect(await host.ip('-details link show master tsfl-1')).toMatch(/state UP.*forwarding.*hairpin on/s),
  );

  const monitor = host.start(['ip', 'monitor', 'link']);
  const mark = (name: string): Promise<void> =>
    passes(`the monitor shows ${name}`, async () => {
      await host.configure([`link add ${name} type bridge`, `link delete ${name}`]);
      expect(monitor.stdout).toContain(name);
    });
  await mark('before');
  await enable();
  await mark('after');
  expect(monitor.stdout).not.toContain('master tsfl-1');
});
