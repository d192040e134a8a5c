/** The only voter of machines in two homes gets new addresses, and is then lost. Each step follows the printed advice. */
import { readdirSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { readOnce, until } from '../../support/eventually.ts';
import type { Agent, InitResult } from '../../support/lab/agent.ts';
import { UNENCRYPTED } from '../../support/lab/cluster.ts';
import { ping } from '../../support/lab/probes.ts';
import {
  quotedCommand,
  type RentedServer,
  rentedServer,
  SERVER_NAME,
} from '../../support/lab/rented-server.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const RECOVER = ['recover', '--force-new-cluster'];

let site: RentedServer;
let vps: Agent;
let nas: Agent;
let pi: Agent;
let early: string;

useLab(async (lab) => {
  site = await rentedServer(lab);
  const [home, away] = [await site.home('home', '192.0.2.10'), await site.home('away', '192.0.2.20')];
  [vps, nas, pi] = [site.vps, await site.machine(home, 'nas', 50), await site.machine(away, 'pi', 51)];
  // The cluster is not encrypted, so the tunnel needs a forwarded port. The agents' port stays closed.
  await Promise.all([home.forward(8472, nas.host), away.forward(8472, pi.host)]);
  await site.publish('203.0.113.10');
});

async function routesTo(address: string): Promise<void> {
  await until(`both machines have the server at ${address}`, async () => {
    const reports = await Promise.all([nas.leases(), pi.leases()]);
    return reports.every((leases) => leases.some(({ publicIp }) => publicIp === address));
  });
  for (const { host } of [nas, pi])
    await until(
      `${host.name} reaches the server`,
      async () => (await ping(host, vps.tunnelAddress)).received === 1,
    );
}

/** Waits until a host has a subnet and a slice of the named network, and resolves with both. */
async function addressesOf(agent: Agent): Promise<readonly unknown[]> {
  const { lease, networks } = await agent.shows({ lease: { subnet: /\d/ }, networks: [{ slice: /\d/ }] });
  return [lease?.subnet, networks?.[0]?.slice];
}

test('the join command has the DNS name of the server, and a wrong name is reported', async () => {
  const { token, joinCommand } = await vps.init(['--dns-name', SERVER_NAME, ...UNENCRYPTED]);
  expect(joinCommand).toBe(`tsflannel join ${token} ${SERVER_NAME}`);
  await vps.ask('networkCreate', { name: 'shop', subnet: null, internal: false });
  early = join(vps.host.directory, 'early.snapshot');
  await vps.json(['snapshot', 'save', early]);
  expect(await nas.refused(['join', token, 'vps.invalid'])).toMatchObject({
    code: 'name-unresolved',
    exitCode: 2,
  });
  await nas.join(token, [SERVER_NAME]);
  await pi.join(token, ['203.0.113.10']);
});

test('machines at home follow the DNS name to a new address, also one that joined by address', async () => {
  await nas.stop();
  await site.move('203.0.113.20');
  await pi.reports('no-quorum');
  await site.publish('203.0.113.20');
  await pi.shows({ raft: { leader: { name: 'vps' } } });
  await nas.agent();
  await routesTo('203.0.113.20');
});

test('with an outdated name, both sides print a command, and one machine that runs it tells the other through their tunnel', async () => {
  await site.move('203.0.113.30');
  const own = quotedCommand((await nas.reports('no-quorum', { fix: 'NEW-ADDRESS' })).fix);
  expect((await readOnce(nas.status())).raft.leader).toBeNull();
  const command = quotedCommand((await vps.reports('address-unconfirmed', { fix: '203.0.113.30' })).fix);
  expect(command).toEqual(own.map((word) => word.replace('NEW-ADDRESS', '203.0.113.30')));
  expect(await nas.refused(['agent', '--contact', '203.0.113.99'])).toMatchObject({ code: 'nobody-listens' });
  expect(await nas.json(command)).toEqual({ name: 'vps' });
  await routesTo('203.0.113.30');
});

/** Runs a restore command on a server, and lets the machines, whose agents are stopped, join it. */
async function restoreOn(
  server: Agent,
  command: readonly string[],
  machines: readonly Agent[],
): Promise<void> {
  const { token, joinCommand } = await server.json<InitResult>([...command, '--yes']);
  await server.agent();
  for (const machine of machines) await machine.join(token, joinCommand.split(' ').slice(3));
}

test('hosts that joined after the snapshot keep their subnets and slices, in whatever order they return', async () => {
  const before = await Promise.all([nas, pi].map(addressesOf));
  await Promise.all([vps.kill(), nas.stop(), pi.stop()]);
  await restoreOn(site.spare, ['snapshot', 'restore', early], [pi, nas]);
  expect(await Promise.all([nas, pi].map(addressesOf))).toEqual(before);
});

test('recover --dry-run at home leads to a restore of the newest backup on another server', async () => {
  const before = await addressesOf(nas);
  await Promise.all([site.spare.kill(), nas.stop(), pi.stop()]);
  const { stdout } = await nas.cli([...RECOVER, '--dry-run']);
  const directory = /behind NAT.* copy the newest file in (\S+) to a server/.exec(stdout)?.[1] ?? '';
  const newest = join(directory, readdirSync(directory).sort().at(-1) ?? '');
  await site.publish('203.0.113.30');
  await restoreOn(vps, quotedCommand(stdout).with(-1, newest), [nas]);
  expect(await addressesOf(nas)).toEqual(before);
});

test('after recover at home, the advice still leads to a server', async () => {
  await Promise.all([vps.kill(), nas.stop()]);
  const { stdout } = await nas.cli([...RECOVER, '--yes']);
  const [save = '', restore = ''] = stdout.match(/"tsflannel snapshot .*?"/g) ?? [];
  const file = join(nas.host.directory, 'recovered.snapshot');
  await nas.agent();
  await nas.json(quotedCommand(save).with(-1, file));
  await nas.stop();
  await restoreOn(site.spare, quotedCommand(restore).with(-1, file), [nas]);
  await site.spare.hasMembers(['nas', 'spare']);
});
