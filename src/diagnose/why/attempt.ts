/**
 * The conclusion about one address. The first obstacle that is known without a probe counts, and otherwise what the
 * probes have shown. Pure.
 */

import { brokenBridgeCause, brokenBridgeDoubt } from '../../api/problems/bridge-fault.ts';
import { CAUSES, DOUBTS, withFurtherObstacle } from '../../api/problems/conclusions.ts';
import { NETWORK_CAUSES, NETWORK_DOUBTS } from '../../api/problems/network-conclusions.ts';
import type { Conclusion } from '../../api/why.ts';
import { dnsAddressOf } from '../../config/domain.ts';
import { cidrBase } from '../../lib/net/cidr.ts';
import { bridgeFaultAt } from '../../runtime/networks/broken-bridges.ts';
import { networkAt as sliceAt } from '../../services/catalog/container-networks.ts';
import { identify } from '../topology/identify.ts';
import { limitOn, unlistedProjects } from '../topology/projects.ts';
import { conclude } from './conclusion.ts';
import { concludeInSlice, forHost, networkAt, separation } from './named-networks.ts';
import type { Attempt, HostState, Vantage, Way } from './observations.ts';
import { concludePassage, passageFault } from './passage.ts';
import { consideringMissingList, egressDenial, restrictionVerdict } from './restrictions.ts';
import { fixedAddressFault, withoutRoute } from './sender-faults.ts';

type WayOf<Kind> = Extract<Way, { readonly kind: Kind }>;

/** The causes for which no exception to the egress rules is the way out. */
const BEFORE_EGRESS: readonly string[] = [
  'networks-isolated',
  'foreign-route',
  'container-outside-slice',
  'network-unavailable',
];

export function concludeAttempt(vantage: Vantage, attempt: Attempt): Conclusion {
  const { host } = vantage;
  const { way, connection } = attempt;
  const obstacle = obstacleTo(vantage, attempt);
  if (way.kind !== 'cluster') return consideringEgress(host, attempt, obstacle ?? fromPassageProbes(attempt));

  const found = obstacle ?? consideringBridge(host, attempt, fromClusterProbes(host, attempt));
  const conclusion = consideringMissingList(host, connection.ip, found);
  const verdict = restrictionVerdict(host, connection);
  const note = verdict.kind === 'denied' ? '' : verdict.note;
  return { ...conclusion, text: `${conclusion.text} ${note}`.trim() };
}

/**
 * What the agent has to gather for an attempt. A container's probe that is known to fail would only take time, and be
 * recorded as a denial. Before anything is opened for a TCP port, though, it matters whether a server is behind it.
 */
export function neededEvidence(vantage: Vantage, attempt: Attempt): 'probes' | 'listeners' | 'none' {
  const obstacle = obstacleTo(vantage, attempt);
  if (obstacle?.code === 'networks-isolated' || obstacle?.code === 'policy-denied') return 'listeners';
  if (obstacle !== null) return 'none';
  const isDenied = passageDenial(vantage.host, attempt) !== null;
  return isDenied && attempt.connection.port === undefined ? 'none' : 'probes';
}

/** The conclusion that no probe would change; null if there is none. */
function obstacleTo({ host, sender }: Vantage, attempt: Attempt): Conclusion | null {
  const { way, facts } = attempt;
  if (way.kind === 'unrouted') return withoutRoute(way.sender, way.reason, facts);
  if (attempt.isKubernetesService) return NETWORK_DOUBTS.kubernetesService(facts.ip);
  const misplaced = sender && way.route && fixedAddressFault(host, sender.topology, way.route, facts.ip);
  if (misplaced) return misplaced;
  const cutOff = senderBridgeFault(host, attempt);
  if (cutOff !== null) return cutOff;
  return way.kind === 'cluster' ? clusterObstacle(host, attempt, way) : passageObstacle(host, attempt, way);
}

function senderBridgeFault(host: HostState, { connection: { from, ip }, facts }: Attempt): Conclusion | null {
  const fault = from && bridgeFaultAt(host.brokenBridges, from);
  if (!fault) return null;
  const isOnSameBridge = facts.owner.kind === 'own' && bridgeFaultAt(host.brokenBridges, ip) === fault;
  if (isOnSameBridge && !fault.isDown) return brokenBridgeDoubt(host.name, fault);
  return brokenBridgeCause({ host: host.name, side: 'here' }, fault);
}

/** Explains a failed probe by this host's bridge for the network of the address. */
function consideringBridge(host: HostState, { way }: Attempt, probed: Conclusion): Conclusion {
  if (probed.kind === 'works' || way.kind !== 'cluster' || way.subnet === null) return probed;
  const fault = bridgeFaultAt(host.brokenBridges, cidrBase(way.subnet));
  return fault ? brokenBridgeCause({ host: host.name, side: 'here' }, fault) : probed;
}

function clusterObstacle(host: HostState, attempt: Attempt, { subnet }: WayOf<'cluster'>): Conclusion | null {
  const { facts, connection } = attempt;
  const { ip, owner } = facts;
  const apart = separation(host.networks, { ...facts, isInDefault: owner.kind !== 'outside' });
  if (apart !== null) return apart;
  const network = networkAt(host.networks, ip)?.network;
  if (network?.internal && ip === dnsAddressOf(network.range))
    return NETWORK_DOUBTS.dnsServer(ip, `network ${network.name}`);
  const verdict = restrictionVerdict(host, connection);
  if (verdict.kind === 'denied') return verdict.conclusion;
  const isHeld = 'subnet' in owner;
  if (network !== undefined && !isHeld) return NETWORK_CAUSES.noSlice(ip, network.name);
  return isHeld && subnet !== null ? null : conclude(facts);
}

function fromClusterProbes(host: HostState, { facts, connection, isProbed, outage }: Attempt): Conclusion {
  const { ip, from, owner } = facts;
  const network = networkAt(host.networks, ip)?.network;
  if (network === undefined) return conclude(facts, outage);
  if (owner.kind !== 'peer') return concludeInSlice(facts, network.name);
  if (!isProbed) return NETWORK_DOUBTS.untested(ip, connection.port, network.name, owner.name);
  const conclusion = conclude(facts, outage);
  const command = host.accessCommands.get(network.id) ?? null;
  return from === null ? forHost(facts, conclusion, network.name, command) : conclusion;
}

function passageObstacle(host: HostState, attempt: Attempt, way: WayOf<'passage'>): Conclusion | null {
  const { facts, connection } = attempt;
  const { route, passage } = way;
  const { ip, port = null } = connection;
  const { network } = route.endpoint;
  if (passage === null) return NETWORK_DOUBTS.pastHost(ip, network.name, network.driver);
  const { named, gateways } = host.ranges;
  const target = route.isOnLink || gateways.includes(ip) ? undefined : sliceAt(named, ip);
  if (target !== undefined) return NETWORK_CAUSES.isolated(route.source, network.name, ip, target.name);

  if (passage === 'ENETUNREACH' || passage === 'EHOSTUNREACH')
    return CAUSES.noRoute({ host: host.name, side: 'here' });
  if (typeof passage === 'string') return DOUBTS.kernelRejects(host.name, network.device, passage);
  return passageFault(facts, passage, port);
}

function fromPassageProbes({ facts, way, isProbed }: Attempt): Conclusion {
  const passage = way.kind === 'passage' && typeof way.passage === 'object' ? way.passage : null;
  if (passage === null || !isProbed) return NETWORK_DOUBTS.noProbe(facts.ip, facts.network ?? '');
  return concludePassage(facts, passage);
}

/** `behind` is the conclusion without the egress rules, which the host's own probes do not meet. */
function consideringEgress(host: HostState, attempt: Attempt, behind: Conclusion): Conclusion {
  const { way, facts } = attempt;
  const denial = passageDenial(host, attempt);
  if (way.kind !== 'passage' || denial === null || BEFORE_EGRESS.includes(behind.code)) return behind;
  if (denial.kind === 'unknown') return denial;
  if (behind.kind === 'cause') return withFurtherObstacle(denial, behind);
  const silence = `${host.name} itself gets no response from that port, so the entry may not be enough.`;
  const text = facts.port?.state === 'filtered' ? `${denial.text} ${silence}` : denial.text;
  return withOpenNetworks({ ...denial, text }, way);
}

function passageDenial(
  host: HostState,
  { way, connection, isKubernetesService }: Attempt,
): Conclusion | null {
  if (way.kind !== 'passage' || way.passage === null || isKubernetesService) return null;
  return egressDenial(host, limitOn(way.topology, way.route.endpoint), connection);
}

/** A denial must not pass for proof that the sender's whole project is confined. */
function withOpenNetworks(denial: Conclusion, { topology, route }: WayOf<'passage'>): Conclusion {
  const { named } = route.endpoint;
  const { project } = identify(route.endpoint);
  if (named === null || project === null || !unlistedProjects(topology, named, []).includes(project))
    return denial;
  const note = `Project ${project} is not in --egress-projects, so its own networks stay open.`;
  return { ...denial, fix: `${denial.fix} ${note}` };
}
