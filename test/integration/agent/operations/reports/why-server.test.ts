/** `why` and `status` for a server on host b whose replies go astray, or whose sidecar has lost its network. */
import { expect, onTestFinished, test, vi } from 'vitest';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import type { ContainerRoute, NetworkStack } from '../../../../../src/linux/proc/container-routes.ts';
import { becomes } from '../../../../support/eventually.ts';
import { containing } from '../../../../support/expected.ts';
import type { RunningContainer, RunOptions } from '../../../../support/in-process/fake-docker.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { useSpiedCluster } from '../spied-cluster.ts';
import { whyShows } from './helpers.ts';

const RP_FILTER = 'net/ipv4/conf/all/rp_filter';

let a: TestHost;
let b: TestHost;

useSpiedCluster(['a', 'b'], async (hosts) => {
  ({ a, b } = hosts);
  await a.text('network create billing --subnet 10.200.0.0/16');
  b.docker.createProjectNetwork('app', '172.20.0.0/16');
  b.docker.createNetwork('attic', '192.168.7.0/24', { Driver: 'macvlan' });
  await a.runContainer('client', { networks: ['bridge'] });
});

function run(name: string, options: RunOptions): Promise<RunningContainer> {
  onTestFinished(() => b.docker.removeContainer(name));
  return b.docker.run(name, options);
}

function changeStack(
  container: RunningContainer,
  change: (stack: NetworkStack) => NetworkStack | null,
): void {
  Object.assign(container, { stack: change(container.stack) });
}

function withDefaultRoute(route: Omit<ContainerRoute, 'dst'>, more: Partial<NetworkStack> = {}) {
  return (stack: NetworkStack): NetworkStack => ({
    ...stack,
    ...more,
    routes: [{ dst: toCidr('0.0.0.0/1'), ...route }, ...stack.routes],
  });
}

const INTO_VPN = { device: 'tun0', gateway: null };

interface Case {
  readonly what: string;
  /** Its network besides the shared one. It has the default route, because its name comes first. */
  readonly network: string;
  readonly stack?: (stack: NetworkStack) => NetworkStack | null;
  readonly isHostStrict?: true;
  readonly code: string;
  readonly text: string;
  /** How `status` lists the server; left out if it does not. */
  readonly listed?: string;
}

const CASES: readonly Case[] = [
  {
    what: 'a macvlan',
    network: 'attic',
    code: 'no-route-there',
    text: 'default route on attic',
    listed: 'attic',
  },
  {
    what: 'a macvlan, and routes that cannot be read',
    network: 'attic',
    stack: () => null,
    code: 'no-route-there',
    text: 'default route on attic',
    listed: 'attic',
  },
  {
    what: 'a named network',
    network: 'billing',
    code: 'no-route-there',
    text: 'default route on billing',
    listed: 'billing',
  },
  {
    what: 'a VPN',
    network: 'app_default',
    stack: withDefaultRoute(INTO_VPN),
    code: 'no-route-there',
    text: 'default route on tun0',
    listed: 'tun0',
  },
  {
    what: 'a private bridge with a strict rp_filter',
    network: 'app_default',
    isHostStrict: true,
    code: 'reverse-path',
    text: '(rp_filter) of b',
    listed: 'app_default, with a strict rp_filter',
  },
  {
    what: 'a VPN and policy routing',
    network: 'app_default',
    stack: withDefaultRoute(INTO_VPN, { hasOtherTables: true }),
    code: 'unknown',
    text: 'routing of its own',
  },
  {
    what: 'a blackhole route',
    network: 'app_default',
    stack: withDefaultRoute({ device: null, gateway: null }),
    code: 'no-route-there',
    text: 'has lost its route',
  },
  {
    what: 'an rp_filter that has dropped packets, but none since its start',
    network: 'app_default',
    stack: (stack) => ({ ...stack, reversePathDrops: 3 }),
    code: 'reverse-path',
    text: 'its own strict reverse path filter',
  },
  { what: 'a private bridge', network: 'app_default', code: 'unknown', text: 'no fault was found' },
  {
    what: 'a macvlan, and a route of its own to the cluster',
    network: 'attic',
    stack: withDefaultRoute({ device: 'eth0', gateway: null }),
    code: 'unknown',
    text: 'no fault was found',
  },
];

async function runCase(name: string, { network, stack }: Case): Promise<RunningContainer> {
  const server = await run(name, { networks: ['bridge', network], listens: [80] });
  if (stack) changeStack(server, stack);
  return server;
}

function makeHostStrict(): void {
  b.system.settings.set(RP_FILTER, '1');
  onTestFinished(() => void b.system.settings.set(RP_FILTER, '0'));
}

test.for(CASES)('why explains a server that does not reply, with $what', async (each) => {
  if (each.isHostStrict) makeHostStrict();
  const { address } = await runCase('server', each);
  const { pingOnce } = a.system;
  vi.spyOn(a.system, 'pingOnce').mockImplementation(async (ping) =>
    ping.to === address ? { kind: 'silent' } : pingOnce(ping),
  );
  vi.spyOn(a.system, 'probePort').mockResolvedValue('filtered');
  await whyShows(a, 'server:80 --from client', {
    conclusion: { code: each.code, text: containing(each.text) },
  });
});

test.for([undefined, true])(
  'status lists only the unreachable servers, with a strict host: %s',
  async (isStrict) => {
    if (isStrict) makeHostStrict();
    const cases = CASES.filter(({ isHostStrict }) => isHostStrict === isStrict);
    for (const [at, each] of cases.entries()) await runCase(`server-${at}`, each);
    // The last container is listed too, which shows that the check has seen all others.
    await run('witness', { networks: ['bridge', 'attic'] });
    const listed = cases.flatMap((each, at) => (each.listed ? `server-${at} (through ${each.listed})` : []));
    const warning = async (): Promise<string | undefined> =>
      (await b.problems()).find(({ code }) => code === 'container-gateway-elsewhere')?.text.split(': ')[1];
    await becomes('the warning', warning, `${listed.join(', ')}, witness (through attic).`);
  },
);

test('a server that replies has no fault, whatever its routes', async () => {
  await run('server', { networks: ['bridge', 'attic'], listens: [80] });
  await whyShows(a, 'server:80 --from client', { conclusion: { kind: 'works' } });
});

test('a sidecar that listens in the former namespace of its owner is named for its port only', async () => {
  await run('tunnel', { networks: ['bridge'] });
  const sidecar = await run('downloads', { networkOf: 'tunnel', listens: [80] });
  changeStack(sidecar, () => ({ devices: [], addresses: [toIp('127.0.0.1')], routes: [] }));
  const { conclusion } = await whyShows(a, 'tunnel:80 --from client', {
    conclusion: { code: 'container-detached' },
  });
  expect(conclusion.fix).toBe('Run "docker restart downloads" on b.');
  await whyShows(b, 'tunnel:80', { conclusion });
  await whyShows(a, 'tunnel:81 --from client', { conclusion: { code: 'port-closed' } });
});
