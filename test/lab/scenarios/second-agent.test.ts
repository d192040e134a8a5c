/** A host runs one agent that programs its kernel, whatever folders, port and network a second one is given. */
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { LOCK_GROUP } from '../../../src/linux/netlink/firewall/kernel-lock.ts';
import { Agent, executable } from '../../support/lab/agent.ts';
import { configFile } from '../../support/lab/cluster.ts';
import type { Host } from '../../support/lab/lab.ts';
import { KernelWatch } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { AS_NOBODY } from '../../support/nobody.ts';
import { testsAreSteps } from '../../support/steps.ts';

let host: Host;
let first: Agent;
let second: Agent;

useLab(async (lab) => {
  host = await lab.host('a', { l2: await lab.l2('x'), address: '10.99.1.11/24' });
  first = new Agent(host);
  second = new Agent(host, executable(), {
    TSFLANNEL_DATA_DIR: join(host.directory, 'data2'),
    TSFLANNEL_RUN_DIR: join(host.directory, 'run2'),
    TSFLANNEL_SUBNET_FILE: join(host.directory, 'second.env'),
    TSFLANNEL_PORT: '6480',
  });
  await first.init(['--iface', 'eth0']);
});
testsAreSteps();

function secondNetwork(Backend: object): readonly string[] {
  return ['--iface', 'eth0', '--config', configFile(host, { Network: '10.22.0.0/16', Backend })];
}

test('a second init is refused, and neither it nor its down changes the kernel', async () => {
  const tables = await host.run(['nft', 'list', 'tables']);
  const watch = await KernelWatch.start(host);
  const error = await second.refused(['init', ...secondNetwork({ Type: 'host-gw', VNI: 2 })]);
  expect(error).toMatchObject({ code: 'second-agent', exitCode: 7 });
  const { stdout } = await second.cli(['down', '--purge', '--yes']);
  expect(stdout).toContain('an agent with another data directory runs on this host');
  expect(await watch.stop()).toEqual([]);
  expect(await host.run(['nft', 'list', 'tables'])).toBe(tables);
});

test('an agent with the backend alloc runs beside the first, and leaves its routes and rules alone', async () => {
  const tables = await host.run(['nft', 'list', 'tables']);
  const watch = await KernelWatch.start(host);
  await second.init(secondNetwork({ Type: 'alloc' }));
  await first.kill();
  await first.agent();
  await second.restart();
  await second.shows({ health: 'healthy' });
  expect(await watch.stop()).toEqual([]);
  expect(await host.run(['nft', 'list', 'tables'])).toBe(tables);
});

test('that agent ends when its network gets a backend that programs the kernel', async () => {
  await second.cli([
    'config',
    'set',
    configFile(host, { Network: '10.22.0.0/16', Backend: { Type: 'vxlan', VNI: 2 } }),
    '--yes',
  ]);
  expect(await second.program.exited).toBe(7);
  expect(await second.refused(['agent'])).toMatchObject({ code: 'second-agent' });
  expect(await host.run(['ip', 'link'])).not.toContain('flannel.2');
});

test('an unprivileged program cannot take the lock', async () => {
  await first.stop();
  // NFULNL_MSG_CONFIG with the command BIND; the script prints the error in the kernel's acknowledgement.
  const bind = `
    socket(S, 16, 3, 12) or die;
    send(S, pack('LSSLL CCn SSCx3', 28, 0x401, 5, 1, 0, 0, 0, ${LOCK_GROUP}, 5, 1, 1), 0);
    recv(S, $reply, 99, 0);
    print unpack('x16 l', $reply);`;
  expect(await host.run(['perl', '-e', bind])).toBe('0\n');
  expect(await host.run([...AS_NOBODY, 'perl', '-e', bind])).toBe('-1\n');
});
