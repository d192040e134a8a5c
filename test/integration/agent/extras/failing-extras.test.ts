/** An extra that throws takes nothing else with it, and opens nothing. */
import { readFileSync, rmSync } from 'node:fs';
import { afterEach, describe, expect, test, vi } from 'vitest';
import { queryHost } from '../../../../src/agent/cluster/queries/query-host.ts';
import { reportsOf } from '../../../../src/agent/extras/agent-parts.ts';
import { LastListKeeper } from '../../../../src/agent/extras/applications/last-list-keeper.ts';
import { EXTRAS, type ExtraDefinition } from '../../../../src/agent/extras/extra-list.ts';
import { ISOLATION_TABLE } from '../../../../src/dataplane/firewall/rules/networks/bridge-filter.ts';
import { RESTRICTION_TABLE } from '../../../../src/dataplane/firewall/rules/restricted/restriction-tables.ts';
import { createGuard } from '../../../../src/lib/async/supervisor.ts';
import { Worker } from '../../../../src/lib/async/worker.ts';
import { HostError } from '../../../../src/lib/errors.ts';
import { writeDatagram } from '../../../../src/lib/net/datagram.ts';
import { Discovery } from '../../../../src/services/discovery/discovery.ts';
import { LOG_GROUP } from '../../../../src/services/dns/intercept/ruleset.ts';
import { LocalProjectNames } from '../../../../src/services/dns/local-project-names.ts';
import { Responder } from '../../../../src/services/dns/resolve/responder.ts';
import { POLICY_TABLE } from '../../../../src/services/policy/attempt-record.ts';
import { AttemptSets } from '../../../../src/services/policy/attempt-sets.ts';
import { Forwarder } from '../../../../src/services/ports/forwarder.ts';
import { becomes, eventually, until } from '../../../support/eventually.ts';
import { type Hosts, testCluster, useCluster } from '../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../support/in-process/test-host.ts';

const ALL = Object.values(EXTRAS).flat();
const CONTAINED = ALL.filter(({ isFatal }) => !isFatal);
const FATAL = ALL.filter(({ isFatal }) => isFatal);

type Place = 'start' | 'event' | 'timer' | 'worker' | 'report';

afterEach(() => void vi.restoreAllMocks());

function bug(): never {
  throw new TypeError('planted');
}

const hostNameFor = ({ name }: ExtraDefinition): string => name.toLowerCase().replaceAll(' ', '-');

/** Runs the real extra, and makes it throw wherever `placeOn` says for a host's name. */
function plant(extra: ExtraDefinition, placeOn: (host: string) => Place | null): void {
  const { start } = extra;
  vi.spyOn(extra, 'start').mockImplementation((context) => {
    const pass = (place: Place): undefined =>
      placeOn(context.network.options.name) === place ? bug() : undefined;
    const hooks = start(context);
    pass('start');
    const guard = createGuard();
    const worker = new Worker({ run: async () => pass('worker'), retryMs: 50, onError: () => undefined });
    context.parts.report(() => pass('report'));
    const onNetwork = (): unknown => {
      pass('event');
      setTimeout(() => guard(() => pass('timer')));
      worker.wake();
      return hooks?.onNetwork?.();
    };
    // The timer also fails a restarted extra, so that a slow test cannot miss the failure.
    setTimeout(() => guard(() => pass('timer')));
    return { ...hooks, onNetwork };
  });
}

/** Waits until `status` has an error for exactly these features. */
async function failing(host: TestHost, ...names: readonly string[]): Promise<void> {
  const read = async () => (await host.problems()).filter(({ code }) => code === 'feature-failed');
  const textOf = (name: string): string => `The feature "${name}" has failed on this host: planted.`;
  await becomes(
    `the failures on ${host.name}`,
    read,
    names.map((name) => ({ severity: 'error' as const, text: textOf(name) })),
  );
}

async function hasNetwork(host: TestHost, peer: TestHost): Promise<void> {
  expect(readFileSync(host.subnetFile, 'utf8')).toContain(
    `FLANNEL_SUBNET=${host.subnet.replace('.0/', '.1/')}`,
  );
  await until(`${host.name} has a route to ${peer.name}`, async () =>
    (await host.ask('routes', {})).some(({ dst }) => dst === peer.subnet),
  );
}

test('init and a restart succeed while every extra that is not fatal throws', async () => {
  for (const extra of CONTAINED) plant(extra, () => 'start');
  const { a, b } = await testCluster(['a', 'b']);
  await a.stop();
  expect((await a.start()).failures).toHaveLength(CONTAINED.length);
  await failing(a, ...CONTAINED.map(({ name }) => name));
  await hasNetwork(a, b);
});

describe('a host gets its lease, routes and subnet.env while an extra throws, at its start and later:', () => {
  let hosts: Hosts<'a'>;
  useCluster(['a'], (started) => {
    hosts = started;
  });

  test.each(CONTAINED)('$name', async (extra) => {
    let place: Place | null = 'start';
    plant(extra, () => place);
    const host = await hosts.cluster.join(hostNameFor(extra));
    await failing(host, extra.name);
    await hasNetwork(host, hosts.a);
    place = null;
    await host.restart();
    for (const later of ['report', 'worker', 'timer'] as const) {
      await failing(host);
      place = later;
      rmSync(host.subnetFile);
      await host.ask('resync', {});
      await failing(host, extra.name);
      await hasNetwork(host, hosts.a);
      place = null;
    }
    await host.stop();
  });
});

test('extras that have failed return by themselves, and catch up with what they have missed', async () => {
  let place: Place | null = null;
  for (const extra of CONTAINED) plant(extra, (host) => (host === 'b' ? place : null));
  const { a, b, cluster } = await testCluster(['a', 'b']);
  place = 'event';
  await b.ask('resync', {});
  place = 'start';
  await hasNetwork(b, await cluster.join('c'));
  await a.run('network create shop');
  await a.docker.run('web');
  expect(await b.error('names')).toMatchObject({
    code: 'feature-failed',
    text: expect.stringContaining('DNS'),
  });
  await becomes('the networks of b', () => b.status(), { networks: [{ state: 'failed' }] });
  place = null;
  await failing(b);
  await becomes('the networks of b', () => b.status(), { networks: [{ state: 'ready' }] });
  await until('b knows web', async () => (await b.ask('names', { name: 'web' })).length === 1);
});

test('while forwarded ports fail, their rules stay, and neither a removal nor a drain is confirmed', async () => {
  const { nas, vps } = await testCluster(['nas', 'vps']);
  await nas.runContainer('web', { publish: ['80:80', '81:81'] });
  await nas.text('port add 80 81 --on vps --to nas');
  const update = vi.spyOn(Forwarder.prototype, 'update');
  update.mockImplementation(function (this: Forwarder) {
    if (this === vps.agent.extras.forwarder) bug();
  });
  expect(await nas.ask('portRemove', { ports: ['80'] })).toMatchObject({
    unconfirmed: expect.arrayContaining(['vps']),
  });
  await failing(vps, 'forwarded ports');
  expect(await vps.agent.cluster.respond({ method: 'catalog-applied', index: 1 })).toEqual({
    isApplied: false,
  });
  expect(await nas.error('port add 82 --on vps --to nas')).toMatchObject({ code: 'port-unchecked' });
  expect(vps.nftables.text('tsflannel-ports')).toContain('dport 81');

  update.mockRestore();
  await until('the rule is gone', () => !vps.nftables.text('tsflannel-ports').includes('dport 80'));
});

test('a read that throws is an error in status, and leaves the extra running', async () => {
  const { a } = await testCluster(['a']);
  const { extras } = a.agent;
  const { forwarder } = extras;
  expect(extras.read('forwarder', bug)).toBeUndefined();
  expect(extras.problems()).toContainEqual(expect.objectContaining({ code: 'feature-failed' }));
  await failing(a);
  expect(extras.forwarder === forwarder).toBe(true);
});

test('while discovery fails, a drain is confirmed only if no network shares labels', async () => {
  vi.spyOn(Discovery.prototype, 'update').mockImplementation(bug);
  const { a } = await testCluster(['a']);
  const confirm = () => a.agent.cluster.respond({ method: 'catalog-applied', index: 1 });
  await becomes('the confirmation', confirm, { isApplied: true });
  await a.text('network create shop --share-labels traefik');
  expect(await confirm()).toEqual({ isApplied: false });
});

test('network rm names a failure of named networks, and does not wait for that host', async () => {
  const { a, b } = await testCluster(['a', 'b']);
  await a.text('network create shop');
  for (const extra of CONTAINED) if (extra.name === 'named networks') plant(extra, () => 'start');
  await b.restart();
  await becomes('the error', () => a.error('network rm shop'), {
    text: expect.stringContaining('b (its feature "named networks" has failed)'),
  });
  expect(await a.ask('networkRemove', { network: 'shop', yes: true })).toMatchObject({
    hosts: [{ state: 'removed' }, { state: 'failed' }],
  });
});

test('a bug in storing a fetched list is an error in status', async () => {
  vi.spyOn(LastListKeeper.prototype, 'remember').mockImplementation(bug);
  const { a } = await testCluster(['a']);
  await a.docker.run('web');
  await failing(a, 'last known containers');
});

test('a constructor that throws, and then a query that throws, cost only DNS', async () => {
  const { a } = await testCluster(['a']);
  await a.stop();
  const close = vi.fn();
  const openLog = vi.spyOn(a.system, 'openPacketLog').mockReturnValue({ close });
  const inConstructor = vi.spyOn(LocalProjectNames.prototype, 'update').mockImplementation(bug);
  await a.start();
  await failing(a, 'DNS');
  inConstructor.mockRestore();

  const deliver = await eventually(
    'DNS reads queries',
    () => openLog.mock.calls.find(([group]) => group === LOG_GROUP)?.[1],
  );
  vi.spyOn(Responder.prototype, 'handle').mockImplementation(bug);
  const query = { from: a.address, fromPort: 5353, to: a.address, toPort: 53, payload: Buffer.alloc(12) };
  deliver({ bytes: writeDatagram(query), inputIndex: 2, outputIndex: null });
  expect(a.agent.extras.problems()).toContainEqual(expect.objectContaining({ code: 'feature-failed' }));
  await until('DNS takes no more queries', () => close.mock.calls.length > 0);
});

test('an exception in the response to another host fails only that query', async () => {
  const { a, b } = await testCluster(['a', 'b']);
  vi.spyOn(reportsOf(b.agent.extras).containers, 'report').mockImplementation(bug);
  const query = { method: 'containers', known: null } as const;
  // A host that counted as unreachable would lose its containers' names.
  expect(await queryHost(a.agent.cluster, b.agent.cluster.nodeId, query)).toMatchObject({
    failure: 'refused',
  });
});

describe('an extra that protects containers', () => {
  const fatalError = (name: string) => ({
    refusal: { code: 'feature-failed', text: expect.stringContaining(`"${name}": planted`) },
  });

  test('ends the agent, at its start and later, and the rules stay', async () => {
    expect(FATAL.map(({ name }) => name)).toEqual([
      'container tracking',
      'egress limits',
      'container catalog',
      'policies',
      'identities',
    ]);
    const places = new Map<string, Place>();
    for (const extra of FATAL) plant(extra, () => places.get(extra.name) ?? null);
    const { a } = await testCluster(['a']);
    await a.text('network create shop --policy enforce --egress internet');
    await a.runContainer('web', { networks: ['shop'], compose: 'shop/web' });
    await a.agent.extras.services?.flushPolicies();
    const rules = () =>
      [POLICY_TABLE, RESTRICTION_TABLE, ISOLATION_TABLE].map((table) => a.nftables.text(table));
    const before = rules();
    for (const { name } of FATAL) {
      places.set(name, 'event');
      await a.ask('resync', {});
      await expect(a.agent.stopped).rejects.toMatchObject(fatalError(name));
      expect(await a.agent.extras.services?.flush()).toBe(false);
      expect(await a.agent.extras.services?.flushPolicies()).toBe(false);
      places.set(name, 'start');
      await expect(a.restart()).rejects.toMatchObject(fatalError(name));
      expect(rules()).toEqual(before);
      places.clear();
      await a.restart();
    }
  });

  test('ends the agent after a bug in writing egress limits, but not after a fault of the host', async () => {
    const { a } = await testCluster(['a']);
    await a.text('network create shop --egress internet --egress-projects shop');
    const take = vi.spyOn(AttemptSets.prototype, 'take').mockRejectedValue(new HostError('no socket'));
    await a.restart();
    expect(await a.problems()).toContainEqual(expect.objectContaining({ code: 'egress-not-applied' }));
    take.mockImplementationOnce(bug).mockResolvedValue([]);
    await a.agent.extras.egress.flush();
    expect(await a.agent.extras.services?.flushPolicies()).toBe(false);
    await expect(a.agent.stopped).rejects.toMatchObject(fatalError('egress limits'));
    await a.stop();
    take.mockImplementationOnce(bug);
    await expect(a.start()).rejects.toMatchObject(fatalError('egress limits'));
  });

  test('admits no new local container while a lasting bug in policies ends each run', async () => {
    const { a } = await testCluster(['a']);
    await a.text('network create shop --policy enforce');
    await a.runContainer('db', { networks: ['shop'], compose: 'shop/db' });
    await a.agent.extras.services?.flushPolicies();
    await a.stop();
    const before = a.nftables.text(POLICY_TABLE);
    vi.spyOn(a.system, 'findBridgePorts').mockImplementation(bug);
    await a.docker.run('web', { networks: ['shop'], compose: 'shop/web' });
    await expect(a.start().then(() => a.agent.stopped)).rejects.toMatchObject(fatalError('policies'));
    expect(a.nftables.text(POLICY_TABLE)).toBe(before);
  });

  test.each([
    ['policies', (host: TestHost) => vi.spyOn(host.system, 'findBridgePorts').mockImplementation(bug)],
    [
      'container catalog',
      (host: TestHost) => vi.spyOn(host.agent.cluster.lists, 'newerThanLog').mockImplementation(bug),
    ],
  ])('confirms no address after a bug in a worker of: %s', async (name, plantOn) => {
    const { a, b } = await testCluster(['a', 'b']);
    await a.text('network create shop --policy enforce');
    await b.runContainer('db', { networks: ['shop'], compose: 'shop/db' });
    plantOn(b);
    await b.ask('resync', {});
    await b.docker.run('cache', { networks: ['shop'], compose: 'shop/cache' });
    await expect(b.agent.stopped).rejects.toMatchObject(fatalError(name));

    const { address } = await a.docker.run('web', { networks: ['shop'], compose: 'shop/web' });
    await a.ask('catchUp', { scope: 'cluster' });
    const { nodeId } = b.agent.cluster;
    await until(
      'the log has the container',
      async () => (await a.agent.extras.services?.flushPolicies()) === true,
    );
    await becomes(
      'the unconfirmed addresses',
      () => a.agent.extras.services?.catalog.unconfirmed?.get(nodeId)?.addresses,
      [address],
    );
  });
});
