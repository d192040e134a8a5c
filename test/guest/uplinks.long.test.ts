/** The kinds of uplinks that need the guest's kernel: bonds, VLANs, dummy devices and VRFs. */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { becomes, passes } from '../support/eventually.ts';
import { Agent } from '../support/lab/agent.ts';
import { containers, directPaths, routed, startCluster } from '../support/lab/cluster.ts';
import type { Container, Host, L2 } from '../support/lab/lab.ts';
import { RoutedNetwork } from '../support/lab/routed-network.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { makeWire } from '../support/lab/wire.ts';

function connects(from: Container, address: string): Promise<void> {
  return passes(`a ping of ${address}`, () => from.run(['ping', '-c1', '-W1', address]));
}

const CARDS = { card0: '02:00:00:00:0b:00', card1: '02:00:00:00:0b:01', card2: '02:00:00:00:0b:02' } as const;
/** The bond picks a card by the destination, so the container of a has this many addresses. */
const DESTINATIONS = 8;

describe.each([
  { mode: 'balance-tlb tlb_dynamic_lb 0 xmit_hash_policy layer2+3', stack: [], iface: 'bond0' },
  { mode: 'balance-alb', stack: ['link add name bond0.7 link bond0 up type vlan id 7'], iface: 'bond0.7' },
  {
    mode: 'balance-tlb tlb_dynamic_lb 0 xmit_hash_policy layer2+3',
    stack: [
      'link add vmbr0 up type bridge',
      'link set bond0 master vmbr0',
      'link add name vmbr0.7 link vmbr0 up type vlan id 7',
    ],
    iface: 'vmbr0.7',
  },
])('$iface on a bond in mode $mode', ({ mode, stack, iface }) => {
  let lan: L2;
  let a: Agent;
  let b: Agent;
  let sender: Container;
  let destinations: readonly string[];

  async function addCard(host: Host, name: keyof typeof CARDS): Promise<void> {
    await lan.configure([
      `link add b-${name} master br0 up type veth peer name ${name} address ${CARDS[name]} netns ${host.netns}`,
    ]);
    makeWire(lan, `b-${name}`);
    await host.ip(`link set ${name} master bond0`);
  }

  useLab(async (lab) => {
    lan = await lab.l2('lan');
    const plain = await lab.host('a', { l2: lan, address: '10.99.1.11/24' });
    const bonded = await lab.host('b', { l2: lan, address: '10.99.1.12/24' });
    await bonded.configure(['link delete eth0', `link add bond0 up type bond miimon 100 mode ${mode}`]);
    await addCard(bonded, 'card0');
    await addCard(bonded, 'card1');
    await bonded.configure([...stack, `address add 10.99.1.12/24 dev ${iface}`]);
    const plainIface = stack.length === 0 ? 'eth0' : 'eth0.7';
    if (plainIface !== 'eth0')
      await plain.configure([
        'address flush dev eth0',
        'link add name eth0.7 link eth0 up type vlan id 7',
        'address add 10.99.1.11/24 dev eth0.7',
      ]);
    const cluster = await startCluster([plain, bonded], ['--iface', plainIface]);
    [a, b] = [cluster.agent('a'), cluster.agent('b')];
    const container = await containers(lab, [a, b]);
    sender = container('b');
    destinations = Array.from({ length: DESTINATIONS }, (_, place) =>
      container('a').address.replace(/\d+$/, `${10 + place}`),
    );
    await container('a').configure(destinations.map((address) => `address add ${address}/24 dev eth0`));
    await directPaths([a, b]);
  });

  /** Waits until a accepts the subnet of b on the LAN from exactly these MACs. */
  async function accepts(macs: readonly string[]): Promise<void> {
    const read = async (): Promise<readonly string[]> => {
      const table = await a.host.run(['nft', 'list table ip tsflannel']);
      const elements = [...table.matchAll(/"eth0[.7]*" \. (?:([\da-f:]{17}) \. )?[\d.]+/g)];
      return elements.map(([, mac]) => mac ?? 'any').sort();
    };
    await becomes('the MACs that a accepts', read, macs);
  }

  /** Waits until a has received container traffic from each of these cards, during which no ping may be lost. */
  async function sendsFrom(macs: readonly string[]): Promise<void> {
    const rules = macs.map((mac) => `ip daddr { ${destinations.join(', ')} } ether saddr ${mac} counter`);
    const chain = `chain cards { type filter hook forward priority 0; ${rules.join('; ')}; }`;
    await a.host.run(['nft', '-f', '-'], {
      input: `table ip cards {}\ndelete table ip cards\ntable ip cards { ${chain}; }\n`,
    });
    const lost: string[] = [];
    await passes(
      'traffic from every card',
      async () => {
        for (const address of destinations)
          if ((await sender.tryRun(['ping', '-c1', '-W5', '-s1000', address])).code !== 0) lost.push(address);
        expect(await a.host.run(['nft', 'list table ip cards'])).not.toContain('packets 0 ');
      },
      90_000,
    );
    expect(lost).toEqual([]);
  }

  test('the peer accepts both cards and no other MAC, and containers lose no packet', async () => {
    await accepts([CARDS.card0, CARDS.card1]);
    await sendsFrom([CARDS.card0, CARDS.card1]);
    await a.showsPeer('b', { path: 'direct' });
  });

  test('the peer follows when a card is replaced', async () => {
    await addCard(b.host, 'card2');
    await b.host.ip('link set card1 nomaster');
    await accepts([CARDS.card0, CARDS.card2]);
    for (const address of destinations) await connects(sender, address);
  });

  test("the peer still knows the cards after its restart, while the bond's agent is stopped", async () => {
    // The card's replacement may have moved the route to VXLAN, where a stopped agent would leave it.
    // It can still do so until a new probe has had a reply.
    await b.ask('wait', { target: 'healthy' });
    await directPaths([a, b]);
    await b.stop();
    await a.restart();
    await accepts([CARDS.card0, CARDS.card2]);
    await sendsFrom([CARDS.card0, CARDS.card2]);
  });
});

describe('in a routed network with addresses on dummy devices, and routes that name no source', () => {
  let a: Agent;
  let b: Agent;
  let from: Container;
  let to: Container;

  useLab(async (lab) => {
    const network = await RoutedNetwork.create(lab);
    const options = { holder: 'dummy0', isNumbered: true, lacksSource: true };
    a = new Agent(await network.host('a', 11, options));
    b = new Agent(await network.host('b', 12, options));
    const { token } = await a.init(['--peers', '10.70.0.11,10.70.0.12,10.70.0.13']);
    await b.join(token, ['10.70.0.11'], ['--iface', 'dummy0']);
    await routed([a, b]);
    [from, to] = await Promise.all([a.container(lab), b.container(lab)]);
  });

  test('containers connect, with the MTU of the uplinks', async () => {
    await connects(from, to.address);
    for (const agent of [a, b]) expect(agent.subnetEnv()).toMatchObject({ FLANNEL_MTU: '8000' });
  });

  test('uplinks that are moved into a VRF are named', async () => {
    await b.host.configure([
      'link add red up type vrf table 10',
      'link set up0 master red',
      'link set up1 master red',
    ]);
    await b.reports('no-interface', 'Interface up0 is in the VRF red');
  });
});

describe('an uplink in a VRF', () => {
  let agent: Agent;

  useLab(async (lab) => {
    const lan = await lab.l2('lan');
    agent = new Agent(await lab.host('a', { l2: lan, address: '10.99.1.11/24' }));
    await agent.host.configure([
      'link add red up type vrf table 10',
      'link set eth0 master red',
      'route add default via 10.99.1.1 table 10',
    ]);
  });

  test('is refused by name before anything changes', async () => {
    for (const options of [[], ['--iface', 'eth0'], ['--peers', '10.99.1.11,10.99.1.12,10.99.1.13']])
      expect(await agent.refused(['init', ...options])).toMatchObject({
        code: 'no-interface',
        text: expect.stringContaining('Interface eth0 is in the VRF red'),
      });
    expect(existsSync(join(agent.dataDir, 'cluster.json'))).toBe(false);
    expect(await agent.host.run(['nft', 'list ruleset'])).toBe('');
  });

  test('is named by a running agent, which continues when it leaves the VRF', async () => {
    await agent.host.ip('link set eth0 nomaster');
    await agent.init(['--iface', 'eth0']);
    await agent.host.ip('link set eth0 master red');
    await agent.reports('no-interface', 'Interface eth0 is in the VRF red');
    await agent.host.ip('link set eth0 nomaster');
    await agent.shows({ health: 'healthy' });
  });
});
