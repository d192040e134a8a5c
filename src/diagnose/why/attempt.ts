/**
 * Draws the conclusion of `tsflannel why` about one address: the first obstacle that is known without a probe, or else
 * the result of the probes. Pure.
 */

import { brokenBridgeCause, brokenBridgeInconclusive } from '../../api/problems/bridge-fault.ts';
import { acceptAdvice } from '../../api/problems/closed-output.ts';
import { CAUSES, INCONCLUSIVE, withFurtherObstacle } from '../../api/problems/conclusions.ts';
import { NETWORK_CAUSES, NETWORK_INCONCLUSIVE } from '../../api/problems/network-conclusions.ts';
import type { Conclusion } from '../../api/why.ts';
import { dnsAddressOf } from '../../config/domain.ts';
import { cidrBase } from '../../lib/net/cidr.ts';
import { bridgeFaultAt } from '../../runtime/networks/broken-bridges.ts';
import { networkAt as sliceAt } from '../../services/catalog/container-networks.ts';
import { identify } from '../topology/identify.ts';
import { limitOn, unlistedProjects } from '../topology/projects.ts';
import { conclude } from './conclusion.ts';
import { concludeForwarding, forwardingFault } from './forwarding-path.ts';
import { concludeInSlice, forHost, networkAt, separation } from './named-networks.ts';
import type { Attempt, HostState, Origin, Way } from './observations.ts';
import { privateBridgeDenial } from './private-bridges.ts';
import { consideringMissingList, egressDenial, restrictionVerdict } from './restrictions.ts';
import { fixedAddressFault, withoutRoute } from './sender-faults.ts';

type WayOf<Kind> = Extract<Way, { readonly kind: Kind }>;

/** The causes that take precedence over an egress denial, because no exception to the egress rules would fix them. */
const BEFORE_EGRESS: readonly string[] = [
  'networks-isolated',
  'foreign-route',
  'container-outside-slice',
  'network-unavailable',
];

/** The conclusions that are drawn when this host's probe gets no response or is refused. */
const FROM_FAILED_TEST: readonly string[] = ['unknown', 'container-silent', 'port-closed', 'port-filtered'];

export function concludeAttempt(origin: Origin, attempt: Attempt): Conclusion {
  const { host } = origin;
  const { way, connection } = attempt;
  const obstacle = obstacleTo(origin, attempt);
  if (way.kind !== 'cluster')
    return consideringEgress(
      host,
      attempt,
      obstacle ?? consideringOutput(attempt, fromForwardingProbes(attempt)),
    );

  const found =
    obstacle ??
    consideringBridge(host, attempt, consideringOutput(attempt, fromClusterProbes(host, attempt)));
  const conclusion = consideringMissingList(host, connection.ip, found);
  const verdict = restrictionVerdict(host, connection);
  const note = verdict.kind === 'denied' ? '' : verdict.note;
  return { ...conclusion, text: `${conclusion.text} ${note}`.trim() };
}

/**
 * The evidence that the agent has to gather for an attempt. A container's probe that is known to fail is skipped: it
 * would only take time, and be recorded as a denial. If isolation or a policy is the obstacle, the listening sockets
 * are read instead, to check that a server would accept the TCP connection before `why` advises permitting it.
 */
export function neededEvidence(origin: Origin, attempt: Attempt): 'probes' | 'listeners' | 'none' {
  const obstacle = obstacleTo(origin, attempt);
  if (obstacle?.code === 'networks-isolated' || obstacle?.code === 'policy-denied') return 'listeners';
  if (obstacle !== null) return 'none';
  const isDenied = forwardingDenial(origin.host, attempt) !== null;
  return isDenied && attempt.connection.port === undefined ? 'none' : 'probes';
}

/** The conclusion that no probe would change; null if there is none. */
function obstacleTo({ host, sender }: Origin, attempt: Attempt): Conclusion | null {
  const { way, facts } = attempt;
  if (way.kind === 'unrouted') return withoutRoute(way.sender, way.reason, facts);
  if (attempt.isKubernetesService) return NETWORK_INCONCLUSIVE.kubernetesService(facts.ip);
  const misplaced = sender && way.route && fixedAddressFault(host, sender.topology, way.route, facts.ip);
  if (misplaced) return misplaced;
  const cutOff = senderBridgeFault(host, attempt);
  if (cutOff !== null) return cutOff;
  return way.kind === 'cluster'
    ? clusterObstacle(host, attempt, way)
    : forwardingObstacle(host, attempt, way);
}

function senderBridgeFault(host: HostState, { connection: { from, ip }, facts }: Attempt): Conclusion | null {
  const fault = from && bridgeFaultAt(host.brokenBridges, from);
  if (!fault) return null;
  const isOnSameBridge = facts.owner.kind === 'own' && bridgeFaultAt(host.brokenBridges, ip) === fault;
  if (isOnSameBridge && !fault.isDown) return brokenBridgeInconclusive(host.name, fault);
  return brokenBridgeCause({ host: host.name, side: 'here' }, fault);
}

/**
 * Explains a failed probe by this host's rules for outgoing packets. A refused connection is blamed only on a rule that
 * certainly matches, because the port may really be closed.
 */
function consideringOutput({ facts, droppedTest = [] }: Attempt, probed: Conclusion): Conclusion {
  const drops = droppedTest.filter(({ isCertain }) => isCertain || probed.code !== 'port-closed');
  const [first] = drops;
  if (first === undefined || !FROM_FAILED_TEST.includes(probed.code)) return probed;
  return INCONCLUSIVE.testDropped(facts.host, facts.ip, first, acceptAdvice(drops));
}

/** Blames a failed probe on this host's bridge for the target's network, if that bridge is broken. */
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
    return NETWORK_INCONCLUSIVE.dnsServer(ip, `network ${network.name}`);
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
  if (!isProbed) return NETWORK_INCONCLUSIVE.untested(ip, connection.port, network.name, owner.name);
  const conclusion = conclude(facts, outage);
  const command = host.accessCommands.get(network.id) ?? null;
  return from === null ? forHost(facts, conclusion, network.name, command) : conclusion;
}

function forwardingObstacle(host: HostState, attempt: Attempt, way: WayOf<'forwarding'>): Conclusion | null {
  const { facts, connection } = attempt;
  const { route, path } = way;
  const { ip, port = null } = connection;
  const { network } = route.endpoint;
  if (path === null) return NETWORK_INCONCLUSIVE.pastHost(ip, network.name, network.driver);
  const { named, gateways } = host.ranges;
  const target = route.isOnLink || gateways.includes(ip) ? undefined : sliceAt(named, ip);
  if (target !== undefined) return NETWORK_CAUSES.isolated(route.source, network.name, ip, target.name);

  if (path === 'ENETUNREACH' || path === 'EHOSTUNREACH')
    return CAUSES.noRoute({ host: host.name, side: 'here' });
  if (typeof path === 'string') return INCONCLUSIVE.kernelRejects(host.name, network.device, path);
  return privateBridgeDenial(host, way.topology, path, facts) ?? forwardingFault(facts, path, port);
}

function fromForwardingProbes({ facts, way, isProbed }: Attempt): Conclusion {
  const path = way.kind === 'forwarding' && typeof way.path === 'object' ? way.path : null;
  if (path === null || !isProbed) return NETWORK_INCONCLUSIVE.noProbe(facts.ip, facts.network ?? '');
  return concludeForwarding(facts, path);
}

/**
 * Applies the egress rules to `behind`, the conclusion drawn without them. The probes cannot show these rules, because
 * they come from the host and not from the container.
 */
function consideringEgress(host: HostState, attempt: Attempt, behind: Conclusion): Conclusion {
  const { way, facts } = attempt;
  const denial = forwardingDenial(host, attempt);
  if (way.kind !== 'forwarding' || denial === null || BEFORE_EGRESS.includes(behind.code)) return behind;
  if (denial.kind === 'unknown') return denial;
  if (behind.kind === 'cause') return withFurtherObstacle(denial, behind);
  const silence = `${host.name} itself gets no response from that port, so the entry may not be enough.`;
  const text = facts.port?.state === 'filtered' ? `${denial.text} ${silence}` : denial.text;
  return withOpenNetworks({ ...denial, text }, way);
}

function forwardingDenial(
  host: HostState,
  { way, connection, isKubernetesService }: Attempt,
): Conclusion | null {
  if (way.kind !== 'forwarding' || way.path === null || isKubernetesService) return null;
  return egressDenial(host, limitOn(way.topology, way.route.endpoint), connection);
}

/**
 * Adds a note to an egress denial if the sender's Compose project is not in `--egress-projects`: the project's own
 * networks stay open, so the denial does not prove that the whole project is confined.
 */
function withOpenNetworks(denial: Conclusion, { topology, route }: WayOf<'forwarding'>): Conclusion {
  const { named } = route.endpoint;
  const { project } = identify(route.endpoint);
  if (named === null || project === null || !unlistedProjects(topology, named, []).includes(project))
    return denial;
  const note = `Project ${project} is not in --egress-projects, so its own networks stay open.`;
  return { ...denial, fix: `${denial.fix} ${note}` };
}
