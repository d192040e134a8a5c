/** `why` in the agent: finds the addresses that the target means to the sender, and examines each. */
import type { WhyAnswer } from '../../../api/answers.ts';
import { NETWORK_CAUSES } from '../../../api/problems/network-conclusions.ts';
import type { Params } from '../../../api/protocol.ts';
import { EXAMINED_MAX, NO_ADDRESS } from '../../../api/why.ts';
import { type Ip, ipFamily } from '../../../lib/net/ip.ts';
import type { RunningAgent } from '../operation.ts';
import { listenersAt } from './listeners.ts';
import { lookUpAs, unresolvedFor } from './resolve-as.ts';
import { listServices } from './services.ts';
import { examineAddress, locate } from './why-address.ts';
import { examineFrom, senderAt } from './why-sender.ts';

type Examine = (ip: Ip) => Promise<WhyAnswer>;

export async function why(
  agent: RunningAgent,
  params: Params<'why'>,
  signal: AbortSignal,
): Promise<WhyAnswer> {
  const { name, from, ip: expected } = params;
  const sender = senderAt(agent, from);
  const examine: Examine = async (ip) => {
    const answer = sender
      ? await examineFrom(agent, sender, { ...params, ip }, signal)
      : await examineAddress(agent, { ...params, ip }, signal);
    return withListeners(agent, answer);
  };
  if (name === undefined || sender === null) return await examineService(agent, expected, examine);

  const lookup = lookUpAs(agent, sender, name, ipFamily(expected));
  const withLookup = (answer: WhyAnswer): WhyAnswer => ({ ...answer, facts: { ...answer.facts, lookup } });
  const addresses = lookup.addresses.slice(0, EXAMINED_MAX);
  const answers = await Promise.all(addresses.map((ip) => examineService(agent, ip, examine)));
  const worst = worstOf(answers);
  if (worst !== undefined) return withLookup(worst);

  // What keeps the sender from the address usually explains the missing name too.
  const direct = expected === NO_ADDRESS ? null : await examineService(agent, expected, examine);
  if (direct?.conclusion.kind === 'cause') return withLookup(direct);
  const reachable = direct?.conclusion.kind === 'works' ? expected : null;
  const conclusion = unresolvedFor(agent, sender, name, reachable);
  return withLookup({ ...(direct ?? locate(agent, params)), conclusion });
}

/** For a service, examines the replicas that get connections. */
async function examineService(agent: RunningAgent, ip: Ip, examine: Examine): Promise<WhyAnswer> {
  const service = listServices(agent).find(({ address }) => address === ip);
  const replicas = service?.replicas.filter(({ active }) => active).slice(0, EXAMINED_MAX) ?? [];
  const answers = await Promise.all(replicas.map(({ address }) => examine(address)));
  const answer = worstOf(answers) ?? (await examine(ip));
  if (service === undefined) return answer;
  // No host holds the address of a service.
  const isEmpty = answer.conclusion.code === 'no-lease';
  return { ...answer, service, ...(isEmpty && { conclusion: NETWORK_CAUSES.noReplica(service.name) }) };
}

/** The first that fails, with the addresses that work. */
function worstOf(answers: readonly WhyAnswer[]): WhyAnswer | undefined {
  const failed = answers.find(({ conclusion }) => conclusion.kind !== 'works');
  const working = answers
    .filter(({ conclusion }) => conclusion.kind === 'works')
    .map(({ facts }) => facts.ip);
  if (failed === undefined || working.length === 0) return failed ?? answers[0];
  return { ...failed, facts: { ...failed.facts, working } };
}

function withListeners(agent: RunningAgent, answer: WhyAnswer): WhyAnswer {
  const { ip, port, there } = answer.facts;
  if (port?.state !== 'closed') return answer;
  const listeners = there?.kind === 'view' ? there.view.listeners : listenersAt(agent, ip, [port.number]);
  return { ...answer, ...(listeners && { listeners }) };
}
