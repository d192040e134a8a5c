/** The options of restricted networks, and the syntax of their lists and of `io.tsflannel.allow-from`. Pure. */

import { cached, NONE } from '../lib/collections/immutable.ts';
import { type Cidr, cidrBase, cidrContains, cidrFamily, cidrLength, parseCidr } from '../lib/net/cidr.ts';
import type { Ip } from '../lib/net/ip.ts';
import { canonical, list, type ObjectOf, oneOf, optional } from '../lib/text/strict-json.ts';
import { ALLOW_ENTRIES_MAX, PORT_MAX } from './limits.ts';

export const POLICY_MODES = ['open', 'audit', 'enforce'] as const;
export const EGRESS_MODES = ['all', 'audit', 'internet'] as const;

/** The name of a project, a service or a container. */
export const IDENTITY_NAME = /^[\w.-]{1,255}$/;
/** The entry that stands for an empty list. */
export const NO_ENTRY = 'none';
/** The allow-from list of a container that has no such label. */
export const DEFAULT_ENTRIES: readonly string[] = ['*'];
/** The selector of all containers. */
export const EVERYBODY = '*/*';

/** The feature level of `--egress audit`, `--egress-projects`, exceptions for one project, and port ranges. */
export const PROJECTS_LEVEL = 10;

/** A range of ports. Both ends are included, and are equal for a single port. */
export interface PortRange {
  readonly first: number;
  readonly last: number;
}

export interface Port extends PortRange {
  readonly protocol: 'tcp' | 'udp';
}

/** An entry of an allow-from list. */
export interface Grant {
  /**
   * The containers that the entry admits, such as `shop/api` or `/backup`. Without a slash, it names a
   * service in the project of the labelled container.
   */
  readonly selector: string;
  /** The admitted ports; null for all ports and protocols. */
  readonly port: Port | null;
}

/** An entry of `--allow-to`. */
export interface Destination {
  /** The Compose project that may connect; null for all containers. */
  readonly project: string | null;
  readonly range: Cidr;
  /** Ports of TCP and UDP; null for all ports and protocols. */
  readonly ports: PortRange | null;
}

/** Splits a list at commas and white space, since YAML lets people write one entry per line. */
export function splitEntries(list: string): readonly string[] {
  const entries = list.split(/[\s,]+/).filter((entry) => entry !== '');
  return [...new Set(entries)];
}

function parsePorts(text: string): PortRange | undefined {
  const [, from, to = from] = /^([1-9]\d{0,4})(?:-([1-9]\d{0,4}))?$/.exec(text) ?? [];
  if (from === undefined) return undefined;
  const ports = { first: Number(from), last: Number(to) };
  return ports.first <= ports.last && ports.last <= PORT_MAX ? ports : undefined;
}

/** Formats a port or range as both list entries and nft write it: `80` or `8000-8100`. */
export function portsText({ first, last }: PortRange): string {
  return first === last ? `${first}` : `${first}-${last}`;
}

export function includesPort({ first, last }: PortRange, port: number | null): boolean {
  return port !== null && first <= port && port <= last;
}

/** Whether a valid entry of any list has a port range. */
function hasPortRange(entry: string): boolean {
  return /:\d+-/.test(entry);
}

export function parseGrant(entry: string): Grant | undefined {
  const [, who = '', numbers, protocol] = /^([^:]+)(?::([\d-]+)(?:\/(tcp|udp))?)?$/i.exec(entry) ?? [];
  const selector = parseSelector(who);
  if (selector === undefined) return undefined;
  if (numbers === undefined) return { selector, port: null };
  const ports = parsePorts(numbers);
  const isUdp = protocol?.toLowerCase() === 'udp';
  return ports && { selector, port: { protocol: isUdp ? 'udp' : 'tcp', ...ports } };
}

/**
 * Parses the selector of an allow-from entry; undefined if it is invalid. Its project is put in lower case,
 * as Compose writes it.
 */
function parseSelector(text: string): string | undefined {
  if (text === '*' || text === EVERYBODY) return text;
  const slash = text.indexOf('/');
  if (slash < 0) return IDENTITY_NAME.test(text) && text.toLowerCase() !== NO_ENTRY ? text : undefined;
  const project = text.slice(0, slash);
  const name = text.slice(slash + 1);
  if (project === '') return IDENTITY_NAME.test(name) ? text : undefined;
  const isValid = IDENTITY_NAME.test(project) && (name === '*' || IDENTITY_NAME.test(name));
  return isValid ? `${project.toLowerCase()}/${name}` : undefined;
}

export function grantText({ selector, port }: Grant): string {
  if (port === null) return selector;
  return `${selector}:${portsText(port)}${port.protocol === 'udp' ? '/udp' : ''}`;
}

/** Whether a selector refers to the project of the container that has the label. */
export function isRelative(selector: string): boolean {
  return !selector.includes('/');
}

/** The canonical spelling of an entry of the label `io.tsflannel.allow-from`; undefined if it is invalid. */
export function labelEntry(entry: string): string | undefined {
  const grant = parseGrant(entry);
  return grant && grantText(grant);
}

/**
 * The canonical spelling of an entry of a network's `--allow-from`; undefined if it is invalid. It must have
 * a slash, because a network has no project of its own.
 */
export function networkEntry(entry: string): string | undefined {
  const grant = parseGrant(entry);
  return grant === undefined || isRelative(grant.selector) ? undefined : grantText(grant);
}

/**
 * Whether an entry is an address, a subnet or a stray port, such as the 443 in "api:80,443". All of these would
 * otherwise parse as names. Earlier releases have stored such entries, so only new input is checked.
 */
export function isAddressOrPort(entry: string): boolean {
  return /^(\d[\d./:]*|\d+-\d+\/?)(tcp|udp)?$/.test(entry);
}

/** A project's name as Compose writes it; undefined if Compose would not accept it. */
export function projectEntry(entry: string): string | undefined {
  const name = entry.toLowerCase();
  return /^[a-z\d][\w-]{0,254}$/i.test(entry) && name !== NO_ENTRY ? name : undefined;
}

/**
 * Parses an entry of `--allow-to`; undefined if it is invalid. That includes an address with bits beyond its
 * prefix: `192.168.1.5/24` would open more than it seems to.
 */
export function parseDestination(entry: string): Destination | undefined {
  const [, owner, address, length = '32', numbers] =
    /^(?:([^=]+)=)?([\d.]+)(?:\/(\d+))?(?::([\d-]+))?$/.exec(entry) ?? [];
  const range = parseCidr(`${address}/${length}`);
  if (range === undefined || cidrFamily(range) !== 4 || cidrBase(range) !== address) return undefined;
  const project = owner === undefined ? null : projectEntry(owner);
  const ports = numbers === undefined ? null : parsePorts(numbers);
  return project === undefined || ports === undefined ? undefined : { project, range, ports };
}

/** The canonical spelling of an entry of `--allow-to`; undefined if it is invalid. */
export function destinationEntry(entry: string): string | undefined {
  const destination = parseDestination(entry);
  if (destination === undefined) return undefined;
  const { project, range, ports } = destination;
  const addresses = cidrLength(range) === 32 ? cidrBase(range) : range;
  const target = ports === null ? addresses : `${addresses}:${portsText(ports)}`;
  return project === null ? target : `${project}=${target}`;
}

/** The options that limit a network's traffic. `restrictionLevel` tells the feature level that they need. */
export const RESTRICTIONS = {
  policy: optional(oneOf(...POLICY_MODES)),
  /** The containers from which every container of the network accepts connections. */
  allowFrom: optional(list(canonical('entry', networkEntry), ALLOW_ENTRIES_MAX)),
  egress: optional(oneOf(...EGRESS_MODES)),
  /** The Compose projects whose own networks `egress` limits too. */
  egressProjects: optional(list(canonical('project', projectEntry), ALLOW_ENTRIES_MAX)),
  /** The exceptions to `egress`. */
  allowTo: optional(list(canonical('destination', destinationEntry), ALLOW_ENTRIES_MAX)),
};
export type Restrictions = ObjectOf<typeof RESTRICTIONS>;
export const NO_RESTRICTIONS: Required<Restrictions> = {
  policy: 'open',
  allowFrom: [],
  egress: 'all',
  egressProjects: [],
  allowTo: [],
};

/** The restrictions among a network's options. */
export function restrictionsOf(network: Restrictions): Restrictions {
  const { policy, allowFrom, egress, egressProjects, allowTo } = network;
  return {
    ...(policy && { policy }),
    ...(allowFrom && { allowFrom }),
    ...(egress && { egress }),
    ...(egressProjects && { egressProjects }),
    ...(allowTo && { allowTo }),
  };
}

export function hasRestrictions(network: Restrictions): boolean {
  return Object.keys(restrictionsOf(network)).length > 0;
}

export function hasPolicy({ policy = 'open' }: Restrictions): boolean {
  return policy !== 'open';
}

/** Whether the network limits outbound connections, or audits them. */
export function limitsEgress({ egress = 'all' }: Restrictions): boolean {
  return egress !== 'all';
}

const parseDestinations = cached((entries: readonly string[]) =>
  entries.flatMap((entry) => parseDestination(entry) ?? []),
);

/** The entries of `--allow-to` that name this project; with null, those for all containers. */
export function exceptionsOf(
  { allowTo = NONE }: Restrictions,
  project: string | null,
): readonly Destination[] {
  return parseDestinations(allowTo).filter((destination) => destination.project === project);
}

/** The projects that have exceptions of their own. */
export function exceptedProjects({ allowTo = NONE }: Restrictions): readonly string[] {
  return [...new Set(parseDestinations(allowTo).flatMap(({ project }) => project ?? []))];
}

/** A connection to an address outside a network. */
export interface Outbound {
  /** The Compose project whose exceptions apply to the connection. */
  readonly project: string | null;
  readonly to: Ip;
  /** The destination port; null unless the protocol is TCP or UDP. */
  readonly port: number | null;
}

export function isExcepted(network: Restrictions, { project, to, port }: Outbound): boolean {
  return [...exceptionsOf(network, null), ...exceptionsOf(network, project)].some(
    ({ range, ports }) => cidrContains(range, to) && (ports === null || includesPort(ports, port)),
  );
}

/**
 * The narrowest `--allow-to` entry that permits the connection. It names the project only if the policy is
 * `enforce`.
 */
export function missingException({ policy }: Restrictions, { project, to, port }: Outbound): string {
  const target = port === null ? to : `${to}:${port}`;
  const owner = policy === 'enforce' && project !== null ? projectEntry(project) : undefined;
  return owner === undefined ? target : `${owner}=${target}`;
}

/** The lowest feature level at which all hosts understand the restrictions. */
export function restrictionLevel(restrictions: Restrictions): number {
  const { egress, egressProjects, allowFrom = [], allowTo = [] } = restrictions;
  const isNewer =
    egress === 'audit' ||
    egressProjects !== undefined ||
    exceptedProjects(restrictions).length > 0 ||
    [...allowFrom, ...allowTo].some(hasPortRange);
  return isNewer ? PROJECTS_LEVEL : 9;
}
