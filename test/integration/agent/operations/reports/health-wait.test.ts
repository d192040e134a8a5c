/** `status --wait healthy` passes only what it has verified. */

import { afterEach, describe, expect, test, vi } from 'vitest';
import { RangeWatch } from '../../../../../src/agent/network/range-watch.ts';
import { RouteWatch } from '../../../../../src/agent/network/route-watch.ts';
import { problem } from '../../../../../src/api/problems/catalogue.ts';
import { TsflannelError } from '../../../../../src/lib/errors.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { replicaOf } from '../../../../support/in-process/agents.ts';
import type { TestCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { configOf, node } from '../../../../support/samples/cluster-state.ts';
import { leaseOf, plantSnapshot, useSpiedCluster } from '../spied-cluster.ts';

let a: TestHost;
let b: TestHost;
let cluster: TestCluster;

useSpiedCluster(['a', 'b'], (hosts) => {
  ({ a, b, cluster } = hosts);
});
afterEach(() => cluster.network.cutOff.clear());

const timesOut = () => a.error('status --wait healthy --timeout 200ms');
const passes = async () => expect(await a.text('status --wait healthy')).toBe('a is healthy\n');

test('returns the status, on a learner too', async () => {
  expect(await b.json('status --wait healthy')).toMatchObject({
    health: 'healthy',
    peers: [{ path: 'direct' }],
  });
});

test('names an error of status', async () => {
  const error = problem('policy-not-applied', { reason: 'no nft' });
  vi.spyOn(a.agent.network.checks, 'problems', 'get').mockReturnValue([error]);
  expect(await timesOut()).toMatchObject({ code: 'not-reached', exitCode: 8, fix: error.fix });
});

const hostDown = (name: string) =>
  problem('peer-down', { name, fault: { kind: 'host-down', host: name, address: null } });

test.each([
  ['a peer that is off', [hostDown('b')], 'If b is meant to be off, run "tsflannel member drain b"'],
  ['several peers that are off', [hostDown('b'), hostDown('c')], '"tsflannel member drain HOST"'],
  [
    'a voter whose agent is stopped',
    [problem('voter-missing', { voters: 3, missing: ['b'], areHostsUp: true })],
    '"tsflannel member drain b"',
  ],
])('names member drain for %s', async (_, errors, advice) => {
  vi.spyOn(a.agent.network.checks, 'problems', 'get').mockReturnValue(errors);
  expect((await timesOut()).fix).toContain(advice);
});

test('does not name member drain for a peer whose outage has a known cause', async () => {
  const error = problem('peer-down', { name: 'b', fault: { kind: 'link-down', host: 'a', iface: 'eth0' } });
  vi.spyOn(a.agent.network.checks, 'problems', 'get').mockReturnValue([error]);
  expect((await timesOut()).fix).toBe(error.fix);
});

test('waits for a check that cannot tell yet', async () => {
  vi.spyOn(a.agent.network.dataPlane, 'recheck').mockResolvedValue(false);
  expect(await timesOut()).toMatchObject({ code: 'not-reached' });
});

test('rechecks the routes to peers, but not the ranges, for which all routes would be listed', async () => {
  const routes = vi.spyOn(RouteWatch.prototype, 'recheck');
  const ranges = vi.spyOn(RangeWatch.prototype, 'recheck');
  await passes();
  expect(routes).toHaveBeenCalled();
  expect(ranges).not.toHaveBeenCalled();
});

test('needs a response of the voters, not only a leader', async () => {
  vi.spyOn(replicaOf(a), 'readBarrier').mockRejectedValue(new TsflannelError(replicaOf(a).noQuorum()));
  expect(await timesOut()).toMatchObject({ code: 'not-reached' });
});

test('does not trust replies from before the command', async () => {
  cluster.network.cutOff.add(b.system);
  expect(await timesOut()).toMatchObject({ code: 'not-reached' });
});

test('repeats the checks after the last path is verified, because they depend on the paths in use', async () => {
  const { dataPlane } = a.agent.network;
  const isVerified = vi.spyOn(dataPlane.paths, 'isVerified').mockReturnValue(false);
  const recheck = vi.spyOn(dataPlane, 'recheck').mockImplementation(async () => {
    isVerified.mockReturnValue(true);
    return true;
  });
  await passes();
  expect(recheck.mock.calls.length).toBeGreaterThan(1);
});

test('does not wait for a family in which the peer has no address to probe', async () => {
  plantSnapshot(a, { peers: [{ ...leaseOf(b), ipv6Subnet: toCidr('fd00:5:0:2::/64') }] });
  await passes();
});

describe('after a restart with a dead path', () => {
  test('fails, although plain status passes', async () => {
    cluster.network.cutOff.add(b.system);
    await a.restart();
    await a.text('status --wait quorum');
    await a.text('status');
    expect(await timesOut()).toMatchObject({
      text: expect.stringContaining('No probe to b has had a reply.'),
      fix: expect.stringContaining('"tsflannel member drain b"'),
    });
  });

  const ALLOC = configOf('{"Network": "10.5.0.0/16", "Backend": {"Type": "alloc"}}');

  test.each([
    ['is no member', () => plantSnapshot(a, { peers: [{ ...leaseOf(b), nodeId: node(9) }] })],
    ['is routed by another program', () => plantSnapshot(a, { config: ALLOC })],
  ])('passes if the peer %s', async (_, plant) => {
    cluster.network.cutOff.add(b.system);
    plant();
    await passes();
  });

  test('passes while the peer is drained', async () => {
    cluster.network.cutOff.add(b.system);
    await a.text('member drain b');
    await passes();
    await a.text('member resume b');
  });

  test('passes once the path is back', passes);
});
