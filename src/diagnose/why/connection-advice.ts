/**
 * Completes the advice that permits a connection, so that it works when it is followed. If the server is known to refuse
 * the connection, permitting it would not help, so the advice is to fix that first. Pure.
 */
import type { Container } from '../../api/applications.ts';
import { withFurtherObstacle } from '../../api/problems/conclusions.ts';
import { fixedAddressFix } from '../../api/problems/network-advice.ts';
import { publishingAdvice } from '../../api/problems/network-conclusions.ts';
import type { Conclusion } from '../../api/why.ts';
import { DOMAIN } from '../../config/domain.ts';
import { splitName } from '../../services/catalog/name-grammar.ts';
import { EXCLUSIVE_MODES, hasNoWayOut, isOnShared } from '../connections/joining.ts';
import { commonNetwork } from '../connections/name-scope.ts';
import { refusal } from '../connections/refusal.ts';
import { placementAdvice } from '../connections/separation.ts';
import { allAddressesOf, examinedContainer, type GatheredFacts } from './gathered-facts.ts';

/**
 * Extends a conclusion that advises putting the client and `server` on a common network: adds a known fault of the
 * server, or else the name to use there and the alternative of a published port. Other conclusions are returned unchanged.
 */
export function completeJoinAdvice(
  conclusion: Conclusion,
  facts: GatheredFacts,
  server: Container,
): Conclusion {
  const { target, client } = facts;
  if (conclusion.code !== 'networks-isolated' || !client) return conclusion;
  if (placementAdvice([server, client], facts.index.containers) !== null) return conclusion;
  const fault = server === examinedContainer(facts) ? serverFault(facts) : null;
  if (fault !== null) return withFurtherObstacle(conclusion, fault);
  // On the newly joined network the server has another address and none of its aliases, so the target may not work.
  const isOwnService = server.project === client.project && server.service === target;
  const isLasting = isOwnService || server.name.toLowerCase() === target;
  const steps = [
    conclusion.fix,
    ...(isLasting ? [] : [`Use the name ${server.name}.`]),
    ...(mayUsePublishedPort(client, server) ? [publishingAdvice(server.name, server.node.name)] : []),
  ];
  return { ...conclusion, fix: steps.join(' ') };
}

/** Whether the client is on unrestricted private bridges only, and the server on the shared network of another host. */
function mayUsePublishedPort(client: Container, server: Container): boolean {
  const isPlain = client.networks.every(
    ({ kind, name, limited }) => kind === 'local' && !limited && !EXCLUSIVE_MODES.includes(name),
  );
  return isPlain && !hasNoWayOut(client) && isOnShared(server) && client.node.id !== server.node.id;
}

/** A fault that keeps the examined container from accepting the connection and is known without a probe; else null. */
export function serverFault(facts: GatheredFacts): Conclusion | null {
  const { index, answer, port } = facts;
  const server = examinedContainer(facts);
  if (answer === null || server === undefined) return null;
  if (server.state === 'paused') return index.faultOf(server);
  // A server without any open port may be starting, or waiting for the very network that it lacks.
  if (port === undefined || !answer.listeners?.length) return null;
  // A socket on "::" also accepts IPv4 unless it is IPv6-only, which only a probe can tell.
  if (answer.listeners.some((each) => each.port === port && each.address === '::' && !each.stranded))
    return null;
  return refusal(server, answer.facts.ip, port, answer.listeners);
}

/**
 * Extends the advice if both ends have a fixed address outside their host's part of the network. The conclusion names
 * only one address, but the connection needs both corrected.
 */
export function withBothFixedAddresses(conclusion: Conclusion, facts: GatheredFacts): Conclusion {
  const { index, target, client, meant } = facts;
  if (conclusion.code !== 'container-outside-slice' || client === undefined) return conclusion;
  const server = meant ?? index.containers.find((one) => allAddressesOf(one).some((ip) => ip === target));
  if (server === undefined || server === client) return conclusion;
  const own = commonNetwork(client, server)?.outsideSlice;
  const other = commonNetwork(server, client)?.outsideSlice;
  if (own === undefined || other === undefined) return conclusion;
  const both = [
    { ...own, container: client.name },
    { ...other, container: server.name },
  ];
  const text = `${conclusion.text} ${client.name} and ${server.name} both have such an address.`;
  return { ...conclusion, text, fix: fixedAddressFix(both) };
}

/** The only name by which a host's programs reach the target on a named network. */
export function nameForPrograms(facts: GatheredFacts, network: string): string {
  const { index, target, answer } = facts;
  const [label] = splitName(target);
  const holders = index.find(`${label}.${network}`.toLowerCase());
  const isAmbiguous = !answer?.service && new Set(holders.map(({ project }) => project)).size > 1;
  const name = isAmbiguous ? (examinedContainer(facts)?.name ?? label) : label;
  return `${name}.${network}.${DOMAIN}`.toLowerCase();
}
