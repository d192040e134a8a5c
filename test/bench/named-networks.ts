/**
 * Measures how long one host of 50 takes to route and isolate a new named network beside 63 others, and a new host in 64
 * networks. It runs the real data plane on the real kernel, and leaves out the replication of the log.
 *
 *     unshare --net node dist/test/bench/named-networks.js
 */
import { execFileSync } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { resolveAgentOptions } from '../../src/config/agent-options.ts';
import { DataPlane } from '../../src/dataplane/data-plane.ts';
import type { Firewall } from '../../src/dataplane/firewall/firewall.ts';
import { HostFirewall } from '../../src/dataplane/firewall/host-firewall.ts';
import { toCidr } from '../../src/lib/net/cidr.ts';
import { toIp } from '../../src/lib/net/ip.ts';
import { exec } from '../../src/linux/firewall/exec.ts';
import { NftSession } from '../../src/linux/firewall/nft/nft-session.ts';
import { RulesetWatch } from '../../src/linux/firewall/ruleset-watch.ts';
import { NetlinkKernel } from '../../src/linux/netlink/routing/kernel.ts';
import { networkConfig, nodeIdOf, snapshot } from '../support/samples/leases.ts';
import { summary } from './statistics.ts';

const [NETWORKS, HOSTS, RUNS] = [64, 50, 5];

function leases(networks: number, count: number) {
  const hosts = Array.from({ length: count }, (_, at) => ({
    number: at + 1,
    address: `10.99.${at === 0 ? 1 : 2}.${at + 1}`,
  }));
  const list = Array.from({ length: networks }, (_, at) => ({
    id: String(at).padStart(10, '0'),
    name: `n${at}`,
    range: toCidr(`10.${128 + at}.0.0/16`),
    internal: at % 4 === 0,
    removingOn: [],
  }));
  const slots = hosts.map(({ number }) => ({ nodeId: nodeIdOf(number), slot: number }));
  return {
    ...snapshot(networkConfig({ Type: 'vxlan' }), { number: 1, address: '10.99.1.1' }, hosts),
    networks: { list, slots },
  };
}

const kernel = NetlinkKernel.open();
if ((await kernel.read()).links.some(({ up }) => up)) throw new Error('run this in a new network namespace');
const links = ['link set lo up', 'link add eth0 up type veth peer name far', 'link set far up'];
const routes = ['address add 10.99.1.1/24 dev eth0', 'route add default via 10.99.1.254'];
execFileSync('ip', ['-batch', '-'], { input: [...links, ...routes, ''].join('\n') });

const directory = mkdtempSync(join(tmpdir(), 'tsflannel-bench-'));
const resolved = resolveAgentOptions({
  flags: { 'subnet-file': [join(directory, 'subnet.env')] },
  stored: {},
  hostName: 'a',
});
if (!resolved.ok) throw new Error(resolved.refusal.text);
const firewall: Firewall = new HostFirewall({
  foundFile: join(directory, 'found.json'),
  watch: RulesetWatch.open(),
  counters: null,
  exec: new NftSession(exec, ['nft'], () => undefined).exec,
  interfaces: () => kernel.interfaces(),
});
/** The networks and hosts that the firewall has rules for. */
let applied = '';
const apply = firewall.apply.bind(firewall);
firewall.apply = async (config) => {
  const outcome = await apply(config);
  const named = config.families[0]?.named;
  applied = `${named?.local.length} ${(named?.holders.length ?? 0) + 1}`;
  return outcome;
};
const ignore = (): void => undefined;
const plane = new DataPlane({
  nodeId: nodeIdOf(1),
  keys: { privateKey: () => null },
  kernel,
  firewall,
  agent: resolved.options,
  macStore: { readObserved: async () => ({ varyingPeers: [] }), storeObserved: async () => undefined },
  subnetFileCopy: join(directory, 'copy.env'),
  log: { debug: ignore, info: ignore, warn: ignore, error: ignore },
  onChange: ignore,
  openProbeSocket: () => null,
});
const index = (await kernel.read()).links.find(({ name }) => name === 'eth0')?.index ?? 0;
plane.setHost({ iface: 'eth0', index, address: toIp('10.99.1.1'), address6: null, mtu: 1500 });

/** Sets the leases, and returns the time until all their routes and rules are in place. */
async function follow(networks: number, hosts: number): Promise<number> {
  const startedMs = performance.now();
  plane.setSnapshot(leases(networks, hosts));
  const wanted = (networks + 1) * (hosts - 1);
  const isRouted = (): boolean =>
    plane.reconciler.stats.desired === wanted && plane.reconciler.stats.installed === wanted;
  while (applied !== `${networks} ${hosts}` || !isRouted()) await delay(10);
  const ms = performance.now() - startedMs;
  // Changes are rare in a real cluster, so the data plane's CPU budget is full before each.
  await delay(3_000);
  return ms;
}

const startMs = await follow(NETWORKS, HOSTS);
const [newNetworkMs, newHostMs]: [number[], number[]] = [[], []];
for (let run = 0; run < RUNS; run++) {
  await follow(NETWORKS - 1, HOSTS);
  newNetworkMs.push(await follow(NETWORKS, HOSTS));
  await follow(NETWORKS, HOSTS - 1);
  newHostMs.push(await follow(NETWORKS, HOSTS));
}
process.stdout.write(
  `${JSON.stringify({
    startMs,
    newNetworkMs: summary(newNetworkMs),
    newHostMs: summary(newHostMs),
    problems: plane.problems,
  })}\n`,
);
rmSync(directory, { recursive: true });
process.exit(0);
