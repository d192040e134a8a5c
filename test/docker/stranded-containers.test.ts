/** Containers that a change of docker0 cuts off: those that use its former address, and those that have lost their port. */
import { describe, expect, test } from 'vitest';
import { formerAddressWarnings } from '../../src/cli/docker/address-dependents.ts';
import { ENGINES, type Engine, startEngine } from '../support/docker/docker-engine.ts';
import { whySays } from '../support/docker/why.ts';
import { eventually } from '../support/eventually.ts';
import { Agent } from '../support/lab/agent.ts';
import { useLab } from '../support/lab/use-lab.ts';

const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const OPTIONS = { bip: '10.5.1.1/24', bip6: null, mtu: '1450', ipMasq: true };
const DETACHED = 'containers-detached';

describe.each(LONG ? ENGINES : ENGINES.slice(-1))('Docker $version', (which) => {
  let agent: Agent;
  let engine: Engine;

  useLab(async (lab) => {
    const host = await lab.host('a', { l2: await lab.l2('x'), address: '10.99.1.11/24' });
    agent = new Agent(host);
    await agent.init(['--peers', host.address]);
    const flags = (await agent.cli(['docker-opts'])).stdout.trim().split(' ');
    engine = await startEngine(host.netns, host.directory, flags, which);
  });

  const docker = (line: string): Promise<string> => engine.docker(line.split(' '));
  const run = (name: string, network = 'bridge') =>
    engine.runContainer(name, ['--stop-signal=KILL', `--network=${network}`]);

  async function vethOf(container: string): Promise<string> {
    const { namespace } = await engine.container(container);
    const [, index] = /@if(\d+)/.exec(await namespace.ip('link show eth0')) ?? [];
    return new RegExp(`^${index}: (\\w+)`, 'm').exec(await agent.host.ip('link'))?.[1] ?? '';
  }

  test("the containers that use docker0's former address are named, without their secrets", async () => {
    await docker('network create --opt com.docker.network.bridge.host_binding_ipv4=172.17.0.1 bound');
    const containers = {
      postgres: '-p 172.17.0.1:5432:5432',
      api: '--add-host db:172.17.0.1 --dns 172.17.0.1 --env DB=postgres://me:secret@172.17.0.1/shop',
      logger: '--log-driver syslog --log-opt syslog-address=tcp://172.17.0.1:514',
      cache: '--network bound -p 6379:6379',
      unaffected: '-p 80:80 --add-host db:host-gateway --dns 172.17.0.10',
    };
    for (const [name, options] of Object.entries(containers))
      await docker(`create --name ${name} ${options} busybox sh`);

    const warnings = await formerAddressWarnings({ DOCKER_HOST: engine.socket }, OPTIONS, []);
    expect(warnings.join('\n').split('\n').slice(1, -1)).toEqual([
      '  api: --add-host db:172.17.0.1, --dns 172.17.0.1, --env DB',
      '  cache: host_binding_ipv4 of the network bound',
      '  logger: --log-opt syslog-address',
      '  postgres: -p 172.17.0.1:5432:5432',
    ]);
  });

  test("why quotes Docker's error for a container that could not start", async () => {
    // That network has received docker0's former range.
    await docker('network rm bound');
    await expect(docker('start postgres')).rejects.toThrow();
    await whySays(
      agent,
      'postgres',
      /^container-stopped: postgres on a could not start.*172\.17\.0\.1.*cannot assign/,
    );
  });

  test('status names exactly the detached containers, and its command reconnects them', async () => {
    await agent.json(['network', 'create', 'shop']);
    await eventually('the named network', () => docker('network inspect shop'));
    await Promise.all([run('loose'), run('fine'), run('down', 'shop')]);
    await run('sidecar', 'container:loose');

    await agent.host.configure([
      `link set ${await vethOf('loose')} nomaster`,
      `link set ${await vethOf('down')} down`,
    ]);
    const { fix, severity } = await agent.reports(DETACHED, ': down, loose, sidecar.');
    expect(severity).toBe('error');

    await docker(/docker (restart [\w ]+)/.exec(fix)?.[1] ?? '');
    await agent.reportsNo(DETACHED);
    for (const name of ['loose', 'sidecar', 'down'])
      await docker(`exec ${name} ping -c1 -W5 ${agent.host.address}`);
  });

  if (LONG)
    test('a container whose veth was deleted is reported, but none that was disconnected', async () => {
      await docker('network disconnect shop down');
      await agent.host.ip(`link delete ${await vethOf('fine')}`);
      await agent.reports(DETACHED, ': fine.');
    });
});
