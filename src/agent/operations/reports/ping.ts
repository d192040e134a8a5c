/**
 * Sends one echo request of `tsflannel ping`. Its source is the first address of this host's subnet, or this host's
 * gateway address in a named network, so it takes the same path as the packets of containers. The result names that
 * path.
 */

import type { PingAnswer } from '../../../api/answers.ts';
import { HOST_ACCESS_WARNING, noActiveReplica } from '../../../api/problems/network-conclusions.ts';
import { isKubernetes, LIST_NODES, type PlatformTerms } from '../../../api/problems/runtime-terms.ts';
import { relayInUse } from '../../../api/relayed.ts';
import type { NodeRef } from '../../../api/status.ts';
import { type Lease, subnetOf, subnetsOf } from '../../../cluster/state/leases/lease.ts';
import { matchMember } from '../../../cluster/state/members/member-match.ts';
import { gatewayOf } from '../../../cluster/state/networks/named-network.ts';
import { networkAt } from '../../../diagnose/why/named-networks.ts';
import { EXIT, TsflannelError, type UserError, userError } from '../../../lib/errors.ts';
import { cidrBase, cidrContains } from '../../../lib/net/cidr.ts';
import { FAMILIES, type Ip, ipFamily, parseIp } from '../../../lib/net/ip.ts';
import { requireOneOwner } from '../../../services/dns/resolve/ambiguous-name.ts';
import { targetsOfTypedName } from '../../../services/dns/resolve/network-lookup.ts';
import { addressesOf, announcedProject, isReachable } from '../../../services/dns/resolve/target.ts';
import type { AgentParts, LocalParts } from '../../extras/agent-parts.ts';
import { listServices } from '../../extras/service-list.ts';
import type { HostNetwork } from '../../network/host-network.ts';
import { holderOf } from '../queries/host-view.ts';
import { pathsToSubnet } from './why-address.ts';
import { hostAccessCommand } from './why-host.ts';

const WAIT_MS = 1_000;
/** Length of the IP header and the ICMP header. */
const HEADERS_BYTES = { 4: 28, 6: 48 } as const;

export async function ping(
  agent: AgentParts,
  { target, size }: { readonly target: string; readonly size: number | null },
  signal: AbortSignal,
): Promise<PingAnswer> {
  const { network } = agent;
  const { runtime } = agent.extras.engine;
  const address = replicaBehind(agent, parseIp(target) ?? containerAddress(agent, target));
  const destination = findDestination(network, target, address, runtime);
  const { own, ip, lease } = destination;
  const named = networkAt(network.dataPlane.networks.list, ip);
  const command = named && own !== null && lease !== own && hostAccessCommand(agent, named.network);
  if (command)
    throw new TsflannelError(isolated(ip, named.network.name, refOf(network, lease).name, command));
  const answer = await sendEcho(network, destination, size, signal, runtime);
  return { ...answer, name: agent.extras.names?.scope.directory.fullNameOf(ip) ?? null };
}

export async function sendEcho(
  network: HostNetwork,
  { own, ip, lease }: Destination,
  size: number | null,
  signal: AbortSignal,
  terms: PlatformTerms,
): Promise<PingAnswer> {
  const family = ipFamily(ip);
  const subnet = own === null ? null : subnetOf(own, family);
  if (own === null || subnet === null) throw new TsflannelError(noLease(family, terms));
  const named = networkAt(network.dataPlane.networks.list, ip);
  const source = named?.slice && lease === own ? gatewayOf(named.slice) : cidrBase(subnet);
  const length = size === null ? null : size + HEADERS_BYTES[family];
  const echo = await network.system.pingOnce({ source, to: ip, length, waitMs: WAIT_MS, signal });
  if (echo.kind === 'unable') throw new TsflannelError(noSocket(source));
  const to = subnetOf(lease, family);
  const path = lease === own || to === null ? null : pathsToSubnet(network, to);
  const relay = path && relayInUse(path);
  return {
    ip,
    source,
    node: refOf(network, lease),
    result: echo.kind,
    name: null,
    rttMs: echo.kind === 'answered' ? Number(echo.rttMs.toFixed(3)) : null,
    path: lease === own ? 'local' : (path?.path ?? 'unproven'),
    ...(relay !== null && { relay }),
    mtu: path?.mtu ?? null,
  };
}

interface Destination {
  readonly own: Lease | null;
  readonly ip: Ip;
  readonly lease: Lease;
}

/**
 * The destination of a ping: `ip` and the lease that contains it, or else the base address of the subnet of the host
 * that `target` names.
 */
export function findDestination(
  network: HostNetwork,
  target: string,
  ip: Ip | undefined,
  terms: PlatformTerms,
): Destination {
  const { snapshot, networks } = network.dataPlane;
  const { own = null, peers = [] } = snapshot ?? {};
  const leases = own === null ? peers : [own, ...peers];
  const ownParts = [...(own ? subnetsOf(own) : []), ...networks.list.flatMap(({ slice }) => slice ?? [])];
  const holder =
    ip && snapshot && (ownParts.some((part) => cidrContains(part, ip)) ? own : holderOf(snapshot, ip));
  if (holder) return { own, ip, lease: holder };
  const match = matchMember(
    leases
      .filter(({ state }) => state !== 'draining')
      .map((lease) => ({
        nodeId: lease.nodeId,
        name: refOf(network, lease).name,
        address: lease.attributes.publicIp ?? lease.attributes.publicIpv6,
        lease,
      })),
    target,
    terms,
  );
  if (!match.ok) throw new TsflannelError(ip === undefined ? match.refusal : notLeased(target, terms));
  const { lease } = match.member;
  const subnet = FAMILIES.map((family) => subnetOf(lease, family)).find((each) => each !== null);
  if (subnet === undefined || subnet === null) throw new TsflannelError(notLeased(target, terms));
  return { own, ip: cidrBase(subnet), lease };
}

/** The address of the named container; undefined if there is none, or if a host has that name: hosts come first. */
function containerAddress(agent: Pick<AgentParts, 'cluster' | 'extras'>, target: string): Ip | undefined {
  const { names } = agent.extras;
  const { connectedReplica: replica } = agent.cluster;
  const isHost = [...(replica?.state?.members.values() ?? [])].some(({ name }) => name === target);
  if (isHost || names === undefined) return undefined;
  const { directory } = names.scope;
  const holders = targetsOfTypedName(directory, target);
  requireOneOwner(
    target,
    holders.map((each) => ({ network: directory.networkOf(each), project: announcedProject(each) })),
  );
  const holder = holders.find(isReachable) ?? holders[0];
  return holder && addressesOf(holder)[0];
}

/** Replaces a service address with that of a replica which gets connections. Any other address is returned as it is. */
function replicaBehind(agent: LocalParts, ip: Ip | undefined): Ip | undefined {
  const service = listServices(agent).find(({ address }) => address === ip);
  const replica = service?.replicas.find(({ active }) => active);
  if (service === undefined || replica !== undefined) return replica?.address ?? ip;
  const { text, fix } = noActiveReplica(service);
  throw TsflannelError.of('no-replica', EXIT.failed, text, fix);
}

function refOf({ nodeId: ownId, options, nameOf }: HostNetwork, { nodeId }: Lease): NodeRef {
  return { id: nodeId, name: nodeId === ownId ? options.name : nameOf(nodeId) };
}

function noLease(family: number, terms: PlatformTerms): UserError {
  const text = `This host has no IPv${family} lease to ping from yet.`;
  const need = isKubernetes(terms) ? '; it needs the Kubernetes API server' : '';
  return userError('no-lease', EXIT.failed, text, `Wait for it with "tsflannel status --wait lease"${need}.`);
}

function notLeased(target: string, terms: PlatformTerms): UserError {
  const text = `${target} is not in the subnet of any host.`;
  return userError(
    'not-leased',
    EXIT.failed,
    text,
    isKubernetes(terms)
      ? LIST_NODES
      : 'List the subnets with "tsflannel lease ls", or use ping(8) for other addresses.',
  );
}

function isolated(ip: Ip, network: string, host: string, command: string): UserError {
  return userError(
    'network-isolated',
    EXIT.failed,
    `${ip} is in network ${network} on host ${host}. This host has no access to it.`,
    `Run "tsflannel why ${ip}" to check the path of containers, or give this host access with ${command}. ${HOST_ACCESS_WARNING}`,
  );
}

function noSocket(source: Ip): UserError {
  const text = `The agent cannot open a socket to ping from ${source}.`;
  return userError('no-socket', EXIT.failed, text, 'Run the agent as root or with CAP_NET_RAW.');
}
