/** The options of restricted networks, and the syntax of their lists and of `io.tsflannel.allow-from`. Pure. */

import { type Cidr, cidrBase, cidrFamily, cidrLength, parseCidr } from '../lib/net/cidr.ts';
import { canonical, list, type ObjectOf, oneOf, optional } from '../lib/strict-json.ts';
import { ALLOW_ENTRIES_MAX } from './limits.ts';

export const POLICY_MODES = ['open', 'audit', 'enforce'] as const;
export type PolicyMode = (typeof POLICY_MODES)[number];
export const EGRESS_MODES = ['all', 'internet'] as const;

/** The name of a project, a service or a container. */
export const IDENTITY_NAME = /^[\w.-]{1,255}$/;
/** The entry that stands for an empty list. */
export const NO_ENTRY = 'none';
/** The list of a container without the label. */
export const DEFAULT_ENTRIES: readonly string[] = ['*'];
/** The selector of all containers. */
export const EVERYBODY = '*/*';

export interface Port {
  readonly protocol: 'tcp' | 'udp';
  readonly number: number;
}

/** An entry of an allow-from list. */
export interface Grant {
  /** The containers that it admits, such as `shop/api` or `/backup`. Without a slash, of the own project. */
  readonly selector: string;
  /** Null for all ports and protocols. */
  readonly port: Port | null;
}

/** An entry of `--allow-to`. */
export interface Destination {
  readonly range: Cidr;
  /** A port of TCP and UDP; null for all ports and protocols. */
  readonly port: number | null;
}

const PORT_MAX = 65_535;

/** Splits a list at commas and white space, since YAML lets people write one entry per line. */
export function splitEntries(list: string): readonly string[] {
  const entries = list.split(/[\s,]+/).filter((entry) => entry !== '');
  return [...new Set(entries)];
}

export function parseGrant(entry: string): Grant | undefined {
  const [, who = '', number, protocol] = /^([^:]+)(?::([1-9]\d{0,4})(?:\/(tcp|udp))?)?$/i.exec(entry) ?? [];
  const selector = parseSelector(who);
  if (selector === undefined || Number(number) > PORT_MAX) return undefined;
  if (number === undefined) return { selector, port: null };
  const isUdp = protocol?.toLowerCase() === 'udp';
  return { selector, port: { protocol: isUdp ? 'udp' : 'tcp', number: Number(number) } };
}

/** Compose writes the names of projects in lower case. */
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
  return `${selector}:${port.number}${port.protocol === 'udp' ? '/udp' : ''}`;
}

/** Whether a selector refers to the project of the container that has the label. */
export function isRelative(selector: string): boolean {
  return !selector.includes('/');
}

/** An entry of a label in its one spelling; undefined if it is invalid. */
export function labelEntry(entry: string): string | undefined {
  const grant = parseGrant(entry);
  return grant && grantText(grant);
}

/** The same for a network's list, which has no project of its own. */
export function networkEntry(entry: string): string | undefined {
  const grant = parseGrant(entry);
  return grant === undefined || isRelative(grant.selector) ? undefined : grantText(grant);
}

/**
 * Whether an entry is an address, a subnet or a stray port, as in "api:80,443", which would all pass as names. Releases
 * have stored such entries, so only new input is checked.
 */
export function isAddressOrPort(entry: string): boolean {
  return /^\d[\d./:]*(tcp|udp)?$/.test(entry);
}

/** An address with bits beyond its prefix is invalid: `192.168.1.5/24` would open more than it seems to. */
export function parseDestination(entry: string): Destination | undefined {
  const [, address, length = '32', port] = /^([\d.]+)(?:\/(\d+))?(?::([1-9]\d{0,4}))?$/.exec(entry) ?? [];
  const range = parseCidr(`${address}/${length}`);
  if (range === undefined || cidrFamily(range) !== 4 || cidrBase(range) !== address) return undefined;
  if (port === undefined) return { range, port: null };
  return Number(port) > PORT_MAX ? undefined : { range, port: Number(port) };
}

/** An entry of `--allow-to` in its one spelling; undefined if it is invalid. */
export function destinationEntry(entry: string): string | undefined {
  const destination = parseDestination(entry);
  if (destination === undefined) return undefined;
  const { range, port } = destination;
  const addresses = cidrLength(range) === 32 ? cidrBase(range) : range;
  return port === null ? addresses : `${addresses}:${port}`;
}

/** The options that limit a network's traffic. Each needs feature level 9. */
export const RESTRICTIONS = {
  policy: optional(oneOf(...POLICY_MODES)),
  /** The containers that every container accepts. */
  allowFrom: optional(list(canonical('entry', networkEntry), ALLOW_ENTRIES_MAX)),
  egress: optional(oneOf(...EGRESS_MODES)),
  /** The exceptions to `egress`. */
  allowTo: optional(list(canonical('destination', destinationEntry), ALLOW_ENTRIES_MAX)),
};
export type Restrictions = ObjectOf<typeof RESTRICTIONS>;
export const NO_RESTRICTIONS: Required<Restrictions> = {
  policy: 'open',
  allowFrom: [],
  egress: 'all',
  allowTo: [],
};

/** Those of a network's options that are restrictions. */
export function restrictionsOf({ policy, allowFrom, egress, allowTo }: Restrictions): Restrictions {
  return {
    ...(policy && { policy }),
    ...(allowFrom && { allowFrom }),
    ...(egress && { egress }),
    ...(allowTo && { allowTo }),
  };
}

export function hasRestrictions(network: Restrictions): boolean {
  return Object.keys(restrictionsOf(network)).length > 0;
}

export function hasPolicy({ policy = 'open' }: Restrictions): boolean {
  return policy !== 'open';
}
