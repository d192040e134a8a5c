/**
 * Hosts behind NAT join without options. The cluster is not encrypted, so containers need a forwarded port.
 *
 *     a 203.0.113.10 ── internet ──┬── home 192.0.2.10 ── c .50, d .51, clone .52
 *                                  └── away 192.0.2.20 ── e .50 (random ports)
 */
import { cpSync, rmSync } from 'node:fs';
import { basename, join } from 'node:path';
import { expect, test } from 'vitest';
import { LEASE_CACHE_FILE, readLeaseCache } from '../../../src/cluster/state/leases/lease-cache.ts';
import { passes, until } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import { UNENCRYPTED } from '../../support/lab/cluster.ts';
import { Home } from '../../support/lab/home.ts';
import { ping } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const ENCRYPT = '"tsflannel config set Encryption=wireguard"';

let a: Agent;
let c: Agent;
let d: Agent;
let e: Agent;
let clone: Agent;
let home: Home;
let token: string;

useLab(async (lab) => {
  const [rented, wan] = await Promise.all([lab.l2('rented'), lab.l2('wan')]);
  await lab.router('internet', [
    { l2: rented, address: '203.0.113.1/24' },
    { l2: wan, address: '192.0.2.1/24' },
  ]);
  const gateway = '192.0.2.1';
  home = await Home.create(lab, 'home', { wan, gateway, publicIp: '192.0.2.10' });
  const away = await Home.create(lab, 'away', { wan, gateway, publicIp: '192.0.2.20', ports: 'random' });
  a = new Agent(await lab.host('a', { l2: rented, address: '203.0.113.10/24', gateway: '203.0.113.1' }));
  c = new Agent(await home.host('c', 50));
  d = new Agent(await home.host('d', 51));
  clone = new Agent(await home.host('clone', 52));
  e = new Agent(await away.host('e', 50));
  await home.forward(8472, c.host);
  ({ token } = await a.init(UNENCRYPTED));
});

function leasedAt(expected: Readonly<Record<string, string>>): Promise<void> {
  return passes('the leases have the public addresses', async () => {
    const entries = (await a.leases()).map(({ nodeName, publicIp }) => [nodeName, publicIp]);
    expect(Object.fromEntries(entries)).toMatchObject(expected);
  });
}

function reaches(from: Agent, to: Agent): Promise<void> {
  return until('a ping is answered', async () => (await ping(from.host, to.tunnelAddress)).received === 1);
}

function copy(original: Agent, to: Agent): void {
  rmSync(to.dataDir, { recursive: true, force: true });
  cpSync(original.dataDir, to.dataDir, {
    recursive: true,
    filter: (path) => !basename(path).startsWith('.'),
  });
}

test('hosts join although they share a public address, or a local one', async () => {
  await Promise.all([c, d].map((agent) => agent.join(token, [a.host.address])));
  const joined = e.start(['join', token, a.host.address, '--no-relay', '--timeout', '60s']);
  await joined.until(() => joined.stdout.includes(ENCRYPT) || undefined, 'it advised encryption', 90_000);
  await leasedAt({ c: '192.0.2.10', d: '192.0.2.10', e: '192.0.2.20' });
  await reaches(a, c);
  await e.shows({ node: { publicIp: '192.0.2.20', behindNat: true } });
  await a.prints(['members'], / d +192\.0\.2\.10 \(NAT\)/);
  await passes('a knows that e does not relay', async () => {
    const cache = await readLeaseCache(join(a.dataDir, LEASE_CACHE_FILE));
    const refusing = cache?.snapshot.peers.filter(({ attributes }) => attributes.noRelay);
    expect(refusing?.map(({ subnet }) => subnet)).toEqual([e.subnet]);
  });
});

test('a clone is refused behind the same router, and in another home where it has the same local address', async () => {
  copy(c, clone);
  expect((await clone.refused(['agent'])).text).toContain('original host is running');
  await a.reports('copy-refused', 'host c was started at 192.0.2.10');
  await e.stop();
  copy(c, e);
  expect((await e.refused(['agent'])).text).toContain('original host is running');
});

test('a new public address is followed by a running agent, and by one that starts with a damaged database', async () => {
  await d.kill();
  rmSync(join(d.dataDir, 'raft', 'CURRENT'));
  await home.changeAddress('192.0.2.77');
  await d.agent();
  await leasedAt({ c: '192.0.2.77', d: '192.0.2.77' });
  await reaches(a, c);
});
