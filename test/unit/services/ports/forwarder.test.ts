/** The forwarder of host 1 over a simulated kernel. No test calls `flush` to make it work, unless that is its subject. */

import { beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest';
import { type ClusterState, view } from '../../../../src/cluster/state/state.ts';
import { NOT_STRICT, type StrictForwarding } from '../../../../src/dataplane/firewall/strict-forwarding.ts';
import { transitAddress } from '../../../../src/dataplane/transit/addressing.ts';
import type { ConntrackEntry } from '../../../../src/linux/netlink/conntrack/conntrack.ts';
import type { EngineContainer } from '../../../../src/runtime/containers/containers.ts';
import { Forwarder, type ForwarderOptions } from '../../../../src/services/ports/forwarder.ts';
import { NO_NAT } from '../../../../src/services/ports/host-nat.ts';
import { settle, type TableBench, tableBench } from '../../../support/fakes/table-bench.ts';
import { node } from '../../../support/samples/cluster-state.ts';
import { flow } from '../../../support/samples/conntrack.ts';
import { address } from '../../../support/samples/kernel.ts';
import { catalogOf, shopCluster } from '../../../support/samples/shop.ts';
import {
  adding,
  catalogWith,
  clusterWith,
  far,
  type HostChanges,
  type PortArguments,
  published,
  publisher,
  READY,
  range,
} from './samples.ts';

const TABLE = 'tsflannel-ports';
const ENTRY = '198.51.100.1';
const BASE = '10.5.1.0';
const OWN_ADDRESSES = [ENTRY, BASE, '127.0.0.1', '2001:db8::1'];
const READY_FOR_UDP = published('ready', '53/udp');

type System = ForwarderOptions['system'];

let bench: TableBench;
let forwarder: Forwarder;
let dataPlane: { snapshot: ForwarderOptions['dataPlane']['snapshot']; hasTransit: boolean };
let firewalld: { current: StrictForwarding };
let conntrack: readonly ConntrackEntry[];
const listeningPorts = vi.fn<System['listeningPorts']>();
const probePort = vi.fn<System['probePort']>();
const deleteConntrackEntries = vi.fn<System['deleteConntrackEntries']>();

beforeEach(() => {
  bench = tableBench();
  dataPlane = { snapshot: null, hasTransit: true };
  firewalld = { current: NOT_STRICT };
  conntrack = [];
  listeningPorts.mockReset().mockReturnValue([]);
  probePort.mockReset().mockResolvedValue('closed');
  deleteConntrackEntries.mockReset().mockImplementation(async (isUnwanted) => {
    conntrack = conntrack.filter((entry) => !isUnwanted(entry));
  });
  const addresses = OWN_ADDRESSES.map((ip) => address('eth0', ip));
  forwarder = new Forwarder({
    nodeId: node(1),
    agentPort: 6473,
    dataPlane,
    kernel: { interfaces: async () => ({ links: [], addresses }) },
    system: { probePort, deleteConntrackEntries, listeningPorts },
    tables: bench.tables,
    nat: { current: NO_NAT, awaitFirstRead: async () => undefined },
    firewalld,
    engine: { runtime: { name: 'Docker' }, state: null },
    queryFaults: async () => [],
    log: bench.log,
  });
  onTestFinished(() => forwarder[Symbol.asyncDispose]());
});

async function follow(
  state: ClusterState,
  changes: HostChanges = [],
  containers: readonly EngineContainer[] = [],
): Promise<void> {
  dataPlane.snapshot = view(state, node(1));
  forwarder.update(catalogWith(state, changes, containers));
  await settle();
}

const stateWith = (...port: PortArguments): ClusterState => clusterWith(...port).log.state;
const WITHOUT_PORTS = shopCluster(3, 10).log.state;
const table = (): string => bench.nftables.text(TABLE);
const forwards = (): readonly string[] =>
  bench.nftables.items(TABLE, 'tsf-before-docker').filter((rule) => rule.includes(' dport '));

describe("the entry's table", () => {
  test('comes with the first port, spares UDP to the base address, and goes with the last port', async () => {
    await follow(WITHOUT_PORTS);
    await follow(stateWith('80', [1], [2]));
    expect(forwards()).toEqual([`tcp dport 80 dnat to ${far(2)}`]);
    expect(table()).toContain(`ip daddr ${BASE} meta l4proto udp accept`);
    await follow(WITHOUT_PORTS);
    expect(table()).toBe('');
  });

  test('of the previous agent stays until the catalog has caught up and knows the cluster', async () => {
    bench.nftables.load(`table ip ${TABLE}`);
    dataPlane.snapshot = view(WITHOUT_PORTS, node(1));
    for (const inputs of [{ isCaughtUp: false }, { state: null }]) {
      forwarder.update(catalogOf(WITHOUT_PORTS, [], inputs));
      expect(await forwarder.flush()).toBe(true);
      expect(table()).not.toBe('');
    }
    await follow(WITHOUT_PORTS);
    expect(table()).toBe('');
  });

  test('waits for the leases', async () => {
    forwarder.update(catalogWith(stateWith('80', [1], [2]), []));
    await settle();
    expect([table(), forwarder.problems]).toEqual(['', []]);
  });

  test('refuses clients until the tunnel exists', async () => {
    dataPlane.hasTransit = false;
    await follow(stateWith('80', [1], [2]), [{}, READY]);
    expect(forwards()).toEqual(['tcp dport 80 goto tsf-refuse']);
    expect(forwarder.statuses).toMatchObject([
      { state: 'unserved', fix: expect.stringContaining('port 8472') },
    ]);
    dataPlane.hasTransit = true;
    forwarder.followHost();
    await settle();
    expect(forwards()).toEqual([`tcp dport 80 dnat to ${far(2)}`]);
  });

  test('leaves a target that stops responding through the tunnel', async () => {
    await follow(stateWith('80', [1], [2, 3]), [{}, READY, READY]);
    probePort.mockImplementation(async ({ to }) => (to === far(2) ? 'filtered' : 'closed'));
    await vi.advanceTimersByTimeAsync(5_000);
    expect(forwards()).toEqual([`tcp dport 80 dnat to ${far(3)}`]);
  });

  test('leaves out the ports of the agent, of programs and of containers under "all"', async () => {
    listeningPorts.mockReturnValue([range('22')]);
    await follow(stateWith('22 80 443 6473', 'all', [2]), [], [publisher(80)]);
    expect(forwards()).toEqual([`tcp dport 443 dnat to ${far(2)}`]);
    expect(forwarder.statuses.map(({ reason }) => /by (.*)\./.exec(reason)?.[1])).toEqual([
      'a program',
      'a container',
      undefined,
      'the cluster',
    ]);
  });
});

describe('the statuses', () => {
  test('list the ports of the entry, then those of which the host is only a target', async () => {
    const { log, apply } = clusterWith('80', [3], [1, 2]);
    apply(adding('443', [1], [1, 2]));
    apply(adding('53/udp', [2], [3]));
    await follow(log.state, [READY]);
    expect(forwarder.statuses).toMatchObject([
      { port: '443/tcp', state: 'unserved' },
      { port: '80/tcp', state: 'target', targets: [{ name: 'host-1', state: 'ready' }] },
    ]);
    expect(forwarder.problems).toMatchObject([{ code: 'port-not-served' }]);
    expect(probePort.mock.calls.map(([{ to }]) => to)).toEqual([far(2)]);
  });

  test('have the result of a new probe of a new target after verify', async () => {
    const state = stateWith('80', [1], [2]);
    probePort.mockResolvedValue('filtered');
    dataPlane.snapshot = view(state, node(1));
    forwarder.update(catalogWith(state, [{}, READY]));
    await forwarder.verify();
    expect(forwarder.statuses).toMatchObject([{ state: 'unserved', targets: [{ state: 'no-tunnel' }] }]);
  });

  test('are unknown, with a problem, while nft refuses the table', async () => {
    bench.nftables.refuses = /tsflannel-ports/;
    await follow(stateWith('80', [1], [2]), [{}, READY]);
    expect(await forwarder.flush()).toBe(false);
    expect(forwarder.statuses).toMatchObject([
      { port: '80/tcp', state: 'unknown', reason: expect.stringContaining('cannot update its rules') },
    ]);
    expect(forwarder.problems).toMatchObject([
      { code: 'ports-not-forwarded', text: expect.stringContaining('Operation not supported') },
    ]);
    expect(bench.logged.join()).toMatch(/ports-not-forwarded.*Operation not supported/);

    bench.nftables.refuses = null;
    await vi.advanceTimersByTimeAsync(10_000);
    expect([forwarder.statuses, forwarder.problems]).toMatchObject([[{ state: 'served' }], []]);
  });

  test('come with a problem if nft refuses to repair the table', async () => {
    await follow(stateWith('80', [1], [2]), [{}, READY]);
    bench.nftables.load('flush ruleset');
    bench.nftables.refuses = /tsflannel-ports/;
    await settle();
    expect(forwarder.problems).toMatchObject([{ code: 'ports-not-forwarded' }]);
  });

  test('come with a problem if the sockets cannot be read', async () => {
    listeningPorts.mockImplementation(() => {
      throw new Error('no /proc');
    });
    const state = stateWith('80', [1], [2]);
    dataPlane.snapshot = view(state, node(1));
    forwarder.update(catalogWith(state, [{}, READY]));
    expect(await forwarder.flush()).toBe(false);
    expect(forwarder.problems).toMatchObject([{ text: expect.stringContaining('no /proc') }]);
  });
});

describe('conntrack entries', () => {
  const UDP_PORT: PortArguments = ['53/udp', [1], [2, 3]];
  const forwardedTo = (host: number): ConntrackEntry =>
    flow('udp', `${ENTRY}:53`, { natTo: `${far(host)}:53` });

  test('from before the port are deleted only at the addresses at which the host forwards', async () => {
    conntrack = OWN_ADDRESSES.map((ip) => flow('udp', `${ip}:53`));
    await follow(stateWith(...UDP_PORT));
    expect(conntrack.map(({ original }) => original.dst)).toEqual(OWN_ADDRESSES.slice(1));
  });

  test('that began while the table was missing are deleted after its repair', async () => {
    await follow(stateWith(...UDP_PORT));
    bench.nftables.load('flush ruleset');
    conntrack = [flow('udp', `${ENTRY}:53`), forwardedTo(2)];
    await settle();
    expect(conntrack).toEqual([forwardedTo(2)]);
  });

  test("are deleted when a stopping target's container ends, although the table stays the same", async () => {
    const state = stateWith(...UDP_PORT);
    conntrack = [forwardedTo(2), forwardedTo(3)];
    await follow(state, [{}, READY_FOR_UDP, published('stopping', '53/udp')]);
    expect(conntrack).toHaveLength(2);
    const before = table();
    await follow(state, [{}, READY_FOR_UDP]);
    expect([conntrack, table()]).toEqual([[forwardedTo(2)], before]);
  });

  test('are deleted on a target, which has no table, when the port is removed', async () => {
    conntrack = [flow('tcp', `${transitAddress(1, 2)}:80`, { natTo: '10.5.1.2:80' })];
    await follow(stateWith('80', [2], [1]));
    expect(conntrack).toHaveLength(1);
    await follow(WITHOUT_PORTS);
    expect(conntrack).toEqual([]);
  });

  test('are not read while nothing changes, nor on a host without ports', async () => {
    await follow(WITHOUT_PORTS);
    expect(deleteConntrackEntries).not.toHaveBeenCalled();
    await follow(stateWith(...UDP_PORT));
    deleteConntrackEntries.mockClear();
    await follow(stateWith(...UDP_PORT));
    expect(deleteConntrackEntries).not.toHaveBeenCalled();
  });

  test('that cannot be deleted are a problem until a retry succeeds', async () => {
    deleteConntrackEntries.mockRejectedValue(new Error('no conntrack module'));
    await follow(stateWith(...UDP_PORT), [{}, READY_FOR_UDP]);
    expect(forwarder.problems).toMatchObject([
      { code: 'ports-not-forwarded', text: expect.stringContaining('no conntrack module') },
    ]);
    deleteConntrackEntries.mockResolvedValue();
    await settle();
    expect(forwarder.problems).toEqual([]);
  });
});

test('a stopped forwarder leaves its table, and does no more work', async () => {
  await follow(stateWith('80', [1], [2]));
  await forwarder[Symbol.asyncDispose]();
  probePort.mockClear();
  deleteConntrackEntries.mockClear();
  bench.nftables.load('flush ruleset');
  await follow(WITHOUT_PORTS);
  await vi.advanceTimersByTimeAsync(10_000);
  expect(forwards()).toHaveLength(1);
  expect([probePort.mock.calls, deleteConntrackEntries.mock.calls]).toEqual([[], []]);
});

describe('with a strict firewalld', () => {
  const permitting = (port: number): StrictForwarding => ({
    forward: { permitted: [{ first: port, last: port }], destinations: [] },
    output: null,
  });

  test('an entry serves a port once its number is permitted', async () => {
    await follow(stateWith('8080:80', [1], [2]), [{}, READY]);
    firewalld.current = permitting(80);
    expect(forwarder.statuses).toMatchObject([
      {
        state: 'unserved',
        reason: expect.stringContaining('StrictForwardPorts'),
        fix: expect.stringContaining('port=8080 '),
      },
    ]);
    firewalld.current = permitting(8080);
    expect(forwarder.statuses).toMatchObject([{ state: 'served' }]);
  });

  test("a target blames firewalld for its published port, and not Docker's rules", async () => {
    await follow(stateWith('8080:80', [2], [1]), [], [publisher(80)]);
    firewalld.current = permitting(8080);
    expect(forwarder.faults).toMatchObject([{ port: '80/tcp', byFirewalld: true }]);
    firewalld.current = permitting(80);
    expect(forwarder.faults).toEqual([]);
  });
});
