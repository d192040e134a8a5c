/**
 * Compares a member with a plain Docker host. Each client tries each target on both, and only the differences of
 * plain-host/differences.ts may remain. One set-up also gets further clients, and has its bridges broken.
 */
import { describe, expect, test } from 'vitest';
import { ENGINES } from '../support/docker/docker-engine.ts';
import { whySays } from '../support/docker/why.ts';
import { eventually, until } from '../support/eventually.ts';
import type { Lab } from '../support/lab/lab.ts';
import { isBlocked, listen, seenAs } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { ACCEPT_VPN, attachVpnClient } from '../support/lab/vpn-client.ts';
import { readPage } from '../support/manual/manual.ts';
import {
  CLOSED,
  DIFFERENCES,
  type Difference,
  isExternalToGateway,
  OPENED,
  unexplained,
} from './plain-host/differences.ts';
import { buildHosts, type Hosts, type Setup, takeDown } from './plain-host/hosts.ts';
import { type Connection, PROGRAM_PORT, type Site, survey } from './plain-host/site.ts';

const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
/** The member's docker0, and the port that the container there publishes on all addresses. */
const GATEWAY = '10.5.2.1';
const PORT = 8_000;

function* allSetups(): Generator<Setup> {
  for (const which of ENGINES)
    for (const shared of ['bridge', 'tsflannel'] as const)
      for (const hasProxy of [false, true])
        for (const first of ['agent', 'Docker'] as const) yield { which, shared, hasProxy, first };
}

/** The README's set-up after a reboot. Without the proxy, every published port is forwarded by the kernel. */
function isRegular({ which, shared, hasProxy, first }: Setup): boolean {
  return which.release === 'sid' && shared === 'bridge' && !hasProxy && first === 'agent';
}

test('security.md shows the intended differences', () => {
  const rows = DIFFERENCES.map(({ client, target, onMember }) => `| ${client} | ${target} | ${onMember} |\n`);
  expect(readPage('../reference/security.md')).toContain(`|---|---|---|\n${rows.join('')}\n`);
});

describe.each([...allSetups()].filter((setup) => LONG || isRegular(setup)))(
  'Docker $which.version, subnet on $shared, proxy $hasProxy, $first first',
  (setup) => {
    let lab: Lab;
    let hosts: Hosts;

    useLab(async (created) => {
      lab = created;
      hosts = await buildHosts(lab, setup);
    });

    /** Returns the connections that work on the member. */
    async function compare(outside: Site, opened: readonly Difference[]): Promise<readonly Connection[]> {
      const [onMember, onPlain] = await Promise.all([
        survey(hosts.member, outside, setup.hasProxy),
        survey(hosts.plain, outside, setup.hasProxy),
      ]);
      expect({
        opened: unexplained(onMember, onPlain, opened),
        closed: unexplained(onPlain, onMember, CLOSED),
      }).toEqual({ opened: [], closed: [] });
      expect([...onPlain.keys()]).toContain(
        'ordinary container -> ordinary container published on all addresses, at the shared address (IPv4)',
      );
      return [...onMember.values()];
    }

    test('a member differs from a plain host only as intended', async () => {
      await hosts.agent.ask('resync', {});
      const working = await compare(hosts.outside, OPENED);
      for (const { client, covers } of OPENED) expect(working.some(covers), client).toBe(true);
      // The proxy is a program of the host, which the ingress filter does not cover.
      if (setup.first === 'agent' && !setup.hasProxy)
        expect(working.filter(isExternalToGateway).map(({ target }) => target)).toEqual([]);
    });

    if (isRegular(setup)) {
      test("a LAN behind a bridge with a name like Docker's reaches no port at docker0's address", async () => {
        const { agent } = hosts;
        const machine = await lab.container('guest', agent.host, {
          address: '192.168.7.2/24',
          gateway: '192.168.7.1/24',
          bridge: 'br-lan',
        });
        await agent.ask('resync', {});
        expect(await seenAs(machine, '192.168.7.1', PORT)).toBe(machine.address);
        expect(await isBlocked(machine, GATEWAY, PORT)).toBe(true);
      });

      test("the client of a peer's NAT reaches a published port at the host's address, but not in its subnet", async () => {
        const { agent, peer, engine } = hosts;
        const client = await attachVpnClient(lab, peer.host);
        await peer.host.run(['sh', '-ec', ACCEPT_VPN]);
        const { address } = await engine.container('shared');

        expect(await seenAs(client, agent.host.address, PORT)).toBe(peer.host.address);
        expect(await isBlocked(client, address, 80)).toBe(true);
        expect(await isBlocked(client, GATEWAY, PORT)).toBe(true);
      });

      test('status and why name a docker0 without addresses, and the printed commands repair it', async () => {
        const { agent, peer, engine } = hosts;
        await agent.host.ip('address flush dev docker0 scope global');
        const { fix } = await agent.reports('bridge-broken', 'addresses');
        await whySays(peer, 'shared', /^no-bridge-there: The bridge docker0 on member has lost/);
        await repair(fix);
        const { address, ipv6 } = await engine.container('shared');
        for (const ip of [address, ipv6]) await seenAs(peer.host, ip, 80);
      });
    }

    async function repair(fix: string): Promise<void> {
      for (const [, command = ''] of fix.matchAll(/"ip (.*?)"/g)) await hosts.agent.host.ip(command);
      await hosts.agent.reportsNo('bridge-broken');
    }

    if (LONG && isRegular(setup)) {
      test("the printed commands repair a named network's bridge that is down and has no address", async () => {
        const { agent, engine } = hosts;
        const [bridge] = /tsfl-\w+/.exec(await agent.host.ip('-brief link')) ?? [];
        const routes = (): Promise<string> => agent.host.ip(`route show dev ${bridge}`);
        const before = await routes();
        await agent.host.configure([`link set ${bridge} down`, `address flush dev ${bridge}`]);
        const { fix } = await agent.reports('bridge-broken', 'is down and has lost');
        await whySays(agent, 'named --from named-neighbour', /^no-bridge-here: The bridge tsfl-/);
        await repair(fix);
        await until('the routes are back', async () => (await routes()) === before);
        await seenAs((await engine.container('named')).namespace, GATEWAY, PROGRAM_PORT);
      });

      test.each([
        ['sealed', '--internal'],
        ['confined', '--egress=internet'],
      ])("network %s with %s reaches no port at docker0's address", async (name, option) => {
        const { peer, engine } = hosts;
        await peer.json(['network', 'create', name, option]);
        await eventually('the network', () => engine.docker(['network', 'inspect', name]));
        const { namespace, address } = await engine.runContainer(name, ['--network', name]);
        await namespace.ip(`route replace default via ${address.replace(/\d+$/, '1')}`);
        expect(await isBlocked(namespace, GATEWAY, PORT)).toBe(true);
      });

      test('why names a container whose veth is detached, and a restart repairs it', async () => {
        const { agent, peer, engine } = hosts;
        const { namespace } = await engine.runContainer('loose');
        const [, index] = /@if(\d+)/.exec(await namespace.ip('link show eth0')) ?? [];
        const [, veth] = new RegExp(`^${index}: (\\w+)`, 'm').exec(await agent.host.ip('link')) ?? [];
        await agent.host.ip(`link set ${veth} nomaster`);
        for (const asker of [agent, peer])
          await whySays(asker, 'loose', /^container-detached: loose on member/);
        await engine.docker(['restart', '-t', '0', 'loose']);
        await whySays(peer, 'loose', /^works/);
      });

      test("without an agent, a new network reaches docker0's address, and doctor names its loss", async () => {
        const { agent, engine } = hosts;
        await agent.stop();
        await engine.docker(['network', 'create', '--subnet=172.21.9.0/24', 'late']);
        const { namespace } = await engine.runContainer('late', ['--network=late', '--publish=9000:8080']);
        await listen(namespace);
        await seenAs(namespace, GATEWAY, 9_000);
        await agent.host.ip('-4 address flush dev docker0');
        await agent.prints(['doctor'], 'docker0 has lost its address');
        await agent.agent();
        await repair((await agent.reports('bridge-broken', 'docker0')).fix);
      });
    }

    if (LONG)
      test('after down, nothing is open that a plain host closes', async () => {
        const { agent, outside } = hosts;
        await takeDown(agent);
        // The peer still routes to the member, which no longer routes back.
        await compare({ ...outside, clients: outside.clients.filter(({ role }) => role === 'LAN') }, []);
      });
  },
);
