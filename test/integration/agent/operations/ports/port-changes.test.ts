/** `port add` and `port rm`. Both wait for their hosts, so rules and devices are read as soon as they return. */
import { afterEach, describe, expect, onTestFinished, test } from 'vitest';
import { EXIT } from '../../../../../src/lib/errors.ts';
import { becomes } from '../../../../support/eventually.ts';
import { useCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { flow } from '../../../../support/samples/conntrack.ts';
import { forwards, hasTunnel, listPorts, removeAllPorts } from './hosts.ts';

/** The transit addresses of nas for vps, and of vps for nas. */
const NAS = '247.0.32.1';
const VPS = '247.0.16.2';

let vps: TestHost;
let nas: TestHost;
let pi: TestHost;

useCluster(['vps', 'nas', 'pi'], async (hosts) => {
  ({ vps, nas, pi } = hosts);
  await nas.runContainer('web', { publish: ['80:80', '22:22'] });
});

afterEach(() => removeAllPorts(vps));

const tunnels = (): readonly string[] => [vps, nas, pi].filter(hasTunnel).map(({ name }) => name);

describe('port add', () => {
  test('returns the verdict of each port once its hosts have their rules and tunnels', async () => {
    const served = {
      name: 'vps',
      state: 'served',
      reason: '',
      fix: '',
      targets: [{ name: 'nas', state: 'ready', active: true }],
    };
    const unserved = {
      state: 'unserved',
      reason: expect.stringContaining('on nas publishes 53/udp'),
      fix: expect.stringContaining('-p 0.0.0.0:53:'),
    };
    expect(await vps.json('port add 2222:22 53/udp --on vps --to nas')).toMatchObject([
      { port: '2222:22/tcp', onAll: false, to: ['nas'], entries: [served], changed: true },
      { port: '53/udp', entries: [unserved], changed: true },
    ]);
    expect(forwards(vps).toSorted()).toEqual([
      `tcp dport 2222 dnat to ${NAS}:22`,
      `udp dport 53 dnat to ${NAS}`,
    ]);
    expect(nas.nftables.items('tsflannel-transit', 'tsf-ports-1')).toContain('tcp dport 22 accept');
    expect(tunnels()).toEqual(['vps', 'nas']);
  });

  test('makes every host an entry under "all"', async () => {
    const entries = ['vps', 'nas', 'pi'].map((name) => ({ name, state: 'served' }));
    expect(await vps.json('port add 80 --on all --to nas')).toMatchObject([{ onAll: true, entries }]);
    expect([vps, nas, pi].map((host) => forwards(host).length)).toEqual([1, 0, 1]);
  });

  test('reports a change only for a new port, mapping or host, whatever the order of the hosts', async () => {
    const changed = async (words: string): Promise<readonly boolean[]> =>
      (await vps.json(`port add ${words}`)).map((port: { changed: boolean }) => port.changed);
    await vps.text('port add 80 2222:22 --on vps --to nas,pi');
    expect((await listPorts(vps))[0]?.to).toEqual(['nas', 'pi']);
    expect(await changed(`80 2222:23 81 --on vps --to pi,nas,${nas.address}`)).toEqual([false, true, true]);
    expect(await changed('80 --on vps --to nas')).toEqual([true]);
    expect(await changed('80 --on vps,nas --to nas')).toEqual([true]);
  });

  test('takes the rules and tunnels from the hosts that lose their role', async () => {
    await vps.text('port add 80 --on pi --to nas');
    expect(await vps.json('port add 80 --on vps --to vps')).toMatchObject([{ entries: [{ name: 'vps' }] }]);
    expect([forwards(pi), tunnels()]).toEqual([[], []]);
  });
});

describe('port rm', () => {
  test('removes a port by either spelling and only once, and leaves the others', async () => {
    await vps.text('port add 80 2222:22 2223:22 --on vps --to nas');
    expect(await vps.json('port rm 2222 2222:22 2223:22')).toEqual({
      removed: ['2222:22/tcp', '2223:22/tcp'],
      unconfirmed: [],
      changed: true,
    });
    expect(forwards(vps)).toEqual([`tcp dport 80 dnat to ${NAS}`]);
  });

  test('cuts the connections on the entry and the target, and leaves no table or tunnel', async () => {
    await vps.text('port add 80 --on vps --to nas');
    const unrelated = flow('tcp', '198.51.100.1:22');
    vps.system.conntrack = [flow('tcp', '198.51.100.1:80', { natTo: `${NAS}:80` }), unrelated];
    nas.system.conntrack = [flow('tcp', `${VPS}:80`, { natTo: '10.5.2.2:80' }), unrelated];
    await vps.text('port rm 80');
    expect(tunnels()).toEqual([]);
    for (const { name, system, nftables } of [vps, nas]) {
      expect(nftables.text('tsflannel-ports') + nftables.text('tsflannel-transit')).toBe('');
      await becomes(`the conntrack entries of ${name}`, () => system.conntrack, [unrelated]);
    }
  });

  test('names an entry host that cannot remove its rule, but not one that has lost its table', async () => {
    await vps.text('port add 80 81 82 --on vps --to nas');
    vps.nftables.refuses = /tsflannel-ports/;
    onTestFinished(() => {
      vps.nftables.refuses = null;
    });
    expect(await vps.json('port rm 80')).toMatchObject({ unconfirmed: ['vps'] });
    expect(forwards(vps)).toContain(`tcp dport 80 dnat to ${NAS}`);
    vps.nftables.refuses = /tsflannel-ports \{/;
    vps.nftables.load('delete table ip tsflannel-ports');
    expect(await vps.json('port rm 81')).toMatchObject({ unconfirmed: [] });
  });

  test('removes nothing if one port is not found, and suggests a similar one', async () => {
    await vps.text('port add 80 2222:22 100-110/udp --on vps --to nas');
    const advice = {
      '81/tcp': 'tsflannel port ls',
      '80/udp': 'Did you mean 80/tcp?',
      '105/udp': 'Did you mean 100-110/udp?',
      '2222:23/tcp': 'Did you mean 2222:22/tcp?',
    };
    for (const [port, fix] of Object.entries(advice))
      expect(await vps.error(`port rm 80 ${port}`)).toEqual({
        code: 'no-such-port',
        exitCode: EXIT.failed,
        text: expect.stringContaining(`${port} not found`),
        fix: expect.stringContaining(fix),
      });
    expect(await listPorts(vps)).toHaveLength(3);
  });
});

test('a stopped host can be a target or an entry under "all", but not a new named entry', async () => {
  await vps.text('port add 80 --on pi --to nas');
  await vps.text('port add 22 --on vps --to nas');
  await pi.stop();
  onTestFinished(async () => void (await pi.start()));
  expect(await vps.error('port add 81 --on pi --to nas')).toEqual({
    code: 'port-unchecked',
    exitCode: EXIT.failed,
    text: expect.stringContaining('which ports pi uses'),
    fix: expect.stringContaining('Start that agent'),
  });
  const unknown = {
    name: 'pi',
    state: 'unknown',
    reason: expect.stringContaining('agent on pi is not responding'),
    fix: expect.stringContaining('status --all'),
    targets: [],
  };
  expect(await vps.json('port add 80 --on pi --to nas')).toMatchObject([{ entries: [unknown] }]);
  expect(await vps.json('port add 81 --on all --to nas')).toMatchObject([{ entries: [{}, {}, unknown] }]);
  expect(await vps.json('port add 82 --on vps --to pi')).toMatchObject([{ to: ['pi'] }]);

  expect(await vps.json('port rm 22')).toMatchObject({ unconfirmed: [] });
  await vps.text('port add 22 --on vps --to nas');
  expect(await vps.json('port rm 22 80')).toMatchObject({ unconfirmed: ['pi'] });
  expect(forwards(pi)).toHaveLength(1);
});
