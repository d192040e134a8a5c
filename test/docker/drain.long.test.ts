/**
 * Generated applications on real Docker: what `member drain` lists is what stops responding when the host is then
 * shut down. Host a has the clients, and b and c take turns to be drained.
 */
import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { isPathUp } from '../../src/api/status.ts';
import { composeHosts, type GuideHost, ROUTER } from '../support/docker/compose-guide.ts';
import { request } from '../support/docker/shop.ts';
import { passes, until } from '../support/eventually.ts';
import type { Named } from '../support/lab/cluster.ts';
import type { Namespace } from '../support/lab/namespace.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { SEED } from '../support/seed.ts';

const LAYOUTS = 6;
const NETWORKS = ['front', 'back'] as const;
const FIRST_PORT = 8000;

function mostly<const T>(usual: T, ...others: readonly T[]): fc.Arbitrary<T> {
  return fc.oneof({ weight: 3, arbitrary: fc.constant(usual) }, fc.constantFrom(...others));
}

/** How one host runs an application. Most choices are the same on both, so that replicas are common. */
const instance = fc.record({
  isNumbered: mostly(true, false),
  extraName: mostly(null, 'alias', 'dotted', 'hostname'),
  deviation: mostly(null, 'absent', 'stopped', 'hidden', 'local', 'moved', 'other project'),
  publishes: mostly(false, true),
});
const application = fc.record({
  network: fc.constantFrom(...NETWORKS),
  isBalanced: fc.boolean(),
  b: instance,
  c: instance,
});
type Application = typeof application extends fc.Arbitrary<infer T> ? T : never;
const layouts = await fc.sample<Application[]>(fc.array(application, { minLength: 5, maxLength: 5 }), {
  seed: SEED,
  numRuns: LAYOUTS,
  plugins: [fc.unbiased()],
});

interface Server {
  readonly on: string;
  readonly name: string;
  /** Its response. A namesake of another project gives another one. */
  readonly project: string;
  readonly network: string;
  /** The names by which clients of other hosts reach it. */
  readonly names: readonly string[];
  readonly port: number | null;
  readonly isStopped: boolean;
  readonly options: readonly string[];
}

function serverOf(app: Application, index: number, on: 'b' | 'c'): readonly Server[] {
  const { isNumbered, extraName, deviation, publishes } = app[on];
  if (deviation === 'absent') return [];
  const service = `app${index}`;
  const project = deviation === 'other project' ? `blog-${on}` : 'shop';
  const name = isNumbered ? `${project}-${service}-${on === 'b' ? 1 : 2}` : `${service}.of-${on}`;
  const network = NETWORKS.find((each) => (each === app.network) !== (deviation === 'moved')) ?? app.network;
  const extra = `${service}-${extraName}${extraName === 'dotted' ? '.example.test' : ''}`;
  const port = publishes ? FIRST_PORT + index : null;
  const names = isNumbered ? [service] : [service, name];
  const options = [
    `--label=com.docker.compose.project=${project}`,
    `--label=com.docker.compose.service=${service}`,
  ];
  if (port !== null) options.push(`--publish=${port}:80`);
  options.push(`--network=${deviation === 'local' ? 'private' : network}`, `--network-alias=${service}`);
  if (extraName !== null) {
    options.push(`${extraName === 'hostname' ? '--hostname' : '--network-alias'}=${extra}`);
    names.push(extra);
  }
  if (app.isBalanced) {
    options.push(`--label=io.tsflannel.service=${project}-${service}`);
    names.push(`${project}-${service}`);
  }
  if (deviation === 'hidden') options.push('--label=io.tsflannel.dns=false');
  const isInDns = deviation !== 'hidden' && deviation !== 'local';
  return [
    {
      on,
      name,
      project,
      network,
      names: isInDns ? names : [],
      port,
      isStopped: deviation === 'stopped',
      options,
    },
  ];
}

describe(`drain, TSFLANNEL_TEST_SEED=${SEED}`, () => {
  let host: Named<GuideHost>;
  const clients = new Map<string, Namespace>();

  useLab(async (lab) => {
    host = await composeHosts(lab, undefined, ROUTER);
    for (const network of NETWORKS) {
      await host('a').shell(`tsflannel network create ${network} --timeout 60s`);
      clients.set(
        network,
        (await host('a').engine.runContainer(`client-${network}`, [`--network=${network}`])).namespace,
      );
    }
    for (const on of ['b', 'c']) await host(on).shell('docker network create private');
  });

  async function start({ on, name, project, isStopped, options }: Server): Promise<void> {
    const serve = `echo -n ${project} >/index.html; exec busybox httpd -f -h /`;
    await host(on).engine.docker([
      ...(isStopped ? ['create'] : ['run', '-d']),
      `--name=${name}`,
      ...options,
      'busybox',
      'sh',
      '-c',
      serve,
    ]);
  }

  async function responds({ network, project }: Server, name: string): Promise<boolean> {
    const found = await host('a').shell(
      `docker exec client-${network} busybox nslookup -type=a ${name}. || true`,
    );
    const client = clients.get(network) ?? expect.unreachable();
    for (const [, address = ''] of found.matchAll(/^Address: (10\.\S+)$/gm)) {
      const [response] = await request(client, address, 80, 1_000);
      if (response === project) return true;
    }
    return false;
  }

  /** The names and published ports of these servers at which their application does not respond. */
  async function failures(servers: readonly Server[]): Promise<readonly string[]> {
    const failed: string[] = [];
    for (const server of servers) {
      for (const name of server.names)
        if (!(await responds(server, name))) failed.push(`${server.name}: ${name} on ${server.network}`);
      if (server.port === null) continue;
      const [response] = await request(
        host('a').agent.host,
        host(server.on).agent.host.address,
        server.port,
        1_000,
      );
      if (response !== server.project) failed.push(`${server.name}: ${server.port}/tcp`);
    }
    return failed.sort();
  }

  const namesOf = (all: readonly { readonly name: string }[]): string[] => all.map(({ name }) => name).sort();

  test.for(layouts.map((layout) => ({ layout })))(
    'in layout %#, it lists what stops responding, and ps and resume name the rest',
    async ({ layout }) => {
      const node = layouts.indexOf(layout) % 2 === 0 ? 'b' : 'c';
      const { agent: viewer } = host('a');
      const { agent, shell } = host(node);
      const servers = layout.flatMap((app, index) => [
        ...serverOf(app, index, 'b'),
        ...serverOf(app, index, 'c'),
      ]);
      const running = servers.filter(({ isStopped }) => !isStopped);
      const affected = running.filter(({ on }) => on === node);
      for (const on of ['b', 'c']) await host(on).shell('docker ps -aq | xargs -r docker rm -f');
      await Promise.all(servers.map(start));
      await passes('everything responds', async () => expect(await failures(running)).toEqual([]));
      // Some containers have neither a name nor a port that could respond.
      await passes('the agent knows all containers', async () => {
        const { containers } = await agent.ask('applications', { withConnections: false });
        const started = containers.filter((each) => each.node.name !== 'a' && each.state === 'running');
        expect(namesOf(started)).toEqual(namesOf(running));
      });

      const { missing = [], remaining } = await agent.ask('memberDrain', { node: null, drained: true });
      const listed = missing.flatMap(({ container, names, ports }) =>
        [...names.map(({ name, network }) => `${name} on ${network}`), ...ports].map(
          (what) => `${container}: ${what}`,
        ),
      );
      await shell('docker ps -q | xargs -r docker kill');
      await agent.stop();
      await shell(
        'nft "add table inet unplugged; add chain inet unplugged drops { type filter hook prerouting priority -500; policy drop; }"',
      );
      await passes('ps shows its containers as unavailable', async () => {
        const { hosts, containers } = await viewer.ask('applications', { withConnections: false });
        expect(hosts).toContainEqual(expect.objectContaining({ name: node, offline: true }));
        expect(namesOf(containers.filter(({ unavailable }) => unavailable))).toEqual(
          namesOf(servers.filter(({ on }) => on === node)),
        );
      });
      const failed = await failures(affected);
      expect.soft(listed.sort()).toEqual(failed);
      const isMissed = ({ name, names, network }: Server): boolean =>
        names.length === 0 || names.some((each) => failed.includes(`${name}: ${each} on ${network}`));
      expect.soft(remaining).toEqual(namesOf(affected.filter(isMissed)));

      await shell('nft delete table inet unplugged');
      await agent.agent();
      await until('every host uses it again', async () => {
        const statuses = await Promise.all(['a', 'b', 'c'].map((on) => host(on).agent.status()));
        return statuses.every(({ peers }) => peers.every(({ path }) => isPathUp(path)));
      });
      const { notRunning } = await agent.ask('memberDrain', { node: null, drained: false });
      expect(notRunning).toEqual(namesOf(affected));
    },
  );
});
