/** The act with two named networks, each with a `db` on another host than its client. */

import type { Engine } from '../../support/docker/docker-engine.ts';
import { eventually } from '../../support/eventually.ts';
import type { Agent } from '../../support/lab/agent.ts';
import { ping } from '../../support/lab/probes.ts';
import type { Stage } from './stage.ts';

const NETWORKS = ['staging', 'production'] as const;

export interface DockerHost {
  readonly agent: Agent;
  readonly engine: Engine;
}

/** Throws if the client gets or reaches the other network's `db`. */
export async function showNetworks(stage: Stage, here: DockerHost, there: DockerHost): Promise<void> {
  stage.say('Two isolated networks, each with a db');
  const { name: host } = here.agent.host;
  for (const network of NETWORKS) {
    stage.command(host, ['tsflannel', 'network', 'create', network]);
    const { code, stdout, stderr } = await here.agent.cli(['network', 'create', network]);
    stage.output(stdout + stderr);
    if (code !== 0) throw new Error(`network ${network} was not created`);
  }
  const start = ({ agent, engine }: DockerHost, name: string, options: readonly string[]) => {
    stage.command(agent.host.name, ['docker', 'run', '-itd', '--name', name, ...options, 'busybox']);
    return engine.runContainer(name, options);
  };
  const startDb = (network: string) =>
    start(there, `${network}-db`, ['--network', network, '--network-alias', 'db']);
  const [own, other, web] = await Promise.all([
    startDb('staging'),
    startDb('production'),
    start(here, 'web', ['--network', 'staging']),
  ]);

  stage.say("The web container of staging finds its own db, and cannot reach production's");
  const argv = ['exec', 'web', 'ping', '-c', '1', 'db'];
  stage.command(host, ['docker', ...argv]);
  const [found, { received }] = await Promise.all([
    eventually('db has an address', () => here.engine.docker(argv)),
    ping(web.namespace, other.address, { count: 1 }),
  ]);
  stage.output(found);
  const isOwn = found.includes(`(${own.address})`);
  stage.table([
    ['staging-db', own.address, isOwn ? 'reached as "db"' : 'NOT FOUND'],
    ['production-db', other.address, received === 0 ? 'isolated' : 'REACHED'],
  ]);
  if (!isOwn || received > 0) throw new Error('the networks are not kept apart');
}
