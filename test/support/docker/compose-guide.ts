/**
 * Three hosts with real engines and Compose, and an application that is placed by hand, as in docs/guides/compose.md. Hosts a
 * and b share a LAN, and c is behind a router. The router has a DNS server, and host a has dnsmasq on loopback.
 */
import { mkdirSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { becomes } from '../eventually.ts';
import { type Agent, executable } from '../lab/agent.ts';
import { AgentWithCgroups } from '../lab/agent-with-cgroups.ts';
import { byName, type Named, startCluster } from '../lab/cluster.ts';
import type { Lab } from '../lab/lab.ts';
import { pathIn } from '../lab/namespace.ts';
import { codeBlock } from '../manual/manual.ts';
import { repository } from '../repository.ts';
import { COMPOSE, dnsmasq } from './compose.ts';
import { type DebianEngine, ENGINES, type Engine, startEngine } from './docker-engine.ts';

export const ROUTER = '10.99.1.1';
/** One line may start forty containers or import an image. Shorter than a test's limit, so that the error names the line. */
const LINE_TIMEOUT_MS = 170_000;

export interface GuideHost {
  readonly agent: Agent;
  readonly engine: Engine;
  /** Runs a line of the shell, in which `docker`, `docker compose` and `tsflannel` act on this host. TEST_COMPOSE selects another Compose. */
  readonly shell: (line: string, timeoutMs?: number) => Promise<string>;
}

/** `spread` keeps a host's placements in /var/lib, where its agent reads them. */
export function withOwnVarLib(hostDirectory: string, argv: readonly string[]): readonly string[] {
  const own = join(hostDirectory, 'var-lib');
  mkdirSync(own, { recursive: true });
  return [
    'unshare',
    '--mount',
    '--propagation=slave',
    'sh',
    '-c',
    'mount --bind "$0" /var/lib && exec "$@"',
    own,
    ...argv,
  ];
}

class ComposeAgent extends AgentWithCgroups {
  override commandLine(args: readonly string[]): readonly string[] {
    return withOwnVarLib(this.host.directory, super.commandLine(args));
  }
}

const STAGED_PROJECT = `
name: \${STAGE}
services:
  web: { image: busybox, command: httpd -f, depends_on: [db] }
  db:
    image: busybox
    command: nc -ll -p 5432 -e echo \${STAGE} database
    volumes: ["data:/data"]
volumes:
  data:
`;

/**
 * Runs one project as staging and as production, each on its own network. Both have `web` on host a, which gets
 * the engine `which` and uses `resolver`. Their `db` is on b and on c. The container `proxy` is on both networks.
 */
export async function followComposeGuide(
  lab: Lab,
  which: DebianEngine | undefined,
  resolver: string,
): Promise<Named<GuideHost>> {
  const host = await composeHosts(lab, which, resolver, true);
  const override = codeBlock('compose.md', 'db: { scale: 0').replace('production', `"\${STAGE}"`);
  for (const [on, remote] of Object.entries({ a: 'db', b: 'web', c: 'web' })) {
    const { directory } = host(on).agent.host;
    writeFileSync(join(directory, 'compose.yaml'), STAGED_PROJECT);
    writeFileSync(join(directory, 'compose.override.yaml'), override.replace('db:', `${remote}:`));
  }
  const { shell } = host('a');
  for (const [stage, dbHost] of Object.entries({ staging: 'b', production: 'c' })) {
    await shell(`tsflannel network create ${stage}`);
    for (const on of [dbHost, 'a']) await host(on).shell(`STAGE=${stage} docker compose up -d`);
    await becomes('the reply', () => shell(`docker exec ${stage}-web-1 nc db 5432`), `${stage} database\n`);
  }
  await shell(
    'docker run -dit --name proxy --network staging busybox && docker network connect production proxy',
  );
  const viaProxy = 'docker exec proxy nc db.production.tsflannel.internal 5432';
  await becomes('the reply', () => shell(viaProxy), 'production database\n');
  return host;
}

/** The three hosts, without an application. Their shells start in the lab's directory, or each in its host's. */
export async function composeHosts(
  lab: Lab,
  which: DebianEngine | undefined,
  resolver: string,
  hasOwnDirectory = false,
  joinArgs: readonly string[] = [],
): Promise<Named<GuideHost>> {
  const [near, far] = await Promise.all([lab.l2('near'), lab.l2('far')]);
  const router = await lab.router('router', [
    { l2: near, address: `${ROUTER}/24` },
    { l2: far, address: '10.99.2.1/24' },
  ]);
  const [a, b, c] = await Promise.all([
    lab.host('a', { l2: near, address: '10.99.1.11/24', gateway: ROUTER }),
    lab.host('b', { l2: near, address: '10.99.1.12/24', gateway: ROUTER }),
    lab.host('c', { l2: far, address: '10.99.2.13/24', gateway: '10.99.2.1' }),
  ]);
  // As on a host that also runs virtual machines, b's address is on a bridge.
  await b.configure([
    'link add br0 up type bridge',
    'address flush dev eth0',
    'link set eth0 master br0',
    'address add 10.99.1.12/24 dev br0',
    `route add default via ${ROUTER}`,
  ]);
  await router
    .start([process.execPath, join(repository, 'dist/test/support/dns-server.js')])
    .line(/listening/);
  await a.start(dnsmasq(ROUTER)).line(/started/);
  for (const each of [a, b, c]) each.resolvConf(`nameserver ${each === a ? resolver : ROUTER}\n`);
  const { agents } = await startCluster([a, b, c], [], {}, ComposeAgent, joinArgs);
  const started = agents.map(async (agent, place) => {
    const { directory } = hasOwnDirectory ? agent.host : lab;
    const guideHost = await withEngine(agent, place === 0 ? which : ENGINES[place - 1], directory);
    return [agent.host.name, guideHost] as const;
  });
  return byName(await Promise.all(started));
}

async function withEngine(agent: Agent, which: DebianEngine | undefined, cwd: string): Promise<GuideHost> {
  const { netns, directory } = agent.host;
  const engine = await startEngine(netns, directory, [], which);
  const bin = join(directory, 'bin');
  const client = `case $1 in compose) shift; exec \${TEST_COMPOSE:-${COMPOSE}} "$@";; *) exec ${engine.client} "$@";; esac`;
  mkdirSync(bin);
  writeFileSync(join(bin, 'docker'), `#!/bin/sh\n${client}\n`, { mode: 0o755 });
  symlinkSync(executable(), join(bin, 'tsflannel'));
  const env = { ...agent.env, DOCKER_HOST: engine.socket, PATH: `${bin}:${pathIn(netns)}` };
  const shell = (line: string, timeoutMs = LINE_TIMEOUT_MS): Promise<string> =>
    agent.host.run(withOwnVarLib(directory, ['sh', '-c', line]), { env, cwd, timeoutMs });
  return { agent, engine, shell };
}
