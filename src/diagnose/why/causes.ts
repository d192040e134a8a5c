/**
 * The conclusion of `tsflannel why`: the first of one ordered list of causes that applies. Each reads only the
 * gathered facts, and never another's result. Pure.
 */

import type { Container } from '../../api/applications.ts';
import { exactNameAdvice } from '../../api/bypasses.ts';
import type { CauseCode } from '../../api/problems/cause-codes.ts';
import { cause, unknown, withFurtherObstacle } from '../../api/problems/conclusions.ts';
import {
  containerFault,
  containerWithSharedMac,
  detachedContainer,
  unresponsiveContainer,
} from '../../api/problems/container-conclusions.ts';
import { list } from '../../api/problems/definition.ts';
import { NETWORK_CAUSES, NETWORK_INCONCLUSIVE } from '../../api/problems/network-conclusions.ts';
import { SENDER_CAUSES, SENDER_INCONCLUSIVE } from '../../api/problems/sender-conclusions.ts';
import type { Conclusion } from '../../api/why.ts';
import { DOMAIN } from '../../config/domain.ts';
import { type Ip, ipFamily, parseIp } from '../../lib/net/ip.ts';
import { DEFAULT_BRIDGE } from '../../runtime/names.ts';
import { isInDomain, qualifiersOf, splitName } from '../../services/catalog/name-grammar.ts';
import { missingServiceFix } from '../connections/name-faults.ts';
import { commonNetwork } from '../connections/name-scope.ts';
import { refusal } from '../connections/refusal.ts';
import { separated, usesHostNetwork } from '../connections/separation.ts';
import {
  completeJoinAdvice,
  nameForPrograms,
  serverFault,
  withBothFixedAddresses,
} from './connection-advice.ts';
import { loopbackConclusion, namedNetworkAt, withoutClusterAddress } from './container-causes.ts';
import {
  allAddressesOf,
  examinedContainer,
  type GatheredFacts,
  isSenderItself,
  isUnresolved,
  publishedOnTarget,
  strayDependencyText,
} from './gathered-facts.ts';
import { notesOn } from './notes.ts';
import { absentHost, hostForLocalClient, multicast, unresolvedHost } from './target-causes.ts';

type Cause = (facts: GatheredFacts) => Conclusion | null;

const CAUSES: readonly Cause[] = [
  // Targets that no sender can reach
  multicast,
  absentHost,
  // The sender
  loopback,
  unlistedSender,
  senderWithoutAddress,
  noHostAccess,
  outsideForHost,
  unknownRoute,
  // The name
  unresolvedNeighbour,
  noReplica,
  outdatedName,
  pinnedName,
  nameForHost,
  fixedAddress,
  hostBeyondInternal,
  hostForLocalClient,
  unresolvedHost,
  dottedHostname,
  unresolvedName,
  unlistedName,
  cutOffSender,
  shadowedName,
  strayDependency,
  nameOfOtherProject,
  // The networks
  addressOfOtherHost,
  noCommonNetwork,
  addressOnOtherNetwork,
  // The receiver
  containerState,
  sharedMac,
  detachedEnd,
  refusedPort,
  refusedPublishedPort,
  deniedInVain,
  // The routes, rules and probes
  packets,
];

/** The results of probes that the state of the container explains better. */
const SYMPTOMS: readonly (CauseCode | 'unknown')[] = [
  'nobody-here',
  'nobody-there',
  'container-silent',
  'port-closed',
  'port-filtered',
  'unknown',
];

/** The first conclusion that applies, with its notes; null if the target is a name that nobody has. */
export function concludeCase(facts: GatheredFacts): Conclusion | null {
  for (const find of CAUSES) {
    const found = find(facts);
    if (found === null) continue;
    const conclusion = withBothFixedAddresses(found, facts);
    const text = [conclusion.text, ...notesOn(facts, conclusion)].join(' ');
    return dependsOnClient(facts) ? unknown(text, conclusion.fix) : { ...conclusion, text };
  }
  return null;
}

/**
 * Whether the outcome depends on the client. If only some addresses of a name fail, a client that tries them all
 * connects. With a service address the client cannot choose the replica.
 */
function dependsOnClient({ answer }: GatheredFacts): boolean {
  return answer?.facts.working !== undefined && answer.service === undefined;
}

function hasResult({ answer }: GatheredFacts, codes: readonly (CauseCode | 'unknown')[]): boolean {
  return codes.some((code) => code === answer?.conclusion.code);
}

function loopback(facts: GatheredFacts): Conclusion | null {
  const { index, target, source, client } = facts;
  return source !== null && isSenderItself(facts) ? loopbackConclusion(index, target, source, client) : null;
}

/**
 * The conclusion for a sender that the runtime does not list, such as a pod. Only its packets to the cluster's
 * addresses can be examined.
 */
function unlistedSender(facts: GatheredFacts): Conclusion | null {
  const { target, targetHost, source, client, answer } = facts;
  if (source === null || client !== undefined || answer?.facts.client !== undefined) return null;
  const needsResolver = !parseIp(target) && targetHost === undefined;
  return needsResolver || hasResult(facts, ['outside']) ? SENDER_INCONCLUSIVE.unlisted(source, target) : null;
}

/**
 * The conclusion for a client without an address. The probes came from the host, so they do not show what
 * separates the two containers.
 */
function senderWithoutAddress({ index, client, meant, answer }: GatheredFacts): Conclusion | null {
  if (client === undefined || meant === undefined || allAddressesOf(client).length > 0) return null;
  // For a client with host networking, DNS may have resolved the name to another container than `meant`.
  if (usesHostNetwork(client) && answer?.facts.lookup?.addresses.length) return null;
  return withoutClusterAddress(index, meant, client);
}

function noHostAccess(facts: GatheredFacts): Conclusion | null {
  const { index, target, client, meant, entered } = facts;
  if (client === undefined || entered === undefined) return null;
  const { name, hostAccess = [] } = entered;
  if (hostAccess === 'all' || hostAccess.includes(client.node.name)) return null;
  const fullName = parseIp(target) ? null : nameForPrograms(facts, name);
  const closed = NETWORK_CAUSES.noHostAccess(client.name, client.node.name, name, hostAccess, fullName);
  const fault = serverFault(facts);
  if (fault !== null) return withFurtherObstacle(closed, fault);
  if (meant === undefined || meant.removed) return closed;
  const narrower = completeJoinAdvice(separated(client, meant, index.containers), facts, meant);
  return { ...closed, fix: `${narrower.fix} ${closed.fix}` };
}

function outsideForHost(facts: GatheredFacts): Conclusion | null {
  const { client, target } = facts;
  if (client === undefined || !usesHostNetwork(client) || !hasResult(facts, ['outside'])) return null;
  return NETWORK_INCONCLUSIVE.outsideForHost(target);
}

/**
 * The conclusion if the client's agent cannot determine the client's route. An agent that cannot query its
 * container runtime knows only the cluster's networks.
 */
function unknownRoute(facts: GatheredFacts): Conclusion | null {
  const { index, target, targetHost, client, answer } = facts;
  if (client === undefined || answer?.facts.from == null) return null;
  if (answer.facts.network !== undefined || answer.facts.lookup !== undefined) return null;
  const onLocal: Container = { ...client, networks: client.networks.filter(({ kind }) => kind === 'local') };
  const isNeighbour = !parseIp(target) && index.find(target).some((one) => commonNetwork(onLocal, one));
  const mayLeaveElsewhere =
    client.networks.length > 1 && hasResult(facts, ['egress-denied', 'network-internal']);
  const isHost = targetHost !== undefined && hasResult(facts, ['networks-isolated']);
  const isUntested = isNeighbour || mayLeaveElsewhere || isHost || hasResult(facts, ['outside']);
  return isUntested ? NETWORK_INCONCLUSIVE.unknownRoute(client.name, client.node.name) : null;
}

/**
 * The conclusion if the name of a container that shares a network with the sender does not resolve. It relies on the
 * sender's host, because the list of containers lacks the aliases on that host's local networks.
 */
function unresolvedNeighbour({ target, answer }: GatheredFacts): Conclusion | null {
  if (answer === null) return null;
  const { ip, lookup } = answer.facts;
  if (lookup?.resolver === 'runtime' && lookup.addresses.length === 0)
    return SENDER_INCONCLUSIVE.otherFamily(target, ipFamily(ip));
  return lookup?.skipsRuntime ? answer.conclusion : null;
}

function noReplica(facts: GatheredFacts): Conclusion | null {
  const { index, target, client, meant, answer } = facts;
  if (answer?.service && hasResult(facts, ['no-replica']))
    return answer.service.replicas.length > 0
      ? answer.conclusion
      : index.noReplica(answer.service.name, client);
  const isDown = meant?.replicaOf === target && allAddressesOf(meant).length === 0;
  return isDown && isUnresolved(facts) ? index.noReplica(target, client) : null;
}

/** The conclusion if the cluster's DNS or a service leads to an address that now belongs to another container. */
function outdatedName({ index, target, answer }: GatheredFacts): Conclusion | null {
  if (answer === null || answer.facts.lookup?.resolver === 'runtime') return null;
  const { facts, service } = answer;
  if (service === undefined) return parseIp(target) ? null : index.misdirection(target, [facts.ip]);
  const active = service.replicas.filter((replica) => replica.active).map(({ address }) => address);
  return index.misdirection(service.name, active);
}

/** The conclusion for an entry of the client's hosts file that hides the container of that name. */
function pinnedName({ index, target, client, meant, answer }: GatheredFacts): Conclusion | null {
  if (!answer?.facts.lookup?.isFromHostsFile || client === undefined) return null;
  // Only the sender's host knows the aliases on its local networks.
  const { hiddenNeighbour } = answer.facts.lookup;
  const hidden = meant ?? (hiddenNeighbour && index.on(client.node.id, hiddenNeighbour));
  const { facts, conclusion } = answer;
  if (!hidden || conclusion.kind === 'works' || allAddressesOf(hidden).includes(facts.ip)) return null;
  const text = `${conclusion.text} That is not the address of ${hidden.name}.`;
  const removal = `Recreate ${client.name} without the entry for ${target} in extra_hosts (--add-host).`;
  // Without the entry, the name could lead to another project.
  const hasNamesake = index
    .find(target, client)
    .some((one) => one.project !== hidden.project && !one.removed && commonNetwork(one, client));
  const fix = hasNamesake ? `${removal} ${exactNameAdvice(hidden.name)}` : removal;
  return conclusion.kind === 'cause' ? cause('name-outdated', text, fix) : unknown(text, fix);
}

/**
 * The conclusion for a target whose static address is outside its host's part ("slice") of a named network. Only the
 * agent of that host knows such an address.
 */
function fixedAddress(facts: GatheredFacts): Conclusion | null {
  const { index, client, meant, answer } = facts;
  const isUnheld = hasResult(facts, ['no-lease', 'nobody-there']);
  for (const container of index.containers) {
    for (const { name, outsideSlice } of container.networks) {
      if (outsideSlice === undefined || (client && !client.networks.some((each) => each.name === name)))
        continue;
      const isAsked = isUnresolved(facts)
        ? container === meant
        : isUnheld && outsideSlice.address === answer?.facts.ip;
      if (isAsked) return SENDER_CAUSES.outsideSlice(container.name, container.node.name, name, outsideSlice);
    }
  }
  return null;
}

/**
 * The conclusion for a name that a client with host networking may not resolve. Such a client can rely only
 * on full names, and on a named network only on the name that includes the network.
 */
function nameForHost(facts: GatheredFacts): Conclusion | null {
  const { index, target, client, answer } = facts;
  if (client?.state !== 'running' || !usesHostNetwork(client)) return null;
  if (parseIp(target) || answer?.conclusion.kind !== 'works' || answer.facts.lookup) return null;
  const { ip } = answer.facts;
  const [label] = splitName(target);
  const network = namedNetworkAt(index, ip)?.toLowerCase();
  if (network === undefined)
    return isInDomain(target) ? null : NETWORK_INCONCLUSIVE.nameForHost(target, ip, `${label}.${DOMAIN}`);
  if (isInDomain(target) && qualifiersOf(target, 'network').includes(network)) return null;
  return {
    ...NETWORK_CAUSES.unresolved(client.name, target, ip),
    fix: `Use ${nameForPrograms(facts, network)}.`,
  };
}

/**
 * The conclusion if the target is a host's name that does not resolve, and the client has only internal networks. DNS
 * is not blamed, because the client would have no route to the host's address anyway.
 */
function hostBeyondInternal(facts: GatheredFacts): Conclusion | null {
  const { target, targetHost, client } = facts;
  const network = client?.networks[0];
  if (targetHost === undefined || client === undefined || network === undefined) return null;
  if (!isUnresolved(facts) || !client.networks.every(({ internal }) => internal)) return null;
  return NETWORK_CAUSES.internal(client.name, network.name, target);
}

function dottedHostname(facts: GatheredFacts): Conclusion | null {
  const { index, target, client, meant } = facts;
  if (meant !== undefined || !isUnresolved(facts)) return null;
  const holders = index.containers.filter(({ hostname }) => hostname === target);
  const own = holders.find(({ project }) => client === undefined || project === client.project);
  const holder = own ?? holders.find((each) => client && commonNetwork(each, client));
  if (holder === undefined) return null;
  const network = (client && commonNetwork(holder, client)) ?? holder.networks[0];
  const fault = withoutClusterAddress(index, holder, client);
  if (fault !== null) return completeJoinAdvice(fault, facts, holder);
  const conclusion = NETWORK_CAUSES.dottedHostname(
    target,
    holder.name,
    holder.node.name,
    network?.name ?? 'NETWORK',
  );
  return holder === own ? conclusion : { ...conclusion, fix: `Use the name ${holder.name}.` };
}

function unresolvedName(facts: GatheredFacts): Conclusion | null {
  const { index, target, client, meant, answer } = facts;
  if (!isUnresolved(facts) || meant === undefined) return null;
  const fault = withoutClusterAddress(index, meant, client);
  // On the default bridge, `--link` writes names into /etc/hosts.
  const mayHaveLink = client?.networks.some(({ name }) => name === DEFAULT_BRIDGE);
  const isCertain = answer?.facts.lookup?.resolver === 'cluster' && !mayHaveLink;
  if (fault?.kind === 'unknown' && isCertain) return null;
  if (fault === null)
    return answer?.facts.lookup?.isDnsOff ? answer.conclusion : index.missingName(target, meant, client);
  const conclusion = completeJoinAdvice(fault, facts, meant);
  const isNoNeighbour = fault.code === 'networks-isolated' || meant.removed;
  const mayBeAlias = isNoNeighbour && answer?.facts.lookup?.resolver === 'unknown';
  return client && mayBeAlias ? NETWORK_INCONCLUSIVE.unknownAliases(conclusion, client.name) : conclusion;
}

/** The conclusion for a name that no listed container has, although an unlisted one may. */
function unlistedName(facts: GatheredFacts): Conclusion | null {
  const { index, target, client, answer } = facts;
  if (!isNobody(facts)) return null;
  const nobody = index.unknownName(target, client);
  if (nobody.code !== 'name-unresolved') return nobody;
  if (client === undefined || answer?.facts.lookup?.resolver !== 'unknown') return null;
  return NETWORK_INCONCLUSIVE.unknownAliases(nobody, client.name);
}

function isNobody(facts: GatheredFacts): boolean {
  return isUnresolved(facts) && facts.meant === undefined && facts.targetHost === undefined;
}

/**
 * Keeps the agent's conclusion if the sender has lost its network, because advice to use another name would not help.
 */
function cutOffSender(facts: GatheredFacts): Conclusion | null {
  const isMisplaced = facts.client?.networks.some(({ outsideSlice }) => outsideSlice !== undefined);
  const isCutOff =
    hasResult(facts, ['no-route-here']) || (isMisplaced && hasResult(facts, ['container-outside-slice']));
  return isCutOff ? packets(facts) : null;
}

/**
 * Advises the exact name if the target resolves to another project's container, and not to the client's own of the same
 * name. Permitting that connection would be the wrong fix.
 */
function shadowedName(facts: GatheredFacts): Conclusion | null {
  const { target, answer } = facts;
  const own = answer?.facts.lookup?.shadowed;
  if (own === undefined || answer?.conclusion.kind !== 'cause') return null;
  return { ...answer.conclusion, fix: exactNameAdvice(`${target}.${own.network}`) };
}

/**
 * Replaces the fix if the target is a dependency that the client's project lacks, and its name resolves to another
 * application. That application must not be opened to the client.
 */
function strayDependency(facts: GatheredFacts): Conclusion | null {
  const { target, answer } = facts;
  if (answer?.conclusion.kind !== 'cause' || strayDependencyText(facts) === null) return null;
  return { ...answer.conclusion, fix: missingServiceFix(target) };
}

/**
 * Corrects the conclusion if the name resolves to another project, although the client's project has a container of
 * that name, which is on another host or down.
 */
function nameOfOtherProject(facts: GatheredFacts): Conclusion | null {
  const { index, target, client, answer } = facts;
  const project = client?.project;
  const server = examinedContainer(facts);
  if (!project || !server || server.project === project || !answer?.facts.lookup) return null;
  const { conclusion, service } = answer;
  if (conclusion.kind !== 'cause' || (service && server.sharesService)) return null;
  // With host networking, DNS does not prefer the client's project, so there is nothing to correct.
  if (usesHostNetwork(client) && !answer.facts.lookup.isFromHostsFile) return null;
  const relatives = index.meantBy(client, target).filter((one) => one.project === project);
  const own = relatives.find(({ removed }) => !removed) ?? relatives[0];
  if (own === undefined) return null;
  const fault = index.faultOf(own, client);
  if (fault !== null && fault.code !== 'container-unhealthy') {
    const text = `${fault.text} So the name ${target} leads to ${server.name}: ${conclusion.text}`;
    return completeJoinAdvice({ ...fault, text }, facts, own);
  }
  const [name] = splitName(target);
  // An alias resolves only on its own network, also with the project's name appended.
  const lacksName = index.missingName(name, own, client) !== null;
  const exactName = service || lacksName ? own.name : `${name}.${project}.project.${DOMAIN}`;
  return { ...conclusion, fix: exactNameAdvice(exactName) };
}

/** The conclusion for an address that a container has on a local network of another host than the client's. */
function addressOfOtherHost(facts: GatheredFacts): Conclusion | null {
  const { index, client, answer } = facts;
  if (client === undefined || answer?.facts.owner.kind !== 'outside') return null;
  const { ip, ping, port } = answer.facts;
  if (port?.state === 'closed') return null;
  const isSilent =
    ping?.answered === false
      ? hasResult(facts, ['unknown', 'nobody-here']) || isDeniedAndFiltered(facts)
      : hasResult(facts, ['foreign-route']);
  if (!isSilent || examinedContainer(facts) !== undefined) return null;
  const holders = index.containers.filter((one) => allAddressesOf(one).includes(ip));
  if (holders.length === 0) return null;
  return cause(
    'outside',
    `${ip} is the address of ${list(holders.map(({ name, node }) => `${name} on ${node.name}`))} in a local network, which other hosts cannot reach.`,
    "Use the container's name, and run this command again with it.",
  );
}

function isDeniedAndFiltered(facts: GatheredFacts): boolean {
  return hasResult(facts, ['egress-denied']) && facts.answer?.facts.port?.state === 'filtered';
}

function noCommonNetwork(facts: GatheredFacts): Conclusion | null {
  const { index, client } = facts;
  const server = examinedContainer(facts);
  if (client === undefined || server === undefined || commonNetwork(server, client)) return null;
  if (server.removed || !hasResult(facts, ['networks-isolated'])) return null;
  return completeJoinAdvice(separated(client, server, index.containers), facts, server);
}

/** The conclusion for the server's address on a network that the client is not on, while they share another. */
function addressOnOtherNetwork(facts: GatheredFacts): Conclusion | null {
  const { client, answer } = facts;
  const server = examinedContainer(facts);
  if (client === undefined || server === undefined || answer?.conclusion.code !== 'networks-isolated')
    return null;
  const common = commonNetwork(server, client);
  const asked = server.networks.filter(({ addresses }) => addresses.includes(answer.facts.ip));
  if (common === undefined || commonNetwork({ ...server, networks: asked }, client)) return null;
  const text = `${answer.conclusion.text} ${client.name} and ${server.name} share network ${common.name}.`;
  // Docker resolves no names on its default bridge.
  const isNameless = common.kind === 'local' && common.name === DEFAULT_BRIDGE;
  return cause('networks-isolated', text, `Use ${isNameless ? common.addresses[0] : server.name}.`);
}

/**
 * The conclusion if the server's state explains the result. A paused container even accepts connections. A
 * failing health check keeps nobody from connecting.
 */
function containerState(facts: GatheredFacts): Conclusion | null {
  const server = examinedContainer(facts);
  if (server === undefined) return null;
  const fault = server.unavailable ? facts.index.faultOf(server) : containerFault(server);
  if (fault === null || fault.code === 'container-unhealthy') return null;
  const seemsToWork = facts.answer?.conclusion.kind === 'works' && fault.code === 'container-paused';
  return seemsToWork || hasResult(facts, SYMPTOMS) ? fault : null;
}

/**
 * The conclusion if the client or the server shares its MAC with another container. Each probe then reaches one of
 * the two containers by chance, so its result means nothing.
 */
function sharedMac(facts: GatheredFacts): Conclusion | null {
  const { client, answer } = facts;
  if (answer === null || !(answer.conclusion.kind === 'works' || hasResult(facts, SYMPTOMS))) return null;
  return sharedMacAt(examinedContainer(facts), answer.facts.ip) ?? sharedMacAt(client, answer.facts.from);
}

function sharedMacAt(container: Container | undefined, ip: Ip | null): Conclusion | null {
  if (ip === null || !isRunningAt(container, ip)) return null;
  const other = container.networks.find(({ addresses }) => addresses.includes(ip))?.sameMacAs;
  return other === undefined ? null : containerWithSharedMac(container, other);
}

/** The conclusion for a running container whose address its own host does not find on the bridge. */
function detachedEnd(facts: GatheredFacts): Conclusion | null {
  const { client, answer } = facts;
  if (answer === null) return null;
  const { ip, from, owner, here, ping } = answer.facts;
  // The probes come from the host, so they succeed even if the sender is detached from its bridge.
  const isSenderAbsent =
    owner.kind === 'peer' && here?.presence === 'absent' && answer.conclusion.kind === 'works';
  if (isSenderAbsent && from !== null && isRunningAt(client, from)) return detachedContainer(client, from);

  const server = examinedContainer(facts);
  if (!isRunningAt(server, ip)) return null;
  if (hasResult(facts, ['nobody-here', 'nobody-there'])) return detachedContainer(server, ip);
  // For a local address on a named network the agent only pings, and does not check the bridge's neighbour entry.
  const isSilentInSlice = owner.kind === 'own' && ping?.answered === false && hasResult(facts, ['unknown']);
  return isSilentInSlice ? unresponsiveContainer(server, ip) : null;
}

function isRunningAt(container: Container | undefined, ip: Ip): container is Container {
  if (container === undefined || container.stale || container.removed) return false;
  return container.state === 'running' && allAddressesOf(container).includes(ip);
}

function refusedPort(facts: GatheredFacts): Conclusion | null {
  const { answer, port } = facts;
  const server = examinedContainer(facts);
  if (answer === null || port === undefined || server === undefined || server.stale) return null;
  return hasResult(facts, ['port-closed']) ? refusal(server, answer.facts.ip, port, answer.listeners) : null;
}

/**
 * Advises the container's own name and port if its published port refuses the client. Publishing it on all
 * addresses would open it to the LAN, and an egress exception would not reach it.
 */
function refusedPublishedPort(facts: GatheredFacts): Conclusion | null {
  const { client, answer } = facts;
  const published = publishedOnTarget(facts, 'tcp');
  if (client === undefined || published === undefined || answer?.facts.port?.state !== 'closed') return null;
  if (usesHostNetwork(client) || !hasResult(facts, ['port-closed', 'egress-denied'])) return null;
  const fix = `Use ${published.container.name}:${published.port}, which needs no published port, and run this command again with it.`;
  return { ...answer.conclusion, fix };
}

function deniedInVain(facts: GatheredFacts): Conclusion | null {
  const denial = facts.answer?.conclusion;
  if (denial?.code !== 'policy-denied') return null;
  const fault = serverFault(facts);
  return fault && withFurtherObstacle(denial, fault);
}

function packets(facts: GatheredFacts): Conclusion | null {
  return isNobody(facts) ? null : (facts.answer?.conclusion ?? null);
}
