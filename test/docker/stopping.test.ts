/** Each way of stopping, on each version of Docker, as a proxy on another host sees it. Only in the long run. */
import { describe, expect, test } from 'vitest';
import type { Named } from '../lab/cluster.ts';
import { passes } from '../lab/eventually.ts';
import { useLab } from '../lab/use-lab.ts';
import { composeHosts, type GuideHost, ROUTER } from '../support/compose-guide.ts';
import { discover } from '../support/discovery.ts';
import { ENGINES, type Engine, startEngine } from '../support/docker-engine.ts';

/** Goes on after its stop signal, and says so once it has lived for six more seconds. */
const DRAINS = ['sh', '-c', 'trap "sleep 6; echo draining" TERM; while true; do sleep 1; done'];

describe.each(ENGINES)('a replica on Docker $version', (which) => {
  let host: Named<GuideHost>;

  useLab(async (lab) => {
    host = await composeHosts(lab, which, ROUTER);
    await host('a').shell('tsflannel network create shop --share-labels traefik --timeout 60s');
  });

  function isListed(names: string): Promise<void> {
    return passes(`host b lists "${names}"`, async () => {
      const listed = await discover(host('b'), 'ps --format {{.Names}}');
      expect(listed.trim().split('\n').sort().join(' ')).toBe(names);
    });
  }

  function hasEnded({ pid }: Engine): Promise<void> {
    return passes('Docker has ended', async () => expect(() => process.kill(pid, 0)).toThrow());
  }

  test('is withdrawn throughout a restart with a longer timeout than its own, also by a new agent', async () => {
    const { engine, agent, shell } = host('a');
    const web = await engine.runContainer('web', ['--network=shop', '--stop-timeout=0'], DRAINS);
    await isListed('web');
    agent.host.start([engine.client, '-H', engine.socket, 'restart', '-t', '600', 'web']);
    await passes('it drains', async () => expect(await shell('docker logs web')).toContain('draining'));
    await isListed('');

    await agent.restart();
    await engine.runContainer('later', ['--network=shop', '--stop-timeout=0']);
    await isListed('later');

    process.kill(web.pid, 'SIGKILL');
    await isListed('later web');
  });

  test('is withdrawn while a stopping Docker waits for a slow container', async () => {
    const { engine } = host('a');
    const slow = await engine.runContainer('slow', ['--network=shop', '--stop-timeout=600'], DRAINS);
    await isListed('later slow web');
    process.kill(engine.pid, 'SIGTERM');
    await isListed('');
    process.kill(slow.pid, 'SIGKILL');
    await hasEnded(engine);
  });

  test('stays in use while a Docker with live-restore is stopped', async () => {
    const { agent } = host('a');
    const engine = await startEngine(agent.host.netns, agent.host.directory, ['--live-restore'], which);
    await engine.docker(['start', 'web']);
    await isListed('web');
    process.kill(engine.pid, 'SIGTERM');
    await hasEnded(engine);
    await host('c').engine.runContainer('afterwards', ['--network=shop']);
    await isListed('afterwards web');
  });
});
