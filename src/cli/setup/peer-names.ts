/** Resolves the host names in `init --peers`, before anything is changed. The cluster stores only addresses. */
import { hostname } from 'node:os';
import { lookUp } from '../../cluster/peers/dns-names.ts';
import { type AgentOptions, resolveAgentOptions } from '../../config/agent-options.ts';
import { type NetworkConfig, networkFamilies } from '../../config/network-config.ts';
import type { Address, Contact } from '../../config/user-input.ts';
import { readInterfaceFacts } from '../../dataplane/interface/interface-facts.ts';
import {
  controlAddress,
  type InterfaceCriteria,
  type InterfaceSelectionResult,
  selectInterface,
} from '../../dataplane/interface/interface-selection.ts';
import { readLastInterface } from '../../dataplane/interface/last-interface.ts';
import { orThrow } from '../../lib/errors.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { NetlinkKernel } from '../../linux/netlink/routing/kernel.ts';
import type { Context } from '../context.ts';
import { readSetupFlags } from '../start/agent-start.ts';
import {
  addressesIn,
  commonFamily,
  interfaceForName,
  isThisHost,
  onlyAddress,
  type ResolvedPeer,
  requireDistinct,
} from './peer-addresses.ts';

type Peer = ResolvedPeer & Pick<Address, 'port'>;

/** Resolves the peers, and prints the address of each name. Throws TsflannelError (exit 2) for an unknown or ambiguous name. */
export async function resolvePeers(
  context: Context,
  contacts: readonly Contact[],
  network: NetworkConfig,
): Promise<readonly Address[]> {
  const flags = await readSetupFlags(context);
  const { options } = orThrow(resolveAgentOptions({ flags, stored: {}, hostName: hostname() }));
  const peers = await Promise.all(contacts.map(resolve));

  await using kernel = NetlinkKernel.open();
  const { addresses } = await kernel.interfaces();
  const host = { names: [options.name, hostname()], ips: addresses.map(({ ip }) => ip) };
  const others = peers.filter((peer) => !isThisHost(peer, host));
  const families = networkFamilies(network);
  const family = commonFamily(others, families[0] ?? 4);
  const otherIps = others.map((peer) => onlyAddress(peer, family));

  const planned = (joins: Ip | null, listed: readonly Ip[] = []): Promise<InterfaceSelectionResult> =>
    plannedInterface(context, kernel, options, { joins, peers: listed, families });

  // Choose this host's address from the interface that leads to the other hosts, as `join` does. If this host's name
  // resolves to exactly one local address, prefer that address's interface, provided that it leads to one of them.
  const ownAddress = async (peer: Peer): Promise<Address['ip']> => {
    const ips = addressesIn(peer, family).filter((ip) => host.ips.includes(ip));
    if (ips.length !== 1)
      return controlAddress(orThrow(await planned(otherIps[0] ?? null)).selection, family);

    const ofName = orThrow(await planned(null, ips)).selection;
    const results = await Promise.all(otherIps.map((ip) => planned(ip)));
    const toOthers = results.flatMap((result) => (result.ok ? result.selection : []));
    return controlAddress(interfaceForName(ofName, toOthers), family);
  };
  const chosen: (Peer & Address)[] = [];
  for (const peer of peers)
    chosen.push({ ...peer, ip: others.includes(peer) ? onlyAddress(peer, family) : await ownAddress(peer) });
  requireDistinct(chosen);

  for (const peer of chosen.filter(({ name }) => name !== null))
    context.output.remark(
      `Resolved ${peer.name} to ${peer.ip}${isThisHost(peer, host) ? ' (this host)' : ''}.`,
    );
  return chosen.map(({ ip, port }) => ({ ip, port }));
}

async function resolve(contact: Contact): Promise<Peer> {
  return 'ip' in contact
    ? { name: null, ips: [contact.ip], port: contact.port }
    : { ...contact, ips: await lookUp(contact.name) };
}

/** The interface that the agent will select, or why there is none. */
async function plannedInterface(
  { directories }: Context,
  kernel: NetlinkKernel,
  options: AgentOptions,
  hints: Pick<InterfaceCriteria, 'joins' | 'peers' | 'families'>,
): Promise<InterfaceSelectionResult> {
  const last = await readLastInterface(directories.dataDir, options, null);
  const criteria = { ...options, ...hints, canReach: options.ifaceCanReach, last };
  return selectInterface(criteria, await readInterfaceFacts(kernel, criteria));
}
