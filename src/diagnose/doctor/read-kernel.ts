/**
 * Reads what the kernel and firewall of this host hold for the container network. Changes nothing. If the kernel or a
 * tool does not respond, that part of the host record holds the reason instead of a value.
 */
import { readdir, readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import { type LeaseSnapshot, ownSubnets, subnetsOf } from '../../cluster/state/leases/lease.ts';
import type { AgentOptions } from '../../config/agent-options.ts';
import { type NetworkConfig, networkFamilies } from '../../config/network-config.ts';
import { Records } from '../../dataplane/firewall/drivers/records.ts';
import { nativeChains, type Ruleset } from '../../dataplane/firewall/inspection/evaluator.ts';
import { findSourceNat } from '../../dataplane/firewall/inspection/find-source-nat.ts';
import { EXTERNAL_HOST } from '../../dataplane/firewall/inspection/samples.ts';
import { isNetworkBridge } from '../../dataplane/firewall/rules/networks/bridge-filter.ts';
import { readInterfaceFacts } from '../../dataplane/interface/interface-facts.ts';
import {
  type InterfaceCriteria,
  type InterfaceSelection,
  type LastInterface,
  selectInterface,
} from '../../dataplane/interface/interface-selection.ts';
import { readLastInterface } from '../../dataplane/interface/last-interface.ts';
import { TsflannelError } from '../../lib/errors.ts';
import { cidrBase } from '../../lib/net/cidr.ts';
import { FAMILIES, type Family } from '../../lib/net/ip.ts';
import { type ChainTable, NO_CHAINS } from '../../linux/firewall/iptables/iptables-text.ts';
import { usedVariant } from '../../linux/firewall/iptables/iptables-variant.ts';
import { HOST_RULES } from '../../linux/firewall/read/rules-reader.ts';
import { KernelError } from '../../linux/kernel.ts';
import { Ethtool } from '../../linux/netlink/devices/ethtool.ts';
import { NetlinkKernel } from '../../linux/netlink/routing/kernel.ts';
import { FORWARDING, procSysctls } from '../../linux/proc/sysctl.ts';
import { subnetBridges } from '../../runtime/networks/subnet-bridges.ts';
import type { FirewallRecord, HostRecord, IptablesRecord, KernelRecord, Part } from './host-record.ts';

const FOREIGN_MAX = 64;
const LOOKUPS_MAX = 1_024;
const PORTS_MAX = 1_024;

type Snapshot = LeaseSnapshot<NetworkConfig>;

export async function readKernel(
  dataDir: string,
  options: AgentOptions,
  snapshot: Snapshot | null,
): Promise<Pick<HostRecord, 'kernel' | 'interface'>> {
  const last = await readLastInterface(dataDir, options, snapshot);
  try {
    await using kernel = NetlinkKernel.open();
    return {
      kernel: { value: await kernelRecord(kernel, snapshot) },
      interface: await selectedInterface(kernel, options, snapshot, last),
    };
  } catch (error) {
    if (!(error instanceof KernelError)) throw error;
    const unknown = `cannot query the kernel: ${error.message}`;
    return { kernel: { unknown }, interface: { unknown } };
  }
}

async function kernelRecord(kernel: NetlinkKernel, snapshot: Snapshot | null): Promise<KernelRecord> {
  const state = await kernel.read();
  const { Network: four, IPv6Network: six } = snapshot?.config ?? {};
  const foreign = [];
  for (const network of [four, six])
    if (network !== undefined) foreign.push(...(await kernel.foreignRoutes(network)));
  const subnets = (snapshot?.peers ?? []).flatMap(subnetsOf).slice(0, LOOKUPS_MAX);
  const routes = await kernel.match(subnets.map(cidrBase));
  const families = snapshot === null ? [] : networkFamilies(snapshot.config);
  const outbound = await kernel.match(families.map((family) => EXTERNAL_HOST[family]));
  const ofSubnet = subnetBridges(state, ownSubnets(snapshot));
  const bridges = state.links.filter(({ name }) => ofSubnet.includes(name) || isNetworkBridge(name));
  using ethtool = Ethtool.open();
  return {
    state,
    foreign: foreign.slice(0, FOREIGN_MAX),
    used: subnets.map((dst, place) => ({ dst, route: routes[place] ?? null })),
    exits: outbound.flatMap((route) => route?.iface ?? []),
    ports: (await Promise.all(bridges.map(({ name }) => portsOf(name)))).flat(),
    checksumOffload: state.links
      .filter(({ kind }) => kind === 'vxlan')
      .map(({ name }) => ({ device: name, on: ethtool.checksumOffload(name) })),
  };
}

async function portsOf(bridge: string): Promise<KernelRecord['ports']> {
  const names = await readdir(`/sys/class/net/${bridge}/brif`).catch(() => []);
  return await Promise.all(
    names.slice(0, PORTS_MAX).map(async (name) => {
      const text = await readFile(`/sys/class/net/${name}/mtu`, 'utf8').catch(() => '0'); // the container has just ended
      return { bridge, name, mtu: Number(text) };
    }),
  );
}

async function selectedInterface(
  kernel: NetlinkKernel,
  options: AgentOptions,
  snapshot: Snapshot | null,
  last: LastInterface,
): Promise<Part<InterfaceSelection>> {
  const families = snapshot === null ? FAMILIES : networkFamilies(snapshot.config);
  const { iface, ifaceRegex, ifaceCanReach, publicIp, publicIpv6 } = options;
  const wish: InterfaceCriteria = {
    iface,
    ifaceRegex,
    canReach: ifaceCanReach,
    publicIp,
    publicIpv6,
    joins: null,
    peers: [],
    families,
    last,
  };
  const result = selectInterface(wish, await readInterfaceFacts(kernel, wish));
  return result.ok ? { value: result.selection } : { unknown: result.refusal.text };
}

export async function readFirewall(runDir: string): Promise<Part<FirewallRecord>> {
  try {
    // On a host without IPv6 the tool may be missing or fail, and tsflannel has no IPv6 rules there.
    const [four, six] = await Promise.all([HOST_RULES.read(4), HOST_RULES.read(6).catch(() => null)]);
    const turnedOn = await readTurnedOn(runDir);

    const iptables = [
      iptablesRecord(4, four, turnedOn),
      ...(six === null ? [] : [iptablesRecord(6, six, turnedOn)]),
    ];
    const nftables = [
      ...nativeChains(four).filter(({ family }) => family !== 'ip6'),
      ...nativeChains(six ?? four).filter(({ family }) => family === 'ip6'),
    ];
    const { unreadable, hasNftCrashed } = four.unreadable === undefined ? (six ?? four) : four;
    return {
      value: {
        iptables,
        nftables,
        ...(unreadable && { unreadable }),
        ...(hasNftCrashed && { hasNftCrashed }),
      },
    };
  } catch (error) {
    if (!(error instanceof TsflannelError)) throw error;
    return { unknown: error.refusal.text };
  }
}

/**
 * The families in which the agent has turned forwarding on. Empty if found.json is damaged, which the agent reports.
 */
async function readTurnedOn(runDir: string): Promise<readonly Family[]> {
  const found = await new Records(join(runDir, 'found.json'), procSysctls).readFound().catch(() => null);
  return FAMILIES.filter((family) => found !== null && FORWARDING[family] in found.sysctls);
}

function iptablesRecord(family: Family, ruleset: Ruleset, turnedOn: readonly Family[]): IptablesRecord {
  const { iptables: variants, lacks } = ruleset;
  const used = usedVariant(variants, (tables) => tables.get('filter') ?? NO_CHAINS);
  const [filter = NO_CHAINS, raw = NO_CHAINS] = [used?.get('filter'), used?.get('raw')];
  // Compare by content, because the default iptables variant is read twice: also as iptables-nft or iptables-legacy.
  const isRecorded = (chains: ChainTable): boolean =>
    [filter, raw].some((one) => isDeepStrictEqual(one, chains));
  const others = variants
    .flatMap((tables) => [...tables])
    .filter(([table, chains]) => table !== 'nat' && !isRecorded(chains))
    .map(([table, chains]) => ({ table, chains: Object.fromEntries(chains) }));
  const foreignNat = findSourceNat(ruleset, family);
  const sourceNat = foreignNat.rules.filter(({ origin }) => origin !== 'nft').map(({ text }) => text);
  return {
    family,
    lacks: lacks ?? null,
    needsRoutingFilter: turnedOn.includes(family),
    filter: Object.fromEntries(filter),
    raw: Object.fromEntries(raw),
    others,
    foreignNat,
    ...(sourceNat.length > 0 && { sourceNat: [...new Set(sourceNat)] }),
  };
}
