/** `port ls`, `status` and `why HOST:PORT`, also while hosts fail. The tests leave the ports and hosts as they find them. */
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import type { PortExamination } from '../../../../../src/api/ports.ts';
import { singlePort } from '../../../../../src/config/ports.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { becomes } from '../../../../support/eventually.ts';
import { useCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { forwards, hasTunnel, listPorts } from './hosts.ts';

const NAS = '247.0.32.1';

let vps: TestHost;
let nas: TestHost;
let unresponsive: Set<string>;

useCluster(['VPS.example', 'nas'], async (hosts) => {
  ({ 'VPS.example': vps, nas } = hosts);
  ({ unresponsive } = hosts.cluster.network);
  await nas.runContainer('ssh', { publish: ['22:22'] });
  await vps.text('port add 2222:22 50-53/udp --on VPS.example --to nas');
  await vps.text('port add 443 --on nas --to VPS.example,nas');
});

const examine = (
  host: string,
  port: number,
  protocol: 'tcp' | 'udp' = 'tcp',
): Promise<PortExamination | null> => nas.ask('portWhy', { host, protocol, port });
const isSsh = ({ port }: { port: string }): boolean => port === '2222:22/tcp';
const sshVerdict = async (): Promise<unknown> => (await listPorts(nas)).find(isSsh)?.entries[0];

test('port ls on a learner has the verdict of each entry, and the targets by name', async () => {
  expect(await nas.json('port ls')).toMatchObject([
    {
      port: '50-53/udp',
      entries: [{ state: 'unserved', reason: expect.stringContaining('publishes 50-53/udp') }],
    },
    { port: '443/tcp', to: ['VPS.example', 'nas'], entries: [{ name: 'nas', state: 'unserved' }] },
    { port: '2222:22/tcp', to: ['nas'], entries: [{ name: 'VPS.example', state: 'served' }] },
  ]);
});

test('status lists the ports of both roles, and has a problem only on the entry of an unserved one', async () => {
  await becomes('the status of the entry', () => vps.status(), {
    ports: [
      { port: '50-53/udp', state: 'unserved' },
      { port: '2222:22/tcp', state: 'served' },
      { port: '443/tcp', state: 'target' },
    ],
    problems: [{ code: 'port-not-served', text: /50-53\/udp/ }],
  });
  expect((await vps.run('status')).stdout).toMatch(/50-53\/udp\s+not served/);
});

describe('why HOST:PORT', () => {
  test('knows the entry by its names and its address', async () => {
    for (const host of ['vps.example', 'vps', 'vps.tsflannel.internal', vps.address])
      expect(await examine(host, 2222), host).toMatchObject({
        entry: 'VPS.example',
        status: { port: '2222:22/tcp', state: 'served' },
      });
  });

  test('knows the entry by its other addresses, unless the asking host has that one too', async () => {
    const address = toIp('198.51.100.9');
    vps.system.kernel.addInterface('eth1', null, address, 24);
    expect(await examine(address, 2222)).toMatchObject({ entry: 'VPS.example' });
    nas.system.kernel.addInterface('eth1', null, address, 24);
    expect(await examine(address, 2222)).toBeNull();
    for (const { system } of [vps, nas]) system.kernel.removeInterface('eth1');
    expect(await vps.ask('portWhy', { host: '127.0.0.1', protocol: 'tcp', port: 2222 })).toBeNull();
  });

  test.each([
    ['a host that is not its entry', 'nas', 2222, 'tcp'],
    ['an unknown host', 'other', 2222, 'tcp'],
    ['a port that is not forwarded', 'vps', 22, 'tcp'],
    ['the other protocol', 'vps', 2222, 'udp'],
  ] as const)('finds no forwarded port for %s', async (_, host, port, protocol) => {
    expect(await examine(host, port, protocol)).toBeNull();
  });

  test("has the result of the entry's connection to its own port", async () => {
    const probePort = vi.spyOn(vps.system, 'probePort');
    onTestFinished(() => {
      probePort.mockRestore();
      vps.system.listening = [];
    });
    expect((await examine('vps', 2222))?.connection).toBe('closed');
    expect(probePort).toHaveBeenCalledWith(
      { to: vps.address, port: 2222, sourcePort: expect.any(Number) },
      expect.any(AbortSignal),
    );
    // The simulated network applies no NAT.
    vps.system.listening = [singlePort('tcp', 2222)];
    expect(await nas.text('why vps:2222')).toMatch(/^works: VPS\.example forwards 2222:22\/tcp to nas/);
  });

  test.each([
    ['vps:2222/udp', 'forwards 2222:22/tcp, but not 2222/udp.'],
    ['vps:52', 'forwards 50-53/udp, but not 52/tcp.'],
  ])('%s says that only the other protocol is forwarded', async (target, text) => {
    expect((await nas.json(`why ${target}`)).conclusion.text).toContain(text);
  });

  test('makes no connection while the entry has no address', async () => {
    using _ = vi.spyOn(vps.agent.network.dataPlane, 'host', 'get').mockReturnValue(null);
    expect(await examine('vps', 2222)).toMatchObject({ connection: null });
  });

  test('explains a port within an unserved UDP range, and makes no connection', async () => {
    expect(await examine('vps', 52, 'udp')).toMatchObject({
      status: { port: '50-53/udp' },
      connection: null,
    });
    expect((await nas.json(`why ${vps.address}:52/udp`)).conclusion).toMatchObject({
      code: 'port-not-served',
      text: expect.stringContaining('No running container on nas'),
    });
  });
});

test('port ls probes the tunnel, and names a target that does not respond through it', async () => {
  unresponsive.add(NAS);
  onTestFinished(() => unresponsive.clear());
  expect(await sshVerdict()).toMatchObject({
    state: 'unserved',
    fix: expect.stringContaining('Open UDP port 8472'),
    targets: [{ name: 'nas', state: 'no-tunnel' }],
  });
  unresponsive.clear();
  expect(await sshVerdict()).toMatchObject({ state: 'served' });
});

test("the entry's status follows the target's container without a command", async () => {
  const state = async (): Promise<unknown> => (await vps.status()).ports?.find(isSsh)?.state;
  nas.docker.stopContainer('ssh');
  await becomes('the port', state, 'unserved');
  await nas.runContainer('ssh', { publish: ['22:22'] });
  await becomes('the port', state, 'served');
});

test('an entry keeps its rules and its device while its agent restarts', async () => {
  const now = (): unknown => [forwards(vps), vps.system.kernel.link('flannel-ports')?.index];
  const before = now();
  await vps.stop();
  expect(now()).toEqual(before);
  expect(await examine('vps', 2222)).toMatchObject({ status: { state: 'unknown' }, connection: null });
  await vps.start();
  await becomes('the port', sshVerdict, { state: 'served' });
  expect(now()).toEqual(before);
});

test('a target removes its tunnel while nft refuses the table for a new port, and says so', async () => {
  nas.nftables.refuses = /tsflannel-transit/;
  await vps.text('port add 25 --on VPS.example --to nas');
  await becomes('the tunnel of nas', () => hasTunnel(nas), false);
  const codes = async (): Promise<readonly string[]> => (await nas.problems()).map(({ code }) => code);
  await becomes('the problems of nas', codes, expect.arrayContaining(['ports-not-forwarded']));
  nas.nftables.refuses = null;
  await vps.text('port rm 25');
  await becomes('the tunnel of nas', () => hasTunnel(nas), true);
});
