/**
 * `status` and `why` name a server on host a exactly when real connections from host b show that it is unreachable. Host a has
 * the newest Docker.
 */
import { expect, onTestFinished, test } from 'vitest';
import { composeHosts, type GuideHost, ROUTER } from '../support/docker/compose-guide.ts';
import { type DockerContainer, ENGINES } from '../support/docker/docker-engine.ts';
import { whySays } from '../support/docker/why.ts';
import { becomes, until } from '../support/eventually.ts';
import type { Named } from '../support/lab/cluster.ts';
import { isBlocked, PORT, seenAs } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';

const RP_FILTER = 'net.ipv4.conf.all.rp_filter';
const SERVE = `busybox nc -ll -p ${PORT} -e echo -n served`;

let host: Named<GuideHost>;
let client: DockerContainer;

useLab(async (lab) => {
  host = await composeHosts(lab, ENGINES.at(-1), ROUTER);
  await Promise.all(['a', 'b'].map((on) => host(on).shell('tsflannel docker-opts --apply')));
  await host('a').shell(`
    docker network create app_default &&
    docker network create --ipv6 --subnet 172.30.0.0/24 --subnet fd00:30::/64 zone &&
    docker network create -d macvlan -o parent=eth0 --subnet 10.99.1.0/24 --ip-range 10.99.1.192/28 house &&
    tsflannel network create shop`);
  client = await host('b').engine.runContainer('client', ['--network=tsflannel']);
});

async function isAnnounced(address: string): Promise<boolean> {
  return (await host('b').agent.ask('names', { name: null })).some(({ addresses }) =>
    addresses.includes(address),
  );
}

/**
 * Runs the container `server` until the test ends, and resolves to its address on the shared network. The previous
 * test has released that address, so it refuses other hosts until its new owner is announced.
 */
async function runServer(options: string): Promise<string> {
  const { shell } = host('a');
  await shell(`docker run -d --name server ${options} ${SERVE}`);
  const format = '{{.NetworkSettings.Networks.tsflannel.IPAddress}}';
  const address = (await shell(`docker inspect -f '${format}' server`)).trim();
  onTestFinished(async () => {
    await shell('docker rm --force server');
    await until('the server is withdrawn', async () => !(await isAnnounced(address)));
  });
  await until('the server is announced', () => isAnnounced(address));
  return address;
}

/** Expects how the warning lists `server`. A second container is always listed, which shows that the check has run. */
async function expectListed(through: string | null): Promise<void> {
  const { agent, shell } = host('a');
  await shell('docker run -dit --name witness --network house --network tsflannel busybox');
  const listed = async (): Promise<string | undefined> =>
    (await agent.status()).problems
      .find(({ code }) => code === 'container-gateway-elsewhere')
      ?.text.split(': ')[1];
  await becomes(
    'the warning',
    listed,
    `${through ? `server (through ${through}), ` : ''}witness (through house).`,
  );
  await shell('docker rm --force witness');
  await becomes('the warning', async () => (await listed())?.includes('witness') ?? false, false);
}

async function expectUnreachable(address: string, cause: RegExp, through: string): Promise<void> {
  await whySays(host('b').agent, `server:${PORT} --from client`, cause);
  expect(await isBlocked(client.namespace, address)).toBe(true);
  await expectListed(through);
}

test.for([
  '--network app_default --network tsflannel',
  // Docker 28.0 to 29.4.0 takes the dual-stack gateway in spite of the priority.
  '--network name=tsflannel,gw-priority=1 --network zone',
  '--network name=tsflannel,gw-priority=1 --network house',
])('a server with %s is reached, and not reported', async (options) => {
  expect(await seenAs(client.namespace, await runServer(options))).toBe('served');
  await whySays(host('b').agent, `server:${PORT} --from client`, /^works/);
  await expectListed(null);
});

test.for(['house', 'shop'])('a server with its default route on %s is reported', async (network) => {
  const address = await runServer(`--network ${network} --network tsflannel`);
  await expectUnreachable(address, new RegExp(`^no-route-there: .* default route on ${network}`), network);
});

test('a server whose default route leads into a VPN is reported', async () => {
  const address = await runServer('--network app_default --network tsflannel');
  const { namespace } = await host('a').engine.container('server');
  await namespace.configure(['tuntap add tun0 mode tun', 'link set tun0 up', 'route add 0.0.0.0/1 dev tun0']);
  await expectUnreachable(address, /^no-route-there: .* default route on tun0/, 'tun0');
});

test('a macvlan server whose policy routing returns the replies is not reported', async () => {
  const address = await runServer('--network house --network tsflannel');
  const { namespace } = await host('a').engine.container('server');
  await namespace.configure([
    `route add default via ${address.replace(/\d+$/, '1')} table 200`,
    `rule add from ${address} table 200`,
  ]);
  expect(await seenAs(client.namespace, address)).toBe('served');
  await expectListed(null);
});

test("a server is reported if its host's rp_filter is strict", async () => {
  const address = await runServer('--network app_default --network tsflannel');
  const { host: machine } = host('a').agent;
  await machine.sysctl(RP_FILTER, 1);
  onTestFinished(async () => void (await machine.sysctl(RP_FILTER, 0)));
  await expectUnreachable(
    address,
    /^reverse-path: .*\(rp_filter\) of a/,
    'app_default, with a strict rp_filter',
  );
});

test('a server is reported once its own strict rp_filter has dropped packets', async () => {
  const address = await runServer(`--sysctl ${RP_FILTER}=1 --network app_default --network tsflannel`);
  await expectListed(null);
  await expectUnreachable(
    address,
    /^reverse-path: .* its own strict/,
    'app_default, with a strict rp_filter',
  );
});

test("an application that its network container's restart has stranded is named, and the advice heals it", async () => {
  const { shell, engine } = host('a');
  await shell(`
    docker run -dit --stop-timeout 0 --name tunnel --network tsflannel busybox &&
    docker run -d --stop-timeout 0 --name downloads --network container:tunnel ${SERVE} &&
    docker restart tunnel`);
  await whySays(
    host('b').agent,
    `tunnel:${PORT} --from client`,
    /^container-detached: downloads on a listens/,
  );
  await shell('docker restart downloads');
  await whySays(host('b').agent, `tunnel:${PORT} --from client`, /^works/);
  expect(await seenAs(client.namespace, (await engine.container('tunnel')).address)).toBe('served');
});
