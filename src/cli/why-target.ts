/** Runs `why` for an address or name with an optional TCP port, and adds what the state of the container explains. */

import type { WhyAnswer } from '../api/answers.ts';
import type { Container } from '../api/applications.ts';
import { addressesOf } from '../api/connections.ts';
import { containerFault } from '../api/problems/container-conclusions.ts';
import { NETWORK_CAUSES } from '../api/problems/network-conclusions.ts';
import type { Conclusion } from '../api/why.ts';
import { PORT_MAX } from '../config/limits.ts';
import { ContainerIndex, commonNetwork } from '../diagnose/connections/container-index.ts';
import { nearestName } from '../diagnose/connections/name-faults.ts';
import { usesHostNetwork } from '../diagnose/connections/separation.ts';
import {
  hostAsTarget,
  inTermsOfContainers,
  loopbackConclusion,
  namedNetworkAt,
  projectsNote,
  withoutClusterAddress,
} from '../diagnose/why/container-causes.ts';
import { EXIT, TsflannelError, type UserError, userError } from '../lib/errors.ts';
import { cidrBase, parseCidr } from '../lib/net/cidr.ts';
import { type Ip, ipFamily, isLoopback, parseIp } from '../lib/net/ip.ts';
import { hostNames, normaliseName } from '../services/catalog/name-grammar.ts';
import { requireOneOwner } from '../services/dns/resolve/ambiguous-name.ts';
import type { Context } from './context.ts';
import { usageError } from './usage-errors.ts';

/** `NAME`, `NAME:PORT` or `[IPv6]:PORT`. A DNS name has at most 253 characters and a final dot. */
const TARGET = /^(?:\[([\da-f:.]{1,64})\]|([\w.-]{1,254}))(?::(\d{1,5}))?$/i;

/** The conclusions about an address that the state of its container explains better. */
const SYMPTOMS = /^(nobody-|container-silent|port-|unknown)/;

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
  const { name, port } = parseTarget(text);
  const literal = parseIp(name);
  const fromIp = parseIp(source ?? '');
  let caveat = '';
  const listed = await context.ask('applications', { withConnections: false }).catch((error: Error) => {
    // Without the list of containers the network can still be examined, but no sender can be found by its name.
    if (source !== null && !fromIp) throw error;
    caveat = ` The state of the containers was not checked: ${error.message}`;
    return { hosts: [], containers: [] };
  });
  const index = new ContainerIndex(listed);
  const [client] = source === null ? [] : fromIp ? index.find(fromIp) : [senderNamed(index, source, node)];
  const [server] = index.find(name, client);
  const lacksAddress = client !== undefined && !fromIp && addressesOf(client).length === 0;
  if (source !== null && (name === 'localhost' || (lacksAddress && literal && isLoopback(literal))))
    return { facts: null, conclusion: loopbackConclusion(index, name, source, client) };
  if (lacksAddress) {
    const fault = server && withoutClusterAddress(index, server, client);
    const isHost = usesHostNetwork(client);
    // A failing health check does not keep a host from connecting.
    if (fault && !(isHost && fault.code === 'container-unhealthy')) return { facts: null, conclusion: fault };
    if (!isHost) return withoutSender(index, client, await askWhy(context, text, null, node));
    const report = await askAsHost(context, index, text, client);
    return client.state === 'running' ? report : withoutSender(index, client, report);
  }
  const [from = null] = fromIp ? [fromIp] : client ? addressesFor(client, server) : [];
  // The sender's host resolves a container's name, and may arrive at another address than this one.
  const isJudged = !literal && client !== undefined && server !== undefined;
  const addresses = isJudged
    ? addressesFor(server, client)
    : literal
      ? [literal]
      : await lookUp(context, name);
  const ip = addresses.find((each) => from === null || ipFamily(each) === ipFamily(from)) ?? addresses[0];
  if (ip === undefined) return { facts: null, conclusion: withoutAddress(index, name, client) };
  const params = { ip, from, ...(port && { port }), ...(isJudged && { name }) };
  const host = fromIp ? node : (client?.node.id ?? node);
  const answer = await (host
    ? context.ask('hostWhy', { ...params, node: host })
    : context.ask('why', params));
  if (port !== undefined && answer.facts.here !== null && answer.facts.port === undefined)
    throw new TsflannelError(agentTooOld());
  if (source !== null && isLoopback(ip))
    return { ...answer, conclusion: loopbackConclusion(index, ip, source, client) };
  const targetHost = listed.hosts.find((each) => hostNames(each.name).includes(name));
  if (targetHost && !server && answer.conclusion.code === 'networks-isolated')
    return { ...answer, conclusion: hostAsTarget(index, targetHost.name, port) };
  const explained = { ...answer, conclusion: inTermsOfContainers(index, name, answer, client) };
  const conclusion =
    misdirection(index, literal ? null : name, answer) ?? withContainerState(index, explained, client);
  if (client && conclusion.kind === 'works') caveat += projectsNote(index, name, client, answer.facts.ip);
  if (!literal && conclusion.kind === 'works') caveat += unconfirmedNote(index, answer.facts.ip);
  if (!literal && source === null) caveat += namesakeNote(index, name, answer.facts.ip);
  return { ...answer, conclusion: { ...conclusion, text: conclusion.text + caveat } };
}

/** The addresses of a container on the network that it shares with the other one, or else on all. */
function addressesFor(container: Container, other?: Container): readonly Ip[] {
  const network = other && commonNetwork(container, other);
  return network && network.kind !== 'local' ? network.addresses : addressesOf(container);
}

/** Throws TsflannelError unless a container has had the name. */
function withoutAddress(index: ContainerIndex, name: string, client?: Container): Conclusion {
  const [server] = index.find(name, client);
  if (server?.replicaOf === name) return index.noReplica(name, client);
  const fault = server && withoutClusterAddress(index, server, client);
  if (fault) return fault;
  const { text, fix } = index.unknownName(name, client);
  throw usageError(text, fix);
}

/** For a sender with the network mode host, which reaches what the programs of its host reach. */
async function askAsHost(
  context: Context,
  index: ContainerIndex,
  text: string,
  client: Container,
): Promise<WhyReport> {
  const host = client.node.name;
  const report = await askWhy(context, text, null, client.node.id);
  const { facts, service, conclusion } = report;
  // A host needs no access for its own containers, but does for any service address.
  const network =
    service?.network ?? (facts?.owner.kind === 'peer' ? namedNetworkAt(index, facts.ip) : undefined);
  if (network !== undefined) {
    const { name, hostAccess = [] } = await context.ask('networkInspect', { network });
    if (hostAccess !== 'all' && !hostAccess.includes(host))
      return { ...report, conclusion: NETWORK_CAUSES.noHostAccess(client.name, host, name, hostAccess) };
  }
  const note = `${client.name} has the network mode host, so it counts as ${host}, where short names of containers do not resolve.`;
  return { ...report, conclusion: { ...conclusion, text: `${conclusion.text} ${note}` } };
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
  const all = index.find(name).map((one) => index.networkOwnerOf(one));
  const running = all.filter((one) => addressesOf(one).length > 0);
  requireOneOwner(name, running);
  const candidates = running.length > 0 ? running : all;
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

/** Compares where a name or service has led with what the containers' own hosts say. */
function misdirection(
  index: ContainerIndex,
  name: string | null,
  { facts, service }: WhyAnswer,
): Conclusion | null {
  if (service === undefined) return name === null ? null : index.misdirection(name, [facts.ip]);
  const active = service.replicas.filter((replica) => replica.active).map(({ address }) => address);
  return index.misdirection(service.name, active);
}

function unconfirmedNote(index: ContainerIndex, ip: Ip): string {
  const [holder] = index.find(ip);
  if (!holder?.stale) return '';
  return ` ${holder.node.name} has not confirmed that ${holder.name} still has this address.`;
}

/** A fault of the container replaces its symptom. A paused one even accepts connections. Other faults are mentioned. */
function withContainerState(
  index: ContainerIndex,
  { facts, conclusion, service }: WhyAnswer,
  client?: Container,
): Conclusion {
  if (service && conclusion.code === 'no-replica') return index.noReplica(service.name, client);
  const [server] = index.find(facts.ip);
  const fault = server && containerFault(server);
  if (!fault) return conclusion;
  const isSymptom =
    conclusion.kind === 'works' ? fault.code === 'container-paused' : SYMPTOMS.test(conclusion.code);
  if (isSymptom && fault.code !== 'container-unhealthy') return fault;
  return server.state === 'running'
    ? { ...conclusion, text: `${conclusion.text} ${fault.text}` }
    : conclusion;
}

/** A stopped container has no DNS name, so without a sender the name may have led to another application's container. */
function namesakeNote(index: ContainerIndex, name: string, ip: Ip): string {
  const [examined] = index.find(ip);
  if (examined === undefined) return '';
  const isOfOtherApplication = (one: Container): boolean =>
    one.networks.some(({ kind }) => kind !== 'local') &&
    (one.project !== examined.project || !commonNetwork(one, examined));
  const [fault] = index
    .find(name)
    .filter(isOfOtherApplication)
    .flatMap((one) => containerFault(one) ?? []);
  return fault ? ` The name also belongs to another application: ${fault.text}` : '';
}

function agentTooOld(): UserError {
  const text = 'The running agent is an older version that cannot test ports.';
  return userError('not-understood', EXIT.failed, text, 'Restart the agent, or leave out the port.');
}

/** `name` is an address, or a name in lower case. Throws TsflannelError. */
function parseTarget(text: string): { readonly name: string; readonly port?: number } {
  const bare = parseIp(text);
  if (bare !== undefined) return { name: bare };
  const [, bracketed, name = bracketed, digits] = TARGET.exec(text) ?? [];
  const port = digits === undefined ? undefined : Number(digits);
  if (name === undefined || (port !== undefined && (port < 1 || port > PORT_MAX)))
    throw usageError(
      `${JSON.stringify(text.slice(0, 128))} is not an address or name with an optional port (1 to ${PORT_MAX}).`,
      'Examples: 10.5.42.7, db, db:5432, [fd05::2]:80.',
    );
  const literal = parseIp(name);
  if (literal === undefined && (bracketed !== undefined || /^[\d.]+$/.test(name)))
    throw usageError(`"${name}" is not a valid IP address.`, 'Example: "tsflannel why 10.5.42.7".');
  return { name: literal ?? normaliseName(name), ...(port && { port }) };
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
