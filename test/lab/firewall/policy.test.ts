/** The policy table on a real kernel, mainly against `isPermitted` on random policies. One host has the rules, and its peer none. */
import * as fc from 'fast-check';
import { expect, onTestFinished, test } from 'vitest';
import { bridgeOf } from '../../../src/cluster/state/networks/named-network.ts';
import { mainTable } from '../../../src/dataplane/firewall/rules/main/main-table.ts';
import { restrictionTables } from '../../../src/dataplane/firewall/rules/restricted/restriction-tables.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { MARKS } from '../../../src/linux/firewall/marks.ts';
import { NftTables, setOrThrow } from '../../../src/linux/firewall/nft/nft-tables.ts';
import { tableText } from '../../../src/linux/firewall/nft/nft-text.ts';
import { RulesetWatch } from '../../../src/linux/firewall/ruleset-watch.ts';
import { isPermitted, PING, type Traffic } from '../../../src/services/catalog/permissions.ts';
import { policyTables } from '../../../src/services/policy/policy-table.ts';
import { inNamespace } from '../../support/lab/in-namespace.ts';
import type { Host } from '../../support/lab/lab.ts';
import { allowing, labConfig, runTool, toolsOf } from '../../support/lab/lab-firewall.ts';
import { type Peer, serve, surprises, TRAFFIC } from '../../support/lab/reachability.ts';
import { isBlocked, listen, PORT, seenAs } from '../../support/lab/sockets.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const RUNS = process.env['TSFLANNEL_TEST_LONG'] === '1' ? 150 : 8;
const LOCAL = 3;
const ALL = 6;
const NETWORK = {
  id: '00000000a1',
  name: 'web',
  range: toCidr('10.6.0.0/16'),
  slice: toCidr('10.6.1.0/24'),
  gateway: toIp('10.6.1.1'),
  internal: false,
  policy: 'enforce',
} as const;
const MEANING: Record<(typeof TRAFFIC)[number], Traffic> = {
  '80/tcp': { protocol: 'tcp', port: 80 },
  '5432/tcp': { protocol: 'tcp', port: 5432 },
  '5432/udp': { protocol: 'udp', port: 5432 },
  ping: PING,
};

const QUALIFIED = ['shop/api', 'shop/db', 'blog/api', 'shop/*', 'blog/*', '*/*', '/one', '/two'];
const entries = (selectors: readonly string[], maxLength: number) =>
  fc.array(
    fc
      .tuple(fc.constantFrom(...selectors), fc.constantFrom('', ':80', ':5432', ':5432/udp', ':9'))
      .map((parts) => parts.join('')),
    { maxLength },
  );
const identity = fc.record(
  {
    name: fc.constantFrom('one', 'two', 'three'),
    project: fc.constantFrom('shop', 'blog', null),
    service: fc.constantFrom('api', 'db', null),
    allowFrom: entries([...QUALIFIED, '*', 'api', 'db'], 3),
  },
  { requiredKeys: ['name', 'project', 'service'] },
);

let host: Host;
const peers: Peer[] = [];

useLab(async (lab) => {
  const l2 = await lab.l2('x');
  host = await lab.host('a', { l2, address: '10.99.1.1/24', gateway: '10.99.1.2' });
  const other = await lab.host('b', { l2, address: '10.99.1.2/24', gateway: '10.99.1.1' });
  for (const each of [host, other]) await each.sysctl('net.ipv4.ip_forward', 1);
  await host.sysctl('net.bridge.bridge-nf-call-iptables', 1);
  for (let place = 0; place < ALL; place++) {
    const slice = place < LOCAL ? '10.6.1' : '10.6.2';
    const options = {
      address: `${slice}.${place + 2}/24`,
      gateway: `${slice}.1/24`,
      bridge: bridgeOf(NETWORK),
    };
    const namespace = await lab.container(`c${place}`, place < LOCAL ? host : other, options);
    await serve(namespace);
    peers.push({ name: namespace.name, namespace, address: namespace.address });
  }
});

test('the kernel passes exactly what the function permits', { timeout: 600_000 }, async () => {
  const watch = inNamespace(host.netns, () => RulesetWatch.open());
  onTestFinished(() => watch.close());
  const claim = new NftTables(toolsOf(host, 'nft'), watch).claim('tsflannel-policy', ['ip']);
  const containers = fc.array(identity, { minLength: ALL, maxLength: ALL });
  const handles = new Set<string | undefined>();
  const verdicts = new Set<boolean>();
  const agree = fc.property(entries(QUALIFIED, 2), containers, async (allowFrom, drawn) => {
    const all = drawn.map((each, place) => {
      const peer = peers[place] ?? expect.unreachable();
      return { ...each, address: toIp(peer.address), peer };
    });
    const network = { ...NETWORK, allowFrom, local: all.slice(0, LOCAL), remote: all.slice(LOCAL) };
    await setOrThrow(claim, policyTables([network]));
    handles.add(/handle (\d+)/.exec(await runTool(host, 'nft --handle list ruleset'))?.[1]);
    const trials = all.flatMap((client) =>
      (network.local.includes(client) ? all : network.local).flatMap((server) =>
        TRAFFIC.map((traffic) => {
          const passes = isPermitted(network, { client, server, ...MEANING[traffic] });
          verdicts.add(passes);
          return { client: client.peer, server: server.peer, traffic, passes };
        }),
      ),
    );
    expect(await surprises(trials)).toEqual([]);
  });
  await fc.assert(agree, { numRuns: RUNS, endOnFailure: true });
  expect(verdicts.size).toBe(2);
  expect(handles.size, 'the table is never replaced, which would lose its records').toBe(1);
});

test("Docker's accept mark does not pass for a project's egress exception", async () => {
  const [wiki = expect.unreachable(), blog = expect.unreachable()] = peers;
  const dockerGateway = '10.5.1.1';
  const config = allowing(labConfig('10.5.1.0/24', [host.address]), '10.0.0.0/8');
  const needs = { openBridges: [], filterSubnet: false, acceptMark: MARKS.dockerAccepts };
  const limits = { policy: 'audit', egress: 'internet', allowTo: [`wiki=${dockerGateway}:${PORT}`] } as const;
  const network = { ...NETWORK, ...limits, bridge: bridgeOf(NETWORK) };
  const local = Object.entries({ wiki, blog }).map(([project, { address }]) => ({
    name: project,
    project,
    service: 'web',
    address: toIp(address),
  }));
  const tables = {
    tsflannel: config.families.map((family) => mainTable(config, family, needs)),
    'tsflannel-restricted': restrictionTables([network], { nearby: [], resolvers: [] }),
    'tsflannel-policy': policyTables([{ ...network, local, remote: [] }]),
  };
  const texts = Object.entries(tables).flatMap(([name, all]) => all.map((table) => tableText(name, table)));
  await host.configure([`address add ${dockerGateway}/32 dev lo`]);
  await listen(host);
  await runTool(host, 'nft -f -', `flush ruleset\n${texts.join('')}`);

  expect(await seenAs(wiki.namespace, dockerGateway)).toBe(wiki.address);
  expect(await isBlocked(blog.namespace, dockerGateway)).toBe(true);
});
