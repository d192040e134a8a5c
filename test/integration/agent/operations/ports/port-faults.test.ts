/** Ports that look served and are not: target hosts that cannot deliver, and entry hosts that use a port by NAT. */
import { afterEach, describe, expect, onTestFinished, test, vi } from 'vitest';
import { singlePort } from '../../../../../src/config/ports.ts';
import { becomes } from '../../../../support/eventually.ts';
import { useCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { forwards, listPorts, removeAllPorts } from './hosts.ts';

const NAS = '247.0.32.1';
const PI = '247.0.48.1';
const WEB = { publish: ['80:80'] };

let vps: TestHost;
let nas: TestHost;
let pi: TestHost;

useCluster(['vps', 'nas', 'pi'], (hosts) => {
  ({ vps, nas, pi } = hosts);
});

afterEach(async () => {
  for (const host of [vps, nas, pi]) {
    for (const { name } of host.docker.running) host.docker.removeContainer(name);
    host.system.listening = [];
  }
  await removeAllPorts(vps);
});

const verdict = async (): Promise<unknown> => (await listPorts(vps))[0]?.entries[0];
const flushNat = ({ system }: TestHost): void => system.iptables[4].change('nat', '-F DOCKER');

describe("a target host without Docker's rules", () => {
  test('gets no connections beside a working one, until Docker has written them again', async () => {
    await Promise.all([nas.docker.run('web', WEB), pi.docker.run('web', WEB)]);
    expect(await vps.text('port add 80 --on vps --to nas,pi')).toContain('served by nas, pi');
    flushNat(nas);
    await becomes('the rules of vps', () => forwards(vps), [`tcp dport 80 dnat to ${PI}`]);
    nas.docker.writeNatRules();
    expect(await vps.text('port ls')).toContain('served by nas, pi');
  });

  test("is the reason in the entry host's status, and why does not blame the program", async () => {
    await nas.docker.run('web', WEB);
    await vps.text('port add 80 --on vps --to nas');
    flushNat(nas);
    await becomes('the problems of vps', () => vps.problems(), [
      {
        code: 'port-not-served',
        text: /container web .* on nas .*firewall rules/,
        fix: /Restart Docker on nas/,
      },
    ]);
    expect((await vps.json('why vps:80')).conclusion.code).toBe('port-not-served');
    expect(forwards(vps)).toEqual([`tcp dport 80 dnat to ${NAS}`]);
  });

  test('is not ready while the policy DROP has lost the rule that accepts the port', async () => {
    const iptables = nas.system.iptables[4];
    nas.docker.createNetwork('app', '172.20.0.0/16');
    await nas.docker.run('web', { ...WEB, networks: ['app'] });
    await vps.text('port add 80 --on vps --to nas');
    iptables.change('filter', '-P FORWARD DROP');
    onTestFinished(() => iptables.change('filter', '-P FORWARD ACCEPT'));
    expect(await verdict()).toMatchObject({ state: 'unserved' });
    iptables.change('filter', '-A FORWARD -d 172.20.0.2/32 -p tcp -m tcp --dport 80 -j ACCEPT');
    expect(await verdict()).toMatchObject({ state: 'served' });
  });

  test('is unknown as its own entry host, where docker-proxy may serve the port', async () => {
    await vps.docker.run('web', WEB);
    await vps.text('port add 80 --on vps --to vps');
    flushNat(vps);
    expect(await verdict()).toMatchObject({
      state: 'unknown',
      reason: expect.stringContaining('firewall rules'),
    });
  });
});

test.each([
  ['starting', /has not passed its first health check yet/, /30 s.*docker inspect .* game" on nas/],
  ['unhealthy', /fails its health check/, /docker inspect .*Healthcheck.* game" on nas/],
])('port add names a container that is %s, and its check', async (Status, reason, fix) => {
  await nas.docker.run('game', { ...WEB, inspection: { State: { Health: { Status } } } });
  const [{ entries }] = await vps.json('port add 80 --on vps --to nas');
  expect(entries).toMatchObject([
    { state: 'unserved', reason: expect.stringMatching(reason), fix: expect.stringMatching(fix) },
  ]);
  expect(entries[0].reason).toContain('The container game ');
});

describe('a port that an entry host serves by NAT alone', () => {
  function addNatRule({ system }: TestHost): () => void {
    const rule = 'PREROUTING -p tcp -m tcp --dport 80 -j DNAT --to-destination 10.42.0.2:80';
    system.iptables[4].change('nat', `-A ${rule}`);
    return () => system.iptables[4].change('nat', `-D ${rule}`);
  }

  test.each(['vps', 'all'])('is refused with --on %s', async (on) => {
    onTestFinished(addNatRule(vps));
    expect((await vps.error(`port add 80 --on ${on} --to nas`)).text).toContain(
      'on vps: 80/tcp by a NAT rule',
    );
  });

  test('stays with the host under "all" for as long as a later rule exists', async () => {
    await nas.docker.run('web', WEB);
    await vps.text('port add 80 --on all --to nas');
    const removeRule = addNatRule(vps);
    await becomes('the problems of vps', () => vps.problems(), [
      { code: 'port-clash', text: /by a NAT rule.*keeps/ },
    ]);
    expect(forwards(vps)).toEqual([]);
    removeRule();
    await becomes('the rules of vps', () => forwards(vps), [`tcp dport 80 dnat to ${NAS}`]);
  });
});

describe('right after docker run', () => {
  test("port add takes the container's socket for no program's, and finds the port served", async () => {
    nas.system.listening = [singlePort('tcp', 80)];
    await nas.docker.run('web', WEB);
    const [{ entries }] = await vps.json('port add 80 --on all --to nas');
    expect(entries).toMatchObject(Array(3).fill({ state: 'served' }));
  });

  test.each(['ps', 'names'])('%s on another host has the container', async (command) => {
    await nas.docker.run(`new-${command}`);
    expect(await pi.text(command)).toContain(`new-${command}`);
  });
});

describe('why with two target hosts', () => {
  async function conclude(open: readonly string[]): Promise<{ code: string; text: string }> {
    using probePort = vi.spyOn(vps.system, 'probePort');
    probePort.mockImplementation(async ({ to, port }) =>
      (to === vps.address && port === 8080) || (open.includes(to) && port === 80) ? 'open' : 'closed',
    );
    return (await nas.json('why vps:8080')).conclusion;
  }

  test('names the one that refuses, and works only if those that get connections accept', async () => {
    await Promise.all([nas.docker.run('web', WEB), pi.docker.run('web', WEB)]);
    await vps.text('port add 8080:80 --on vps --to nas,pi');
    expect(await conclude([NAS, PI])).toMatchObject({ code: 'works' });
    expect(await conclude([NAS])).toMatchObject({
      code: 'port-closed',
      text: expect.stringContaining('host pi refuses'),
    });
    expect(await conclude([PI])).toMatchObject({
      code: 'port-closed',
      text: expect.stringContaining('host nas refuses'),
    });
    await vps.text('member drain pi');
    expect(await conclude([NAS])).toMatchObject({
      code: 'works',
      text: expect.stringContaining('pi refuses a connection, but it gets no connections'),
    });
    await vps.text('member resume pi');
  });
});

test('an unserved port names the container that publishes it for the other protocol', async () => {
  await nas.runContainer('game', { publish: ['2456:2456'] });
  const { stdout, stderr } = await vps.run('port add 3000:2456/udp --on vps --to nas');
  expect(`${stdout}${stderr}`.replace(/\s+/g, ' ')).toMatch(
    /2456\/udp, but game does so for TCP.*Start a container there.*If game is meant.*forward 3000:2456\/tcp/,
  );
});
