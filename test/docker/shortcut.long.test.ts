/** The shortcut beside each real Docker engine, on docker0 and on a named network, while other containers start. */
import { describe, expect, test } from 'vitest';
import { type DockerContainer, ENGINES, type Engine, startEngine } from '../support/docker/docker-engine.ts';
import { eventually } from '../support/eventually.ts';
import { Agent } from '../support/lab/agent.ts';
import { routed } from '../support/lab/cluster.ts';
import { Echo } from '../support/lab/echo.ts';
import { bypasses, forwardedBy } from '../support/lab/shortcut.ts';
import { useLab } from '../support/lab/use-lab.ts';

describe('the shortcut with real Docker', () => {
  const hosts: { readonly agent: Agent; readonly engine: Engine }[] = [];

  useLab(async (lab) => {
    const l2 = await lab.l2('lan');
    let token: string | undefined;
    for (const [place, release] of ENGINES.entries()) {
      const host = await lab.host(`h${place}`, { l2, address: `10.99.1.${11 + place}/24` });
      const agent = new Agent(host, undefined, { DOCKER_HOST: `unix://${host.directory}/docker.sock` });
      if (token === undefined) ({ token } = await agent.init(['--iface', 'eth0']));
      else await agent.join(token, ['10.99.1.11'], ['--iface', 'eth0', '--learner']);
      const flags = [`--bip=${agent.gateway}`, '--mtu=1450'];
      hosts.push({ agent, engine: await startEngine(host.netns, host.directory, flags, release) });
    }
    await routed(hosts.map(({ agent }) => agent));
    await hosts[0]?.agent.json(['network', 'create', 'back', '--timeout', '60s']);
  });

  test.each(['bridge', 'back'])(
    'carries connections between all engines on the network %s',
    async (network) => {
      const containers: DockerContainer[] = [];
      for (const { engine } of hosts)
        containers.push(await engine.runContainer(network, ['--network', network]));

      for (const [place, { agent, engine }] of hosts.entries()) {
        const next = (place + 1) % hosts.length;
        const [from, to, peer] = [containers[place], containers[next], hosts[next]];
        if (from === undefined || to === undefined || peer === undefined)
          throw new Error('a host is missing');
        const ends = [agent, peer.agent].map(({ host }) => ({ forwarded: () => forwardedBy(host) }));
        using echo = await eventually(
          `a connection from Docker ${engine.version} takes the shortcut`,
          async () => {
            const opened = await Echo.open(from.namespace, to.namespace, to.address);
            if ((await bypasses(ends, opened)).every(Boolean)) return opened;
            opened[Symbol.dispose]();
            return undefined;
          },
        );

        let hasStarted = false;
        const starting = engine.runContainer(`${network}-2`, ['--network', network]).finally(() => {
          hasStarted = true;
        });
        while (!hasStarted) expect(await echo.echoesTimes(10)).toBe(true);
        await starting;
        expect(await echo.echoesTimes(10)).toBe(true);
      }
    },
  );
});
