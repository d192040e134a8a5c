/**
 * What the router between two rented servers can read of their containers' traffic, with the kernel's WireGuard.
 *
 *     a 203.0.113.10 ── router ── 198.51.100.10 b
 *                         └────── 10.0.0.10 office
 */
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { SETUP_FILE } from '../../src/config/setup-record.ts';
import { Agent } from '../support/lab/agent.ts';
import { configFile, routed, UNENCRYPTED } from '../support/lab/cluster.ts';
import type { Lab } from '../support/lab/lab.ts';
import type { Namespace } from '../support/lab/namespace.ts';
import { PacketTap } from '../support/lab/packet-tap.ts';
import { reaches } from '../support/lab/probes.ts';
import { quotedCommand } from '../support/lab/rented-server.ts';
import { useLab } from '../support/lab/use-lab.ts';

const WORD = Buffer.from('password');

let lab: Lab;
let router: Namespace;
let a: Agent;
let b: Agent;
let office: Agent;

async function build(created: Lab): Promise<void> {
  lab = created;
  const site = async (name: string, prefix: string) => {
    const l2 = await lab.l2(`${name}-lan`);
    const host = await lab.host(name, { l2, address: `${prefix}.10/24`, gateway: `${prefix}.1` });
    return { agent: new Agent(host), l2, address: `${prefix}.1/24` };
  };
  const sites = [
    await site('b', '198.51.100'),
    await site('a', '203.0.113'),
    await site('office', '10.0.0'),
  ] as const;
  router = await lab.router('router', sites);
  [{ agent: b }, { agent: a }, { agent: office }] = sites;
}

/** A test on hosts of its own. */
function scenario(title: string, run: () => Promise<void>): void {
  describe(title, () => {
    useLab(build);
    test('as the router sees it', run);
  });
}

/** Whether the router sees the payload that a container of b exchanges with one of `other`. */
async function routerReads(other: Agent): Promise<boolean> {
  await routed([other, b]);
  const [from, to] = [await b.container(lab), await other.container(lab)];
  await reaches(from, to.address);
  const tap = new PacketTap(router, 'eth0');
  try {
    await from.run(['ping', '-c', '1', '-W', '10', '-p', WORD.toString('hex'), to.address]);
    const packets = tap.take();
    expect(packets).not.toEqual([]);
    return packets.some((packet) => packet.includes(WORD));
  } finally {
    tap.close();
  }
}

scenario('init and join without options encrypt, and init names the port', async () => {
  const program = a.start(['init', '--timeout', '60s']);
  const token = await program.until(() => /tsf1\.\S+(?= )/.exec(program.stdout)?.[0], 'the token', 90_000);
  expect(program.stdout).toMatch(/encrypted with WireGuard\.\nOpen UDP port 51820/);
  await b.join(token, [a.host.address]);
  expect(await routerReads(a)).toBe(false);

  await a.json(['config', 'set', configFile(a.host, { Network: '10.5.0.0/16', Names: false })]);
  expect(await a.json(['config', 'get', 'Encryption'])).toBe('wireguard');

  expect(await a.json(['init', '--if-needed'])).toMatchObject({ changed: false });
  expect(await a.refused(['init', '--if-needed', ...UNENCRYPTED])).toMatchObject({ code: 'settings-differ' });
  await a.json(['config', 'set', 'Names=true']);
  rmSync(join(a.dataDir, SETUP_FILE));
  expect(await a.json(['init', '--if-needed'])).toMatchObject({ changed: false });
});

scenario('with --encryption none the router reads the payload', async () => {
  await b.join((await a.init(UNENCRYPTED)).token, [a.host.address]);
  expect(await routerReads(a)).toBe(true);
});

scenario('a public host joins a private cluster after the advised encryption', async () => {
  const { token } = await office.init();
  expect(await office.json(['config', 'get', 'Encryption'])).toBe('none');
  const { fix } = await b.refused(['join', token, office.host.address]);
  await office.json(quotedCommand(fix));
  await b.join(token, [office.host.address]);
  expect(await routerReads(office)).toBe(false);
});

scenario('a VPN with public addresses gets no second encryption', async () => {
  const keys = new Map<Agent, string>();
  for (const agent of [a, b]) {
    await agent.host.run(['ip', 'link', 'add', 'vpn0', 'type', 'wireguard']);
    await agent.host.run(['bash', '-c', 'wg set vpn0 listen-port 51820 private-key <(wg genkey)']);
    keys.set(agent, (await agent.host.run(['wg', 'show', 'vpn0', 'public-key'])).trim());
  }
  for (const [{ host }, peer, n] of [
    [a, b, 1],
    [b, a, 2],
  ] as const) {
    const settings = ['endpoint', `${peer.host.address}:51820`, 'allowed-ips', '192.0.2.0/24'];
    await host.run(['wg', 'set', 'vpn0', 'peer', keys.get(peer) ?? '', ...settings]);
    await host.configure([`address add 192.0.2.${n}/24 dev vpn0`, 'link set vpn0 up']);
  }
  await b.join((await a.init(['--iface', 'vpn0'])).token, ['192.0.2.1']);
  expect(await a.json(['config', 'get', 'Encryption'])).toBe('none');
  expect(await routerReads(a)).toBe(false);
});
