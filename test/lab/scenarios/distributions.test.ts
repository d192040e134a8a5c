/**
 * The main job with the firewall tools of other distributions, in both address families. The regular suite has every
 * available nft, and the imitation of RHEL 9, whose nft 1.0.9 differs most.
 */
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { describe, expect, onTestFinished, test } from 'vitest';
import { passes } from '../../support/eventually.ts';
import { FakeEngine } from '../../support/fakes/fake-engine.ts';
import { Agent } from '../../support/lab/agent.ts';
import { addIpv6, configFile, DUAL_STACK, fourHosts, routed } from '../../support/lab/cluster.ts';
import {
  type Distribution,
  installTools,
  NFT_BUILDS,
  PRINTS_PROMPTS,
  REFUSES_SOCKET,
  refuses,
  WITHOUT_MODULES,
} from '../../support/lab/firewall-tools.ts';
import type { Host, Lab } from '../../support/lab/lab.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const SERVER = fileURLToPath(new URL('../../../dist/test/support/dns-server.js', import.meta.url));
const NETWORK = { Id: 'n'.repeat(64), Name: 'tsflannel', Driver: 'bridge' };

const EVERYDAY: Readonly<Record<string, Distribution>> = {
  'an imitation of RHEL 9': { nft: [REFUSES_SOCKET, PRINTS_PROMPTS], lacksLegacy: true },
  ...Object.fromEntries(NFT_BUILDS),
};
const ALL: Readonly<Record<string, Distribution>> = {
  ...EVERYDAY,
  'an imitation of Ubuntu 24.04': { release: 'bookworm', nft: [REFUSES_SOCKET] },
  'an imitation of nft 1.0.4': {
    release: 'bookworm',
    nft: [refuses('snat ip6 prefix', 'Error: syntax error')],
  },
  'an imitation of RHEL 10 without kernel-modules-extra': {
    release: 'trixie',
    nft: [PRINTS_PROMPTS],
    iptables: WITHOUT_MODULES,
    lacksLegacy: true,
  },
  'Debian 13 without iptables': { release: 'trixie', lacksIptables: true },
};

describe.each(Object.entries(LONG ? ALL : EVERYDAY))('with the tools of %s', (_, distribution) => {
  let lab: Lab;
  useLab(async (made) => {
    lab = made;
  });

  async function prepare(host: Host): Promise<{ agent: Agent; engine: FakeEngine }> {
    const engine = await FakeEngine.start();
    onTestFinished(() => engine[Symbol.asyncDispose]());
    host.resolvConf('nameserver 10.99.1.1\n');
    const PATH = installTools(join(host.directory, 'tools'), distribution);
    return { engine, agent: new Agent(host, undefined, { PATH, DOCKER_HOST: `unix://${engine.socket}` }) };
  }

  test('containers ping each other by name, flushed tables return, and down --purge removes all rules', async () => {
    const hosts = await fourHosts(lab);
    await addIpv6(hosts);
    await hosts.router.start([process.execPath, SERVER]).line(/listening/);
    const [a, d] = [await prepare(hosts.a), await prepare(hosts.d)];
    const { token } = await a.agent.init(['--config', configFile(hosts.a, DUAL_STACK)]);
    await d.agent.join(token, [hosts.a.address]);
    await routed([a.agent, d.agent]);
    const [client, server] = [await a.agent.container(lab), await d.agent.container(lab)];
    client.resolvConf('nameserver 10.99.1.1\n');
    for (const [{ engine }, name, { address }] of [
      [a, 'web', client],
      [d, 'db', server],
    ] as const) {
      engine.networks = [NETWORK];
      engine.containers.push({ Id: name, Names: [`/${name}`], networks: [NETWORK.Id], address });
      engine.emit({ Type: 'container', Action: 'start' });
    }
    const nft = (...args: string[]) => hosts.a.run([join(hosts.a.directory, 'tools', 'nft'), ...args]);
    const pingsByName = () =>
      passes('a ping by name', async () => {
        expect(await client.run(['ping', '-4', '-n', '-c1', '-W1', 'db'])).toContain(
          `from ${server.address}`,
        );
      });

    await pingsByName();
    const tables = (await nft('list tables')).split('\n').filter((line) => line.includes('tsflannel'));
    await nft(tables.map((table) => `delete ${table}`).join('; '));
    await passes('the repair', async () => {
      for (const family of ['ip', 'ip6']) await nft(`list table ${family} tsflannel`);
    });
    await pingsByName();
    await a.agent.reportsNo('firewall-refused');

    await hosts.a.ip('link delete docker0');
    await a.agent.json(['down', '--yes']);
    // A member keeps the departure filter of each address family.
    expect((await nft('list ruleset')).match(/tsflannel\S*/gi)).toEqual(Array(2).fill('tsflannel-traffic'));
    await a.agent.json(['down', '--purge', '--yes']);
    expect(await nft('list ruleset')).not.toMatch(/tsflannel/i);
  });
});
