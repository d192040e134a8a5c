/** A flush of the firewall beside a real Docker that started after the agent, as at a boot. */
import { describe, expect, test } from 'vitest';
import { ENGINES, startEngine } from '../support/docker/docker-engine.ts';
import { becomes } from '../support/eventually.ts';
import { Agent } from '../support/lab/agent.ts';
import { healthy } from '../support/lab/cluster.ts';
import type { Lab } from '../support/lab/lab.ts';
import { isBlocked, listen, seenAs } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';

describe.each(ENGINES)('Docker $version', (which) => {
  let lab: Lab;
  useLab(async (made) => {
    lab = made;
  });

  test('after a firewall flush, other networks work and stay isolated, and status advises a restart', async () => {
    const l2 = await lab.l2('x');
    const host = await lab.host('a', { l2, address: '10.99.1.11/24', gateway: '10.99.1.1' });
    const external = await lab.host('o', { l2, address: '10.99.1.99/24', gateway: host.address });
    const agent = new Agent(host);
    await agent.init();
    const flags = (await agent.cli(['docker-opts'])).stdout.trim().split(' ');
    const engine = await startEngine(host.netns, host.directory, flags, which);
    await engine.docker(['network', 'create', 'app']);
    const web = await engine.runContainer('web', ['--network', 'app']);
    const db = await engine.runContainer('db', ['--network', 'app']);
    await listen(db.namespace);
    await agent.reports('containers-outside-lease');
    await healthy([agent]);

    await host.run(['nft', 'flush', 'ruleset']);
    await agent.reports('docker-rules-missing', { fix: 'Restart Docker' });
    await agent.shows({ health: 'degraded' });
    await becomes('the chain FORWARD', () => host.run(['iptables', '-S', 'FORWARD']), /-j TSFLANNEL-ROUTING/);
    expect(await seenAs(web.namespace, db.address)).toBe(web.address);
    expect(await isBlocked(external, db.address)).toBe(true);
    await agent.restart();
    await agent.reports('docker-rules-missing');

    await engine.stop();
    const restarted = await startEngine(host.netns, host.directory, flags, which);
    await restarted.runContainer('web', ['--network', 'app']);
    await agent.reports('containers-outside-lease');
    await agent.reportsNo('docker-rules-missing');
  });
});
