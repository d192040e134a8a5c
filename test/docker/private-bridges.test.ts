/**
 * A container that is only on a private Docker network reaches no container of another host, while one that is also on the
 * shared network does, from the same bridge. Host a has the newest Docker and b the oldest. Host c is behind VXLAN.
 */
import { expect, test } from 'vitest';
import { composeHosts, type GuideHost, ROUTER } from '../support/docker/compose-guide.ts';
import { type DockerContainer, ENGINES } from '../support/docker/docker-engine.ts';
import { whySays } from '../support/docker/why.ts';
import { until } from '../support/eventually.ts';
import type { Named } from '../support/lab/cluster.ts';
import { arrives, isBlocked, listen, PORT, seenAs } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';

const PUBLISHED = 18_080;
/** The source that masquerading gives a packet in the tunnel. */
const OF_A_HOST = /^10\.5\.\d+\.0$/;
const CLIENT_HOSTS = ['a', 'b'];

let host: Named<GuideHost>;
let server: DockerContainer;

useLab(async (lab) => {
  host = await composeHosts(lab, ENGINES.at(-1), ROUTER);
  await Promise.all(['a', 'b', 'c'].map((on) => host(on).shell('tsflannel docker-opts --apply')));
  server = await host('c').engine.runContainer('server', ['--network=tsflannel', `-p=${PUBLISHED}:${PORT}`]);
  await listen(server.namespace);
  for (const on of CLIENT_HOSTS) {
    const { engine, shell } = host(on);
    // Docker takes the default route from the first network by name.
    await shell('docker network create --subnet 172.30.0.0/24 private');
    await engine.runContainer('outside', ['--network=private']);
    await engine.runContainer('both', ['--network=private', '--ip=172.30.0.9']);
    await shell('docker network connect tsflannel both');
  }
});

async function namespaceOf(on: string, name: string): Promise<DockerContainer['namespace']> {
  return (await host(on).engine.container(name)).namespace;
}

test.for(CLIENT_HOSTS)(
  'on host %s, only the container that is also on the shared network connects',
  async (on) => {
    expect(await seenAs(await namespaceOf(on, 'both'), server.address)).toMatch(OF_A_HOST);

    const onDocker0 = await host(on).engine.runContainer('plain');
    for (const from of [await namespaceOf(on, 'outside'), onDocker0.namespace]) {
      expect(await isBlocked(from, server.address)).toBe(true);
      const datagram = { from, to: server.namespace, destination: server.address, port: 50_000 };
      expect(await arrives(datagram, false)).toBe(false);
    }
  },
);

test.for(CLIENT_HOSTS)(
  'on host %s, another host reaches the container on both networks, whose neighbour cannot use its address',
  async (on) => {
    const format = '{{.NetworkSettings.Networks.tsflannel.IPAddress}}';
    const source = (await host(on).engine.docker(['inspect', '--format', format, 'both'])).trim();
    await listen(await namespaceOf(on, 'both'));
    expect(await seenAs(server.namespace, source)).toBe(server.address);

    const from = await namespaceOf(on, 'outside');
    await from.ip(`address add ${source}/32 dev lo`);
    expect(await arrives({ from, to: server.namespace, source, destination: server.address }, false)).toBe(
      false,
    );
  },
);

test("published ports stay open at each of the other host's addresses", async () => {
  const outside = await namespaceOf('a', 'outside');
  const inSubnet = ['0', '1'].map((last) => server.address.replace(/\d+$/, last));
  for (const address of [host('c').agent.host.address, ...inSubnet]) {
    expect(await seenAs(outside, address, PUBLISHED)).not.toBe('');
    await whySays(host('a').agent, `${address}:${PUBLISHED} --from outside.a`, /^(?!networks-isolated)/);
  }
});

test('why advises a common network or a published port, and tells the two containers apart', async () => {
  const { agent } = host('a');
  await whySays(agent, `${server.address}:${PORT} --from both.a`, /^works/);
  for (const target of [server.address, 'server']) {
    const line = `${target}:${PORT} --from outside.a`;
    await whySays(agent, line, /^networks-isolated: outside is on a's local network private/);
    const { stdout } = await agent.cli(['why', ...line.split(' '), '--json']);
    expect(JSON.parse(stdout).conclusion.fix).toMatch(/docker network connect .* publish the port of server/);
    expect(stdout).not.toContain('AllowedSources');
  }
});

test("the next holder of a permitted container's address is kept out", async () => {
  const { engine, shell } = host('b');
  await shell('docker rm --force both');
  const { namespace } = await engine.runContainer('next', ['--network=private', '--ip=172.30.0.9']);
  await until('the address is closed', () => isBlocked(namespace, server.address));

  await shell('docker network connect tsflannel next');
  expect(await seenAs(namespace, server.address)).toMatch(OF_A_HOST);
});

test('both verdicts hold without the agent, and under one that cannot reach Docker', async () => {
  const { agent } = host('a');
  const [both, outside] = await Promise.all([namespaceOf('a', 'both'), namespaceOf('a', 'outside')]);
  const expectVerdicts = async (): Promise<void> => {
    expect(await seenAs(both, server.address)).toMatch(OF_A_HOST);
    expect(await isBlocked(outside, server.address)).toBe(true);
  };
  await agent.stop();
  await expectVerdicts();

  await agent.agent([], { env: { DOCKER_HOST: `unix://${agent.host.directory}/absent.sock` } });
  await expectVerdicts();

  await agent.stop();
});

test('with Docker 28, the next holder of a permitted address is kept out even while the agent is stopped', async () => {
  const { agent, engine, shell } = host('a');
  await shell('docker rm --force both');
  const { namespace } = await engine.runContainer('next', ['--network=private', '--ip=172.30.0.9']);
  expect(await seenAs(namespace, host('c').agent.host.address, PUBLISHED)).toBe(agent.host.address);
  expect(await isBlocked(namespace, server.address)).toBe(true);
  await agent.agent();
});

test("AllowedSources with the bridge's range opens it", async () => {
  await host('a').shell(`tsflannel config set 'AllowedSources=["172.30.0.0/24"]'`);
  for (const on of CLIENT_HOSTS)
    expect(await seenAs(await namespaceOf(on, 'outside'), server.address)).not.toBe('');
  await whySays(host('a').agent, `${server.address}:${PORT} --from outside.a`, /^works/);
  expect(await isBlocked(await namespaceOf('a', 'plain'), server.address)).toBe(true);
});
