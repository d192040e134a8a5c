/** What `port add` checks on its hosts before it changes anything. */
import { afterEach, describe, expect, onTestFinished, test, vi } from 'vitest';
import { singlePort } from '../../../../../src/config/ports.ts';
import { EXIT } from '../../../../../src/lib/errors.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { fakeError } from '../../../../support/fakes/fake-error.ts';
import { useCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { foreignRoute, link, vxlanDevice } from '../../../../support/samples/kernel.ts';
import { listPorts, removeAllPorts } from './hosts.ts';

const SSH = singlePort('tcp', 22);

let vps: TestHost;
let nas: TestHost;

useCluster(['vps', 'nas'], async (hosts) => {
  ({ vps, nas } = hosts);
  await vps.runContainer('web', { publish: ['80:80', '5000:5000/udp', '127.0.0.1:5432:5432'] });
});

afterEach(async () => {
  vps.system.listening = [];
  nas.system.listening = [];
  await removeAllPorts(vps);
});

describe('a port in use', () => {
  test.each([
    ['22', '22/tcp by a program'],
    ['4000-5001/udp', '5000/udp by a container'],
    ['8472/udp', '8472/udp by the cluster'],
  ])('on the entry is refused as %s, and no other port is added', async (port, use) => {
    vps.system.listening = [SSH];
    expect(await vps.error(`port add 700 ${port} --on vps --to nas`)).toEqual({
      code: 'port-in-use',
      exitCode: EXIT.conflict,
      text: expect.stringContaining(`in use on vps: ${use}.`),
      fix: expect.stringContaining('Choose another port'),
    });
    expect(await listPorts(vps)).toEqual([]);
  });

  test("is refused if it is the agent's own", async () => {
    const { text } = await vps.error(`port add ${nas.port} --on nas --to vps`);
    expect(text).toContain(`on nas: ${nas.port}/tcp by the cluster.`);
  });

  test('is refused on any host under "all", also on a target', async () => {
    nas.system.listening = [SSH];
    expect((await vps.error('port add 22 --on all --to nas')).text).toContain('on nas: 22/tcp by a program');
  });

  test('does not count on a host that is only a target, for the other protocol, or on loopback', async () => {
    nas.system.listening = [SSH];
    expect(await vps.json('port add 22 80/udp 5432 --on vps --to nas')).toHaveLength(3);
  });

  test("does not count if it is a target's container, also when the port then moves to another target", async () => {
    expect(await vps.json('port add 80 --on all --to vps')).toMatchObject([{ to: ['vps'] }]);
    expect((await vps.error('port add 5000/udp --on vps --to nas')).code).toBe('port-in-use');
    expect(await vps.json('port add 80 --on vps --to nas')).toMatchObject([{ to: ['nas'] }]);
  });

  test('counts when its host becomes an entry of a port that exists', async () => {
    await vps.text('port add 80 --on nas --to nas');
    expect((await vps.error('port add 80 --on nas,vps --to nas')).text).toContain('80/tcp by a container');
  });

  test('is checked when "all" becomes a named entry, which would take it from the program', async () => {
    await vps.text('port add 22 --on all --to nas');
    vps.system.listening = [SSH];
    expect(await vps.json('port add 22 --on all --to nas')).toMatchObject([{ changed: false }]);
    expect((await vps.error('port add 22 --on vps --to nas')).code).toBe('port-in-use');
    expect(await listPorts(vps)).toMatchObject([{ onAll: true }]);
  });

  test('is not checked again on a named entry that already forwards it, unlike a new port', async () => {
    await vps.text('port add 22 --on vps --to nas');
    vps.system.listening = [SSH, singlePort('tcp', 25)];
    expect(await vps.json('port add 22 --on vps --to nas')).toMatchObject([{ changed: false }]);
    expect((await vps.error('port add 22 25 --on vps --to nas')).text).toContain(
      'on vps: 25/tcp by a program.',
    );
  });
});

describe('the tunnel', () => {
  const ADD = 'port add 700 --on vps --to nas';

  function addVxlan(name: string, vni: number, port: number): void {
    const { kernel } = nas.system;
    const device = link(name, 900 + kernel.links.length, {
      kind: 'vxlan',
      vxlan: { ...vxlanDevice({ vni, port }), lower: null, plain: true },
    });
    kernel.links = [...kernel.links, device];
    onTestFinished(() => kernel.removeInterface(name));
  }

  test('is refused on a host with an address in its range', async () => {
    nas.system.kernel.addInterface('lab0', null, toIp('247.1.1.1'), 24);
    onTestFinished(() => nas.system.kernel.removeInterface('lab0'));
    expect(await vps.error(ADD)).toEqual({
      code: 'transit-in-use',
      exitCode: EXIT.conflict,
      text: expect.stringMatching(/on nas: .*lab0.* lies in 247\.0\.0\.0\/8/),
      fix: expect.stringContaining('Remove that'),
    });
  });

  test('is refused on a host with another device of its VNI and port, unless that host has no role', async () => {
    addVxlan('other', 6473, 8472);
    expect((await vps.error(ADD)).text).toContain('on nas: the device other has the VNI 6473');
    expect(await vps.json('port add 700 --on vps --to vps')).toHaveLength(1);
  });

  test("is created beside a VPN's wider route, and devices of another VNI or port", async () => {
    const { kernel } = nas.system;
    const wider = foreignRoute('240.0.0.0/4');
    kernel.routes = [...kernel.routes, wider];
    onTestFinished(() => {
      kernel.routes = kernel.routes.filter((route) => route !== wider);
    });
    addVxlan('other-vni', 7, 8472);
    addVxlan('other-port', 6473, 4789);
    expect(await vps.json(ADD)).toHaveLength(1);
  });
});

describe('a host that cannot be checked', () => {
  function failCheck(code: string): void {
    const spy = vi.spyOn(nas.system, 'listeningPorts').mockImplementationOnce(() => {
      throw fakeError(code, EXIT.failed, 'The query failed.', 'Try again.');
    });
    onTestFinished(() => spy.mockRestore());
  }

  test('does not become a named entry', async () => {
    failCheck('asked-too-often');
    expect((await vps.error('port add 700 --on nas --to vps')).code).toBe('port-unchecked');
  });
});

test.each([
  ['port add 700 --on vps --to nowhere', /nowhere/],
  ['port add 700 --on nowhere --to nas', /nowhere/],
  ['port add 80:81 --on vps --to vps', /80:81/],
  ['port add 22-23 23-24 --on vps --to nas', /overlap/],
])('"%s" is refused for its arguments, before any host is checked', async (command, text) => {
  vps.system.listening = [SSH];
  const error = await vps.error(command);
  expect(error.text).toMatch(text);
  expect(error.code).not.toBe('port-in-use');
});

test.each(['port add 700 --on vps --to nas', 'port rm 700'])('a learner refuses "%s"', async (command) => {
  expect((await nas.error(command)).text).toContain('Only voters');
});
