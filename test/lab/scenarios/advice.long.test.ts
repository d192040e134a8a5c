/**
 * A server and a machine at home. Each step meets a fault, reads the advice, and follows it.
 *
 *     vps 203.0.113.10 ── internet ── home 192.0.2.10 ── nas .50        six 2001:db8::10
 */
import { expect, test } from 'vitest';
import { becomes, until } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import { configFile } from '../../support/lab/cluster.ts';
import { Home } from '../../support/lab/home.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { dropOnHost } from '../../support/lab/packet-drops.ts';
import { ping } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const ENCRYPT = /\nOpen UDP port 51820 .*"tsflannel config set Encryption=wireguard" on a voter\.\n$/;

let internet: Namespace;
let home: Home;
let vps: Agent;
let nas: Agent;
let six: Agent;

useLab(async (lab) => {
  const [rented, wan] = await Promise.all([lab.l2('rented'), lab.l2('wan')]);
  internet = await lab.router('internet', [
    { l2: rented, address: '203.0.113.1/24' },
    { l2: wan, address: '192.0.2.1/24' },
  ]);
  home = await Home.create(lab, 'home', { wan, gateway: '192.0.2.1', publicIp: '192.0.2.10' });
  vps = new Agent(await lab.host('vps', { l2: rented, address: '203.0.113.10/24', gateway: '203.0.113.1' }));
  nas = new Agent(await home.host('nas', 50));
  six = new Agent(await lab.host('six', { l2: rented, address: '2001:db8::10/64', gateway: '2001:db8::1' }));
  // Segmentation offload would carry long TCP packets past a router that drops them.
  for (const { host } of [vps, nas]) await host.ip('link set eth0 gso_max_segs 1');
});

/** Starts an agent in the foreground, and resolves with its report once that ends with the command to encrypt. */
function report(agent: Agent, words: readonly string[]): Promise<string> {
  const program = agent.start([...words, '--timeout', '60s']);
  return program.until(() => (ENCRYPT.test(program.stdout) ? program.stdout : undefined), 'a report', 90_000);
}

/** The words of the command in the advice that begins with `start`. */
function commandIn(advice: string, start: string): readonly string[] {
  return new RegExp(`"(${start}[^"]*)"`).exec(advice)?.[1]?.split(' ') ?? [];
}

function connected(): Promise<void> {
  return until('a ping is answered', async () => (await ping(vps.host, nas.tunnelAddress)).received === 1);
}

test('init on an IPv6-only host prints a configuration that works', async () => {
  const { text, fix } = await six.refused(['init']);
  expect(text).toContain('a default route only for IPv6');
  await six.init(['--config', configFile(six.host, JSON.parse(/\{.*\}/.exec(fix)?.[0] ?? ''))]);
  await six.stop();
});

test('init on a public address gives no hint about private ones', async () => {
  const init = vps.start(['init', '--encryption', 'none']);
  await init.until(() => init.stdout.includes('docker-opts --apply') || undefined, 'the report', 90_000);
  expect(init.stdout).not.toContain('private address');
});

test('a join that gets no response says so early, and suggests a public address only beyond its subnet', async () => {
  const token = await vps.createToken();
  const neighbour = nas.host.address.replace(/\d+$/, '99');

  for (const address of ['172.31.0.10', neighbour]) {
    const joining = nas.start(['join', token, address, '--timeout', '10m']);
    await joining.until(() => joining.stderr.includes('Still trying') || undefined, 'the hint', 60_000);
    expect(joining.stderr).toContain(`No agent responded at ${address}:6473. Check that port 6473 is open`);
    expect(joining.stderr.includes('is a private address')).toBe(address !== neighbour);
    expect(joining.running).toBe(true);
    await nas.stop();
  }
});

test('join behind NAT ends with the port to forward and the command to encrypt', async () => {
  const printed = await report(nas, ['join', await vps.createToken(), vps.host.address]);
  await home.forward(Number(/behind NAT .* unless UDP port (\d+) is forwarded/.exec(printed)?.[1]), nas.host);
  await connected();
});

test('config set names the hosts that it has disconnected, the cause, and the command that undoes it', async () => {
  await vps.showsPeer('nas', { path: 'vxlan' });
  const { code, stdout } = await vps.cli(['config', 'set', 'Backend.Port=4789']);
  expect(code).toBe(0);
  expect(stdout).toContain('cannot reach each other between nas and vps');
  expect(stdout).toContain('forward UDP port 4789');
  const undone = await vps.cli(commandIn(stdout, 'tsflannel config rollback').slice(1));
  expect(undone.stdout).toMatch(/Backend.Port 4789 -> 8472\n$/);
  await connected();
});

test('an MTU black hole is named in place of a missing voter, and the printed command ends it', async () => {
  await dropOnHost(internet, 'forward', ['meta length > 1400']);
  await nas.restart();
  const { fix } = await nas.reports('mtu-stall', /longer than 1[34]\d\d bytes/);
  await nas.reports('no-quorum', { explainedBy: 'mtu-stall' });
  await nas.host.run(commandIn(fix, 'ip link set'));
  await nas.shows({ raft: { leader: { name: 'vps' } } });
});

test('a learner sends a change to a voter only while that voter is reachable', async () => {
  const refusal = () => nas.refused(['token', 'create']);
  await becomes('the error on nas', refusal, { fix: 'Run the command on vps.' });
  await vps.stop();
  await becomes('the error on nas', refusal, {
    exitCode: 6,
    fix: /No voter is reachable.* on vps .*recover/,
  });
  await vps.agent();
  await vps.createToken();
});
