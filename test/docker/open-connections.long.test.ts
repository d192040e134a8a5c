/**
 * Holds permitted TCP connections open on every path while conntrack or the rules lose them, with real Docker. Some cannot
 * survive that with any version, such as those with NAT, so this build is compared with a release. Only in the long run.
 */
import { setTimeout } from 'node:timers/promises';
import { describe, expect, test } from 'vitest';
import { CT_MSG } from '../../src/linux/netlink/conntrack/conntrack.ts';
import { NFGENMSG_BYTES } from '../../src/linux/netlink/constants.ts';
import { NetlinkHandle } from '../../src/linux/netlink/handle.ts';
import { NETLINK_NETFILTER } from '../../src/linux/netlink/socket.ts';
import { ENGINES, type Engine, startEngine } from '../support/docker/docker-engine.ts';
import { becomes, passes, until } from '../support/eventually.ts';
import { Agent, executable } from '../support/lab/agent.ts';
import {
  HeldConnections,
  HIGH_PORT,
  LOW_PORT,
  type Outcome,
  type Path,
  type Use,
} from '../support/lab/held-connections.ts';
import { inNamespace } from '../support/lab/in-namespace.ts';
import type { Lab } from '../support/lab/lab.ts';
import { runTool } from '../support/lab/lab-firewall.ts';
import { exchange } from '../support/lab/rolling-upgrade.ts';
import { isBlocked } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { unpackReleasedBuild } from '../support/releases/build.ts';
import { OLDEST_SUPPORTED } from '../support/releases/releases.ts';
import { composeLabels, labelOptions } from '../support/samples/restricted.ts';

const THIS_BUILD = 'this build';
const INTERNET = '203.0.113.50';
const EXPIRY_SECONDS = 3;
const USES: readonly Use[] = ['client first', 'server first', 'busy'];

interface Site {
  readonly agents: readonly Agent[];
  /** That of host a. */
  readonly engine: Engine;
  readonly paths: readonly Path[];
}

const outcomes = new Map<string, ReadonlyMap<string, Outcome>>();

describe.each([OLDEST_SUPPORTED, THIS_BUILD])('with %s', (version) => {
  let lab: Lab;
  useLab(async (created) => {
    lab = created;
  });

  test('every connection opens, and survives a restart of the agents', { timeout: 900_000 }, async () => {
    await using released = version === THIS_BUILD ? null : await unpackReleasedBuild(version);
    using held = new HeldConnections();
    const site = await createSite(lab, released?.executable ?? executable(), held);
    const found = await runEvents(site, held);
    outcomes.set(version, found);
    const counts = { works: 0, hangs: 0, reset: 0 };
    for (const outcome of found.values()) counts[outcome]++;
    process.stdout.write(`${version}: ${JSON.stringify(counts)}\n`);
    expect([...found].filter(([name, outcome]) => name.startsWith('restart') && outcome !== 'works')).toEqual(
      [],
    );
  });
});

test(`no connection hangs that did not with ${OLDEST_SUPPORTED}`, () => {
  const hangingBefore = namesWith(OLDEST_SUPPORTED, 'hangs');
  expect(namesWith(THIS_BUILD, 'hangs').filter((name) => !hangingBefore.includes(name))).toEqual([]);
});

test(`every connection works that did with ${OLDEST_SUPPORTED}`, () => {
  const working = namesWith(THIS_BUILD, 'works');
  expect(namesWith(OLDEST_SUPPORTED, 'works').filter((name) => !working.includes(name))).toEqual([]);
});

/** Leaves out busy connections with NAT, whose fate depends on which side happens to send next. */
function namesWith(version: string, outcome: Outcome): readonly string[] {
  const found = outcomes.get(version) ?? expect.unreachable(`nothing was measured with ${version}`);
  return [...found.keys()].filter((name) => found.get(name) === outcome && !/with NAT.*busy/.test(name));
}

async function runEvents(
  { agents, engine, paths }: Site,
  held: HeldConnections,
): Promise<ReadonlyMap<string, Outcome>> {
  const found = new Map<string, Outcome>();
  const measure = async (
    event: string,
    uses: readonly Use[],
    action: () => Promise<unknown>,
  ): Promise<void> => {
    for (const [name, outcome] of await held.across(paths, uses, action))
      found.set(`${event}: ${name}`, outcome);
  };
  const onBoth = (action: (agent: Agent) => Promise<unknown>) => Promise.all(agents.map(action));
  const setTimeouts = (seconds: number) =>
    onBoth(async ({ host }) => {
      for (const state of ['established', 'fin_wait', 'close_wait'])
        await host.sysctl(`net.netfilter.nf_conntrack_tcp_timeout_${state}`, seconds);
    });
  const setPolicy = (policy: string) =>
    agents[0]?.json(['network', 'update', 'shop', `--policy=${policy}`, '--timeout=60s']);

  await measure('restart', USES, () => onBoth((agent) => exchange(agent, agent.executable)));
  await measure('conntrack -F', USES, () => onBoth(flushConntrack));
  await setTimeouts(EXPIRY_SECONDS);
  await measure('expiry', [...USES, 'half closed'], async () => {
    await setTimeout(2 * EXPIRY_SECONDS * 1_000);
    await setTimeouts(3_600);
  });
  await measure('docker network connect', USES, async () => {
    // The network whose name sorts first gets the default route.
    await engine.docker(['network', 'create', 'aaa']);
    for (const container of ['proxy', 'blog'])
      for (const verb of ['connect', 'disconnect']) await engine.docker(['network', verb, 'aaa', container]);
  });
  await setPolicy('open');
  await measure('enforce', USES, async () => setPolicy('enforce'));
  // Last, because Docker's own rules do not return.
  await measure('reload', USES, () =>
    onBoth(async ({ host }) => {
      await runTool(host, 'nft flush ruleset');
      await passes('the policy is back', () => runTool(host, 'nft list table ip tsflannel-policy'));
      await passes('the isolation is back', () => runTool(host, 'nft list table ip tsflannel-networks'));
    }),
  );
  return found;
}

async function flushConntrack({ host }: Agent): Promise<void> {
  const handle = inNamespace(host.netns, () => new NetlinkHandle(NETLINK_NETFILTER));
  const errors = await handle.change([
    { type: CT_MSG.delete, flags: 0, write: (writer) => writer.zeros(NFGENMSG_BYTES) },
  ]);
  handle.close();
  expect([...errors.values()]).toEqual([]);
}

async function createSite(lab: Lab, program: string, held: HeldConnections): Promise<Site> {
  const l2 = await lab.l2('lan');
  const lan = await lab.host('o', { l2, address: '10.99.1.1/24' });
  await lan.configure([`address add ${INTERNET}/32 dev lo`]);
  const startHost = async (name: string, address: string) => {
    const host = await lab.host(name, { l2, address, gateway: lan.address });
    const engine = await startEngine(host.netns, host.directory, [], ENGINES.at(-1));
    await host.sysctl('net.bridge.bridge-nf-call-iptables', 0);
    return { namespace: host, address: host.address, engine, agent: new Agent(host, program) };
  };
  const [a, b] = await Promise.all([startHost('a', '10.99.1.11/24'), startHost('b', '10.99.1.12/24')]);
  const { token } = await a.agent.init();
  await b.agent.join(token, [a.address]);
  for (const { agent } of [a, b]) await agent.json(['docker-opts', '--apply', '--timeout=60s']);
  const tsflannel = (line: string) => a.agent.json([...line.split(' '), '--timeout=60s']);
  await tsflannel('network create open --host-access');
  await tsflannel('network create shop --policy enforce --allow-from /proxy');
  await tsflannel('network create jail --egress internet --egress-projects blog');
  await a.engine.docker(['network', 'create', '--label=com.docker.compose.project=blog', 'blog_default']);

  const start = async (
    { engine }: typeof a,
    name: string,
    network: string,
    ...options: readonly string[]
  ) => {
    await passes(`Docker has ${network}`, () => engine.docker(['network', 'inspect', network]));
    const container = await engine.runContainer(name, [`--network=${network}`, ...options]);
    await held.serve(container.namespace);
    return container;
  };
  const publish = (offset: number) =>
    [LOW_PORT, HIGH_PORT].map((port) => `--publish=${port + offset}:${port}`);
  const service = (project: string, name: string) => labelOptions(composeLabels(project, name));
  const shared = await start(a, 'shared', 'tsflannel', ...publish(1));
  const farShared = await start(b, 'shared', 'tsflannel', ...publish(2));
  const named = await start(a, 'named', 'open');
  const farNamed = await start(b, 'named', 'open', '--label=io.tsflannel.service=api');
  const db = await start(a, 'db', 'shop', ...service('bank', 'db'));
  const farDb = await start(b, 'db', 'shop', ...service('bank', 'db'));
  const app = await start(a, 'app', 'shop', ...service('bank', 'app'));
  const proxy = await start(a, 'proxy', 'shop');
  const jailed = await start(a, 'jailed', 'jail', ...publish(3));
  const blog = await start(a, 'blog', 'blog_default', ...service('blog', 'db'));
  const plain = await start(a, 'plain', 'bridge', ...publish(4));
  for (const namespace of [a.namespace, b.namespace, lan]) await held.serve(namespace);
  await tsflannel(`port add ${LOW_PORT + 2} ${HIGH_PORT + 2} --on a --to b`);
  const [api] = await becomes('the service', () => a.agent.ask('names', { name: 'api' }), [
    { kind: 'service' },
  ]);

  const path = (
    name: string,
    from: Pick<Path, 'namespace'>,
    to: Pick<Path, 'address'>,
    portOffset = 0,
  ): Path => ({
    name,
    namespace: from.namespace,
    address: to.address,
    portOffset,
  });
  const external = { namespace: lan };
  const paths: readonly Path[] = [
    path('shared network to another host', shared, farShared),
    path('shared network to the LAN with NAT', shared, lan),
    path('shared network to its host', shared, a),
    path("shared network to another host's program with NAT", shared, b),
    path('named network to another host', named, farNamed),
    path('named network to the LAN with NAT', named, lan),
    path('named network to its host', named, a),
    path('service address with NAT', named, { address: api?.addresses[0] ?? '' }),
    path('within a project', app, db),
    path('within a project to another host', app, farDb),
    path('by a grant', proxy, db),
    path('by a grant to another host', proxy, farDb),
    { ...path('listening client by a grant to another host', proxy, farDb), hasListeningClient: true },
    path('egress network to the internet with NAT', jailed, { address: INTERNET }),
    path('docker0 to the LAN with NAT', plain, lan),
    path('host to the LAN', a, lan),
    path('host to host', a, b),
    path('host to the shared network', a, shared),
    path('host to the shared network on another host', a, farShared),
    path('host to a named network', a, named),
    path('host to a named network on another host with NAT', a, farNamed),
    path('host to an enforced network', a, db),
    path('host to an egress network', a, jailed),
    path('loopback to an egress network', a, { address: '127.0.0.1' }, 3),
    path('host to a confined project', a, blog),
    path('host to docker0', a, plain),
    path('LAN to the host', external, a),
    path('published port of the shared network with NAT', external, a, 1),
    path('forwarded port with NAT', external, a, 2),
    path('published port of an egress network with NAT', external, a, 3),
    path('published port of docker0 with NAT', external, a, 4),
  ];
  for (const { name, namespace, address, portOffset } of paths)
    await until(name, async () => !(await isBlocked(namespace, address, LOW_PORT + portOffset)));
  return { agents: [a.agent, b.agent], engine: a.engine, paths };
}
