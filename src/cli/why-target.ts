/** Gathers the facts for `why` from the agents. src/diagnose/why/causes.ts draws the conclusion. */

import type { WhyAnswer } from '../api/answers.ts';
import type { Container } from '../api/applications.ts';
import { addressesOf } from '../api/connections.ts';
import { list } from '../api/problems/definition.ts';
import { NO_ADDRESS } from '../api/why.ts';
import { PORT_MAX } from '../config/limits.ts';
import { ContainerIndex, commonNetwork } from '../diagnose/connections/container-index.ts';
import { nearestName } from '../diagnose/connections/name-faults.ts';
import { usesHostNetwork } from '../diagnose/connections/separation.ts';
import {
  allAddressesOf,
  type Case,
  containerMeant,
  isSenderItself,
  type Question,
} from '../diagnose/why/case.ts';
import { concludeCase } from '../diagnose/why/causes.ts';
import { namedNetworkAt, withoutClusterAddress } from '../diagnose/why/container-causes.ts';
import { EXIT, TsflannelError, type UserError, userError } from '../lib/errors.ts';
import { cidrBase, parseCidr } from '../lib/net/cidr.ts';
import { type Ip, ipFamily, parseIp } from '../lib/net/ip.ts';
import { hostNames, isInDomain, normaliseName, splitName } from '../services/catalog/name-grammar.ts';
import { requireOneOwner } from '../services/dns/resolve/ambiguous-name.ts';
import type { Context } from './context.ts';
import { usageError } from './usage-errors.ts';
import { askWhyPort } from './why-port.ts';

/** `NAME`, `NAME:PORT`, `NAME:PORT/udp` or `[IPv6]:PORT`. A DNS name has at most 253 characters and a final dot. */
const TARGET = /^(?:\[([\da-f:.]{1,64})\]|([\w.-]{1,254}))(?::(\d{1,5})(?:\/(tcp|udp))?)?$/i;

/** The errors of a learner, and of an older agent, for which the list of containers has to do. */
const CANNOT_EXAMINE: readonly string[] = ['not-a-voter', 'not-understood', 'not-of-this-host'];

/** Without facts if the target has no address to examine. */
export type WhyReport = Omit<WhyAnswer, 'facts'> & { readonly facts: WhyAnswer['facts'] | null };

/**
 * Examines a target as the user wrote it. `source` is the address or name of the sending container, and `node` the host to test
 * from. Throws TsflannelError.
 */
export async function askWhy(
  context: Context,
  text: string,
  source: string | null,
  node?: string,
): Promise<WhyReport> {
  return await askWhyPort(context, { text, source, node }, () => askWhyAddress(context, text, source, node));
}

async function askWhyAddress(
  context: Context,
  text: string,
  source: string | null,
  node?: string,
): Promise<WhyReport> {
  const question = await identify(context, text, source, node);
  const answer = await examine(context, question, node);
  const conclusion = concludeCase({
    ...question,
    answer,
    targetHost: await hostAt(context, question),
    entered: answer === null ? undefined : await enteredNetwork(context, question, answer),
  });
  const { index, target, client } = question;
  if (conclusion === null) {
    const nobody = index.unknownName(target, client);
    const mayBeExternal = target.includes('.') && !isInDomain(target);
    const hint = mayBeExternal ? ' If it is an external name, give its address.' : '';
    throw usageError(nobody.text, nobody.fix + hint);
  }
  const hasFacts = answer !== null && (answer.facts.ip !== NO_ADDRESS || target === NO_ADDRESS);
  const report = hasFacts ? { ...answer, conclusion } : { facts: null, conclusion };
  const canSend = client === undefined || isHostProgram(client) || senderAddress(question) !== null;
  return canSend ? report : withoutSender(index, client, report);
}

/** Finds the containers that the arguments mean. Throws TsflannelError. */
async function identify(
  context: Context,
  text: string,
  source: string | null,
  node?: string,
): Promise<Question> {
  const { name: target, port, protocol } = parseTarget(text);
  const fromIp = parseIp(source ?? '');
  let listFailure: string | null = null;
  const listed = await context.ask('applications', { withConnections: false }).catch((error: Error) => {
    // Without the list of containers the network can still be examined, but no sender can be found by its name.
    if (source !== null && !fromIp) throw error;
    listFailure = error.message;
    return { hosts: [], containers: [] };
  });
  const index = new ContainerIndex(listed);
  const [sender] = source === null ? [] : fromIp ? index.find(fromIp) : [senderNamed(index, source, node)];
  const client = sender && index.networkOwnerOf(sender);
  const meant = containerMeant(index, target, client);
  return { index, listFailure, target, port, protocol, source, client, sender, meant };
}

/** Has the sender's host examine the target. Null if there is no address to examine. Throws TsflannelError. */
async function examine(context: Context, question: Question, node?: string): Promise<WhyAnswer | null> {
  const { target, port, protocol, source, client, sender } = question;
  if (isSenderItself(question)) return null;
  const from = senderAddress(question);
  // The sender's host resolves a name, and may arrive at another address than the expected one.
  const isOnItsHost =
    client !== undefined && !parseIp(source ?? '') && (from !== null || usesHostNetwork(client));
  const senderId = isOnItsHost ? sender?.id : null;
  const isResolvedThere = (from !== null || Boolean(senderId)) && !parseIp(target);
  const expected = await expectedAddress(context, question, from);
  if (expected === undefined && !isResolvedThere) return null;

  const params = {
    ip: expected ?? NO_ADDRESS,
    from,
    ...(port && (protocol === 'udp' ? { udpPort: port } : { port })),
    ...(isResolvedThere && { name: target }),
    ...(senderId && { client: senderId }),
  };
  const host = isOnItsHost ? client.node.id : node;
  const request = host ? context.ask('hostWhy', { ...params, node: host }) : context.ask('why', params);
  const answer = await request.catch((error: unknown) => {
    const isOutsideCluster = client !== undefined && addressesOf(client).length === 0;
    const listMayTell = expected === undefined || (isOutsideCluster && question.meant !== undefined);
    if (listMayTell && error instanceof TsflannelError && CANNOT_EXAMINE.includes(error.refusal.code))
      return null;
    throw error;
  });
  if (answer === null || (answer.facts.ip === NO_ADDRESS && isResolvedThere && !answer.facts.lookup))
    return null;
  const { here, port: tcpResult, udpPort } = answer.facts;
  const isPortIgnored = protocol === 'udp' ? udpPort === undefined : here !== null && tcpResult === undefined;
  if (port !== undefined && isPortIgnored) throw new TsflannelError(agentTooOld(protocol));
  return answer;
}

/** Any address tells its host which container is meant. Agents up to 0.4.0 need the one that faces the target. */
function senderAddress({ source, client, meant }: Question): Ip | null {
  const own = client === undefined ? [] : [...addressesFor(client, meant), ...allAddressesOf(client)];
  return parseIp(source ?? '') ?? own[0] ?? null;
}

async function expectedAddress(
  context: Context,
  question: Question,
  from: Ip | null,
): Promise<Ip | undefined> {
  const { target, client, meant } = question;
  const literal = parseIp(target);
  if (literal !== undefined) return literal;
  const addresses =
    client && meant && !usesHostNetwork(client) ? addressesFor(meant, client) : await lookUp(context, target);
  return addresses.find((each) => from === null || ipFamily(each) === ipFamily(from)) ?? addresses[0];
}

/** The addresses of a container on the cluster's network that it shares with the other one, or else on all. */
function addressesFor(container: Container, other?: Container): readonly Ip[] {
  const network = other && commonNetwork(container, other);
  return network && network.kind !== 'local' ? network.addresses : addressesOf(container);
}

/** The host that the target is a name or the address of, if a container or a port is asked about. */
async function hostAt(context: Context, question: Question): Promise<string | undefined> {
  const { target, port, source, meant } = question;
  if ((source === null && port === undefined) || meant !== undefined || isSenderItself(question))
    return undefined;
  // With a damaged database there are no leases, but addresses can still be examined.
  const { data: leases } = await context.ask('leases', {}).catch(() => ({ data: [] }));
  return leases.find(({ nodeName, publicIp }) => publicIp === target || hostNames(nodeName).includes(target))
    ?.nodeName;
}

/** A host needs no access for the addresses of its own containers, but does for their names and services. */
async function enteredNetwork(
  context: Context,
  { index, target, client }: Question,
  { facts, service }: WhyAnswer,
): Promise<Case['entered']> {
  if (client === undefined || !usesHostNetwork(client)) return undefined;
  const needsAccess = facts.owner.kind === 'peer' || (!parseIp(target) && facts.lookup === undefined);
  const network = service?.network ?? (needsAccess ? namedNetworkAt(index, facts.ip) : undefined);
  return network === undefined ? undefined : await context.ask('networkInspect', { network });
}

function isHostProgram(client: Container): boolean {
  return usesHostNetwork(client) && client.state === 'running';
}

/** For a sender without an address, which may have exited because of the very fault. Throws TsflannelError. */
function withoutSender(index: ContainerIndex, client: Container, report: WhyReport): WhyReport {
  const ofSender = withoutClusterAddress(index, client);
  const state = ofSender?.text ?? `${client.name} has no address.`;
  const { conclusion } = report;
  if (conclusion.kind !== 'cause') throw usageError(`--from: ${state}`, ofSender?.fix);
  return { ...report, conclusion: { ...conclusion, text: `${conclusion.text} ${state}` } };
}

/** The container of this name, if possible one with an address on the host `node`. Throws TsflannelError. */
function senderNamed(index: ContainerIndex, name: string, node?: string): Container {
  const all = index.find(name);
  const having = (addresses: (one: Container) => readonly Ip[]): readonly Container[] =>
    all.filter((one) => addresses(index.networkOwnerOf(one)).length > 0);
  const inCluster = having(addressesOf);
  const running = inCluster.length > 0 ? inCluster : having(allAddressesOf);
  const candidates = running.length > 0 ? ofOneProject(name, running) : all;
  const sender =
    candidates.find((one) => one.node.name === node) ??
    candidates.find(({ stale }) => !stale) ??
    candidates[0];
  if (sender !== undefined) return sender;
  const meant = nearestName(name, index.containers, []);
  throw usageError(
    `--from: No running container on the cluster's networks is named "${name}".`,
    meant === undefined ? 'List the containers with "tsflannel ps".' : `Did you mean ${meant}?`,
  );
}

/** A container's own name comes before a Compose service, because it has no other. Throws TsflannelError. */
function ofOneProject(name: string, senders: readonly Container[]): readonly Container[] {
  const typed = normaliseName(name);
  const exact = senders.filter((one) => [typed, splitName(typed)[0]].includes(one.name.toLowerCase()));
  const meant = exact.length > 0 ? exact : senders;
  if (new Set(meant.map(({ project }) => project)).size === 1) return meant;
  const choices = list(meant.map((one) => `${one.name}.${one.node.name}`));
  const text = `Containers in several Compose projects are named ${name}.`;
  throw TsflannelError.of('name-ambiguous', EXIT.usage, text, `Use one of these names: ${choices}.`);
}

function agentTooOld(protocol: string): UserError {
  const text = `The running agent is an older version that cannot test ${protocol === 'udp' ? 'UDP ' : ''}ports.`;
  return userError('not-understood', EXIT.failed, text, 'Restart the agent, or leave out the port.');
}

/** `name` is an address, or a name in lower case. Throws TsflannelError. */
function parseTarget(text: string): Pick<Question, 'port' | 'protocol'> & { readonly name: string } {
  const bare = parseIp(text);
  if (bare !== undefined) return { name: bare, port: undefined, protocol: 'tcp' };
  const [, bracketed, name = bracketed, digits, suffix] = TARGET.exec(text) ?? [];
  const port = digits === undefined ? undefined : Number(digits);
  if (name === undefined || (port !== undefined && (port < 1 || port > PORT_MAX)))
    throw usageError(
      `${JSON.stringify(text.slice(0, 128))} is not an address or name with an optional port (1 to ${PORT_MAX}).`,
      'Examples: 10.5.42.7, db, db:5432, dns:53/udp, [fd05::2]:80.',
    );
  const literal = parseIp(name);
  if (literal === undefined && (bracketed !== undefined || /^[\d.]+$/.test(name)))
    throw usageError(`"${name}" is not a valid IP address.`, 'Example: "tsflannel why 10.5.42.7".');
  const protocol = suffix?.toLowerCase() === 'udp' ? 'udp' : 'tcp';
  return { name: literal ?? normaliseName(name), port, protocol };
}

/** The addresses of the container with this name, or else the first address of each subnet of the host. */
async function lookUp(context: Context, name: string): Promise<readonly Ip[]> {
  const entries = await context.ask('names', { name, withUnreachable: true });
  requireOneOwner(name, entries);
  const [entry] = entries;
  if (entry && entry.kind !== 'host') return entry.addresses.flatMap((address) => parseIp(address) ?? []);
  const host = (entry?.nodeName ?? name).toLowerCase();
  const { data: leases } = await context.ask('leases', {});
  return leases
    .filter(
      ({ nodeName, state }) =>
        nodeName.toLowerCase() === host && state !== 'draining' && state !== 'reserved',
    )
    .flatMap(({ subnet, ipv6Subnet }) => [subnet, ipv6Subnet].flatMap((each) => parseCidr(each ?? '') ?? []))
    .map(cidrBase);
}
