/**
 * Other programs' source NAT beside the tunnel. The server is on d, which a, b and c reach through VXLAN. Host a has one
 * address, b translates its packets to its public address, and the cluster uses the second address of c.
 */
import { describe, expect, test } from 'vitest';
import { becomes, until } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import {
  addIpv6,
  byName,
  configFile,
  containers,
  DUAL_STACK,
  fourHosts,
  type Hosts,
  type Named,
  routed,
  routeHas,
} from '../../support/lab/cluster.ts';
import { Echo } from '../../support/lab/echo.ts';
import type { Container, Host } from '../../support/lab/lab.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { reaches } from '../../support/lab/probes.ts';
import { arrives, listen, seenAs } from '../../support/lab/sockets.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const SERVICE = { 4: '10.96.0.20', 6: 'fd96::20' } as const;
const PUBLIC_ADDRESS_OF_B = '10.99.1.22';

let hosts: Hosts;
let agent: Named<Agent>;
let box: Named<Container>;
/** A machine behind each of a and c, as behind the subnet router of a VPN. */
let vpnClient: Named<Namespace>;

useLab(async (lab) => {
  hosts = await fourHosts(lab);
  await addIpv6(hosts);
  await hosts.b.ip(`address add ${PUBLIC_ADDRESS_OF_B}/24 dev eth0`);
  const toPublic = `type nat hook postrouting priority 110; ip daddr 10.99.0.0/16 snat to ${PUBLIC_ADDRESS_OF_B}`;
  await hosts.b.run(['nft', `table ip public { chain c { ${toPublic}; }; }`]);
  await hosts.c.ip('address add 10.99.1.23/24 dev eth0');

  const agents = [hosts.a, hosts.b, hosts.c, hosts.d].map((host) => new Agent(host));
  agent = byName(agents.map((each) => [each.host.name, each]));
  const addressOptions = ['--iface', hosts.b.address, '--public-ip', PUBLIC_ADDRESS_OF_B];
  // The VPN's clients reach no container of their own gateway, so remote containers need this too.
  const config = configFile(hosts.b, { ...DUAL_STACK, AllowedSources: ['100.64.0.0/24'] });
  const { token } = await agent('b').init(['--config', config, ...addressOptions]);
  // The translation spoils offloaded checksums, which the agent would only find out by sending some.
  await hosts.b.run(['ethtool', '--offload', 'flannel.1', 'tx', 'off']);
  await Promise.all([
    agent('a').join(token, [PUBLIC_ADDRESS_OF_B], ['--ip-masq']),
    agent('c').join(token, [PUBLIC_ADDRESS_OF_B], ['--ip-masq', '--iface', '10.99.1.23']),
    agent('d').join(token, [PUBLIC_ADDRESS_OF_B]),
  ]);
  await routed(agents);
  box = await containers(lab, agents);
  for (const name of ['a', 'd']) await listen(box(name));
  for (const name of ['a', 'b', 'c'])
    for (const address of box('d').addresses) await reaches(box(name), address);
  vpnClient = byName([
    ['a', await connectVpn(hosts.a, await lab.namespace('vpn-a'))],
    ['c', await connectVpn(hosts.c, await lab.namespace('vpn-c'))],
  ]);
});

async function connectVpn(host: Host, client: Namespace): Promise<Namespace> {
  await host.configure([
    `link add vpn0 up type veth peer name eth0 netns ${client.netns}`,
    'address add 100.64.0.1/24 dev vpn0',
  ]);
  await client.configure([
    'link set eth0 up',
    'address add 100.64.0.2/24 dev eth0',
    'route add default via 100.64.0.1',
  ]);
  return client;
}

interface ForeignRules {
  /** Applied to new connections before routing, whether they are this host's or forwarded. */
  readonly early?: string;
  readonly sourceNat: string;
  readonly priority?: number;
}

/** Gives a host another program's table, until the result is disposed of. */
async function withRules(name: string, rules: ForeignRules): Promise<AsyncDisposable> {
  const { early = 'counter', sourceNat, priority = 100 } = rules;
  const { host } = agent(name);
  const table = `table inet other {
    chain sent { type nat hook output priority -100; ${early}; }
    chain received { type nat hook prerouting priority -100; ${early}; }
    chain leaving { type nat hook postrouting priority ${priority}; ${sourceNat}; }
  }`;
  await host.run(['nft', table]);
  return {
    async [Symbol.asyncDispose]() {
      await host.run(['nft', 'delete table inet other']);
    },
  };
}

/** A service whose connections get a mark, by which they are masqueraded, as with kube-proxy. */
function service(mark: string, { addresses: [ipv4, ipv6] }: Container = box('d')): ForeignRules {
  return {
    early: `ip daddr ${SERVICE[4]} meta mark set ${mark} dnat ip to ${ipv4}
      ip6 daddr ${SERVICE[6]} meta mark set ${mark} dnat ip6 to ${ipv6}`,
    sourceNat: `meta mark & ${mark} != 0 counter meta mark set mark ^ ${mark} masquerade fully-random`,
  };
}

/** Whether the first packet of a flow reaches the server. TCP would hide its loss by sending it again. */
function firstPacketArrives(from: Namespace, destination: string): Promise<boolean> {
  return arrives({ from, to: box('d'), destination }, true);
}

/** Runs a script on a host, with the functions that read and delete conntrack entries. Resolves to what it prints. */
async function withConntrack(host: Host, script: string): Promise<string> {
  const module = new URL('../../../dist/src/linux/netlink/conntrack/conntrack-table.js', import.meta.url);
  const preamble = `const { deleteConntrackEntries, scanConntrack } = await import('${module}');
    const { signal } = new AbortController();`;
  return (await host.run([process.execPath, '--input-type=module', '--eval', preamble + script])).trim();
}

async function forgetFlowsTo(host: Host, port: number): Promise<void> {
  await withConntrack(
    host,
    `await deleteConntrackEntries(({ original }) => original.dstPort === ${port}, signal);`,
  );
}

describe.each(['a', 'c'])('the tunnel of host %s', (name) => {
  test.each(['0x4000', '0x1000'])('carries connections to a service with the mark %s', async (mark) => {
    await using _ = await withRules(name, service(mark));
    for (const client of [agent(name).host, box(name)])
      for (const address of Object.values(SERVICE))
        expect(await firstPacketArrives(client, address), `${client.name} to ${address}`).toBe(true);
  });

  test("carries connections with portmap's mark, which is never cleared", async () => {
    await using _ = await withRules(name, { ...service('0x2000'), sourceNat: 'meta mark 0x2000 masquerade' });
    expect(await firstPacketArrives(agent(name).host, SERVICE[4])).toBe(true);
  });

  test("carries the connections that a VPN's subnet router marks and masquerades", async () => {
    await using _ = await withRules(name, {
      early: 'ip saddr 100.64.0.2 meta mark set 0x40000',
      sourceNat: 'meta mark 0x40000 masquerade',
    });
    expect(await firstPacketArrives(vpnClient(name), box('d').address)).toBe(true);
  });

  test.each([
    { sourceNat: 'oifname eth0 masquerade', priority: 100 },
    { sourceNat: 'oifname eth0 masquerade random', priority: 100 },
    { sourceNat: 'oifname eth0 masquerade random', priority: -100 },
  ])('is exempt from $sourceNat at priority $priority', async (rules) => {
    await using _ = await withRules(name, rules);
    for (const address of box('d').addresses) expect(await firstPacketArrives(box(name), address)).toBe(true);
  });
});

test("a host's own NAT to its public address applies to the tunnel, whatever the inner packet's mark", async () => {
  await using _ = await withRules('b', service('0x1000'));
  expect(await firstPacketArrives(box('b'), SERVICE[4])).toBe(true);
});

describe("kube-proxy's mark", () => {
  test('leaves connections through the tunnel to kube-proxy', async () => {
    await using _ = await withRules('a', service('0x4000'));
    for (const client of [hosts.a, box('a')])
      expect(await seenAs(client, SERVICE[4])).toBe(agent('a').tunnelAddress);
    expect(await hosts.a.run(['nft', 'list chain inet other leaving'])).toContain('counter packets 2 ');
  });

  test('gives connections on a direct path a source that the peer accepts', async () => {
    await routeHas(hosts.c, agent('a').subnet, 'dev eth0');
    await using _ = await withRules('c', service('0x4000', box('a')));
    for (const client of [hosts.c, box('c')])
      expect(await seenAs(client, SERVICE[4])).toBe(agent('c').tunnelAddress);
  });

  test("is not mistaken for wg-quick's mark, which contains the same bit", async () => {
    await using _ = await withRules('a', {
      early: 'meta mark set 0xca6c',
      sourceNat: 'iifname docker0 masquerade',
    });
    expect(await seenAs(box('a'), box('d').address)).toBe(box('a').address);
  });
});

test('a busy flow that was translated before the agent started recovers', async () => {
  await agent('c').stop();
  await hosts.c.run(['nft', 'flush chain ip tsflannel tsf-tunnel-nat']);
  await using _ = await withRules('c', { sourceNat: 'udp dport 8472 masquerade' });
  // Without this, the flow could share its source port, and so its entry, with an earlier flow.
  await forgetFlowsTo(hosts.c, 8472);
  using echo = await Echo.open(box('c'), box('d'), box('d').address, { protocol: 'udp' });
  expect(await echo.echoes()).toBe(false);
  await agent('c').agent();
  await until('the flow passes', () => echo.echoes());
});

test('agent probes that were masqueraded while the main table was missing get their source back', async () => {
  const [from, to] = [agent('c').tunnelAddress, agent('a').tunnelAddress];
  const printSource = `await scanConntrack(({ original, reply }) => {
    if (original.src === '${from}' && original.dst === '${to}' && original.dstPort === 9) process.stdout.write(reply.dst);
  }, Infinity, signal);`;
  await routeHas(hosts.c, agent('a').subnet, 'dev eth0');
  await agent('c').stop();
  await hosts.c.run(['nft', 'delete table ip tsflannel']);
  await using _ = await withRules('c', {
    sourceNat: `ip saddr ${agent('c').subnet} oifname != docker0 masquerade`,
  });
  await forgetFlowsTo(hosts.c, 9);
  const sendProbe = `const socket = (await import('node:dgram')).createSocket('udp4');
    socket.bind(61000, '${from}', () => socket.send('', 9, '${to}', () => socket.close()));`;
  await withConntrack(hosts.c, sendProbe);
  expect(await withConntrack(hosts.c, printSource)).toBe(hosts.c.address);

  await agent('c').agent();
  await becomes('the source of the probes', () => withConntrack(hosts.c, printSource), from);
});
