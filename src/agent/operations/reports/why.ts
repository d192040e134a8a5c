/** `why` in the agent: gathers what src/diagnose/why/observations.ts describes, and concludes nothing itself. */

import type { WhyAnswer } from '../../../api/answers.ts';
import type { Params } from '../../../api/protocol.ts';
import { EXAMINED_MAX, NO_ADDRESS } from '../../../api/why.ts';
import { answerWhy } from '../../../diagnose/why/answer.ts';
import { neededEvidence } from '../../../diagnose/why/attempt.ts';
import { isKubernetesService } from '../../../diagnose/why/kubernetes-services.ts';
import type {
  Attempt,
  Connection,
  Destination,
  Observations,
  Origin,
  Query,
} from '../../../diagnose/why/observations.ts';
import { hostsFileAddresses, resolve } from '../../../diagnose/why/sender-lookup.ts';
import { type Ip, ipFamily } from '../../../lib/net/ip.ts';
import type { LocalParts } from '../../extras/agent-parts.ts';
import { listenersAt } from '../../extras/listeners.ts';
import { observeQuery, observeQueryOfHost } from '../../extras/resolve-as.ts';
import { listServices } from '../../extras/service-list.ts';
import type { RunningAgent } from '../operation.ts';
import { locate, survey } from './why-address.ts';
import { observeHost } from './why-host.ts';
import { listenersOfServer, probe } from './why-probes.ts';
import { observeSender } from './why-sender.ts';

export async function why(
  agent: RunningAgent,
  request: Params<'why'>,
  signal: AbortSignal,
): Promise<WhyAnswer> {
  return answerWhy(await observe(agent, request, signal));
}

async function observe(
  agent: RunningAgent,
  request: Params<'why'>,
  signal: AbortSignal,
): Promise<Observations> {
  const { ip, from } = request;
  const [host, sender] = await Promise.all([observeHost(agent), observeSender(agent, request, signal)]);
  const origin = { host, sender };
  const query = queryOf(agent, origin, request);
  const resolution = sender && query && resolve(host, sender, query, ipFamily(ip));
  const resolved = resolution?.lookup.addresses.slice(0, EXAMINED_MAX) ?? [];
  const hasNothingToExamine =
    resolution?.obstacle || (query !== null && resolved.length === 0 && ip === NO_ADDRESS);

  const examine = (address: Ip): Promise<Destination> =>
    observeDestination(agent, origin, { ...request, ip: address }, signal);
  const addresses = resolved.length > 0 ? resolved : [ip];
  const destinations = hasNothingToExamine ? [] : await Promise.all(addresses.map(examine));
  const shown = resolved[0] ?? (resolution?.obstacle?.kind === 'unknown' ? NO_ADDRESS : ip);
  return { ...origin, request, query, destinations, untested: locate(agent, { ip: shown, from }) };
}

function queryOf(
  agent: LocalParts,
  { host, sender }: Origin,
  { ip, from, name }: Params<'why'>,
): Query | null {
  if (sender === null || !name) return null;
  // A container in the host's network has no address. Beyond its hosts file, it resolves names as the host's programs do.
  const asksAsHost = from === null && hostsFileAddresses(sender, name).length === 0;
  return asksAsHost ? observeQueryOfHost(agent, name, ipFamily(ip)) : observeQuery(agent, host, sender, name);
}

/** Examines a destination address, or for a service the replicas that get connections. */
async function observeDestination(
  agent: RunningAgent,
  origin: Origin,
  connection: Connection,
  signal: AbortSignal,
): Promise<Destination> {
  const service = listServices(agent).find(({ address }) => address === connection.ip);
  const replicas = service?.replicas.filter(({ active }) => active).slice(0, EXAMINED_MAX) ?? [];
  const addresses = replicas.length > 0 ? replicas.map(({ address }) => address) : [connection.ip];
  const attempts = addresses.map((ip) => observeAttempt(agent, origin, { ...connection, ip }, signal));
  return { service, attempts: await Promise.all(attempts) };
}

async function observeAttempt(
  agent: RunningAgent,
  origin: Origin,
  connection: Connection,
  signal: AbortSignal,
): Promise<Attempt> {
  const surveyed = await survey(agent, origin, connection);
  const isOfContainers =
    'subnet' in surveyed.facts.owner || origin.sender?.topology.endpointAt(connection.ip);
  if (!isOfContainers && (await isKubernetesService(agent.network.system, connection.ip)))
    return { ...surveyed, isKubernetesService: true };
  const needed = neededEvidence(origin, surveyed);
  if (needed === 'none') return surveyed;
  if (needed === 'listeners') {
    const listeners = await listenersOfServer(agent, surveyed, signal);
    return { ...surveyed, ...(listeners && { listeners }) };
  }
  const attempt = await probe(agent, origin.host, surveyed, signal);
  const { ip, port, there } = attempt.facts;
  if (port?.state !== 'closed') return attempt;
  const listeners = there?.kind === 'view' ? there.view.listeners : listenersAt(agent, ip, [port.number]);
  return { ...attempt, ...(listeners && { listeners }) };
}
