/**
 * Lets a new machine that restores a snapshot under the name of a lost host take over that host's forwarded ports. That
 * is safe, because whoever restores a snapshot controls the whole state anyway. An ordinary `join` inherits nothing,
 * because a joining host can choose any name. Pure.
 */
import { mappingText, type PortRange } from '../../config/ports.ts';
import type { Member } from '../state/members/member.ts';
import type { NodeId } from '../state/members/node-id.ts';
import { isRemoved } from '../state/networks/named-network.ts';
import { type ForwardedPort, isEntry, isTarget } from '../state/ports/forwarded-ports.ts';
import type { ClusterState } from '../state/state.ts';

export interface Successor extends Pick<Member, 'nodeId' | 'name'> {
  readonly dnsName: string | null;
  /** Describes what uses a port range on this host, as in `22/tcp by a program`; null if nothing does. */
  readonly usesOf: (range: PortRange, isTarget: boolean) => string | null;
}

/** What became of the former host's settings. */
export interface Succession {
  /** The forwarded ports of which the new host is now an entry host or a target host. */
  readonly ports: readonly string[];
  /** The settings that the new host has not taken over, each with the command that grants it. */
  readonly missing: readonly { readonly what: string; readonly command: string }[];
}

export interface Takeover {
  /** The state without the predecessor's member record, and with its roles in forwarded ports handed over. */
  readonly state: ClusterState;
  readonly succession: Succession;
}

/** The host that had the new machine's name. After a recovery, only its lease and ports may be left. */
export function predecessorOf(
  state: ClusterState,
  { nodeId, name }: Pick<Member, 'nodeId' | 'name'>,
): NodeId | null {
  const withPorts = state.ports.flatMap(({ on, to }) => (on === 'all' ? to : [...on, ...to]));
  const candidates = [...state.members.keys(), ...withPorts];
  if (candidates.includes(nodeId)) return null;
  return candidates.find((host) => nameOf(state, host) === name) ?? null;
}

export function replaceHost(state: ClusterState, predecessor: NodeId, successor: Successor): Takeover {
  const handovers = state.ports.map((port) => handOver(state, port, predecessor, successor));
  const members = new Map(state.members);
  members.delete(predecessor);
  return {
    state: { ...state, members, ports: handovers.map(({ port }) => port) },
    succession: {
      ports: handovers.filter(({ isTaken }) => isTaken).map(({ port }) => mappingText(port)),
      missing: [
        ...handovers.flatMap(({ missing }) => missing),
        ...otherSettings(state, predecessor, successor),
      ],
    },
  };
}

interface Handover extends Pick<Succession, 'missing'> {
  readonly port: ForwardedPort;
  readonly isTaken: boolean;
}

function handOver(
  state: ClusterState,
  port: ForwardedPort,
  predecessor: NodeId,
  successor: Successor,
): Handover {
  const replaced = (hosts: readonly NodeId[]): readonly NodeId[] =>
    [...new Set(hosts.map((host) => (host === predecessor ? successor.nodeId : host)))].sort();
  const to = replaced(port.to);
  // With `on: 'all'`, a host does not forward a port that it uses itself, so there is no conflict to check.
  if (port.on === 'all' || !isEntry(port, predecessor))
    return { port: { ...port, to }, isTaken: isTarget(port, predecessor), missing: [] };

  const uses = successor.usesOf(port, to.includes(successor.nodeId));
  if (uses === null) return { port: { ...port, on: replaced(port.on), to }, isTaken: true, missing: [] };
  const hosts = `--on ${namesOf(state, port.on)} --to ${namesOf(state, port.to) || 'HOST'}`;
  const missing = {
    what: `forwarded port ${mappingText(port)}, because this host uses ${uses}`,
    command: `tsflannel port add ${mappingText(port)} ${hosts}`,
  };
  const on = port.on.filter((host) => host !== predecessor);
  return { port: { ...port, on, to }, isTaken: false, missing: [missing] };
}

function otherSettings(
  state: ClusterState,
  predecessor: NodeId,
  { name, dnsName }: Successor,
): Succession['missing'] {
  const missing: Succession['missing'][number][] = [];
  for (const network of state.networks.filter((each) => !isRemoved(each))) {
    const { hostAccess = [] } = network;
    if (hostAccess === 'all' || !hostAccess.includes(predecessor)) continue;
    // `hostAccess` may still list removed hosts, which the suggested command must not name.
    const hosts = hostAccess.filter((host) => host === predecessor || state.members.has(host));
    missing.push({
      what: `host access to the network ${network.name}`,
      command: `tsflannel network update ${network.name} --host-access=${namesOf(state, hosts)}`,
    });
  }
  for (const [subnet, host] of state.reservations)
    if (host === predecessor)
      missing.push({
        what: `the reservation of ${subnet}`,
        command: `tsflannel lease rm ${subnet} && tsflannel lease reserve ${subnet} ${name}`,
      });
  const formerDnsName = state.members.get(predecessor)?.dnsName;
  if (formerDnsName !== undefined && dnsName === null)
    missing.push({
      what: `the DNS name ${formerDnsName}`,
      command: `tsflannel agent --dns-name ${formerDnsName}`,
    });
  return missing;
}

function namesOf(state: ClusterState, hosts: readonly NodeId[]): string {
  return hosts
    .map((host) => nameOf(state, host) ?? host)
    .sort()
    .join(',');
}

function nameOf({ members, history }: ClusterState, host: NodeId): string | null {
  const lastPeriod = history.tenures.findLast(({ nodeId, name }) => nodeId === host && name !== null);
  return members.get(host)?.name ?? lastPeriod?.name ?? null;
}
