/**
 * Resolves the DNS names of the container network. NAME is a container on any host, or a host; NAME.HOST is the
 * container NAME on the host HOST. Both forms may end in `tsflannel.internal`. Every other name is left to the resolver
 * that the container asked. Pure.
 */
import { type Ip, ipFromBytes, toIp } from '../net/ip.ts';
import { LABEL, type NamedContainer } from '../state/names.ts';

export const DOMAIN = 'tsflannel.internal';

export interface NamedHost {
  /** The host's names in lower case: its full name and, if that has a domain, the name without it. */
  readonly names: readonly string[];
  /** The addresses at which containers reach the host itself. */
  readonly addresses: readonly Ip[];
  readonly containers: readonly NamedContainer[];
}

export interface Meaning {
  /** The name's addresses; empty if our domain has no such name. */
  readonly addresses: readonly Ip[];
  /**
   * True if the name has dots and is outside our domain, so it may exist in the public DNS, which then takes priority.
   */
  readonly mayBePublic: boolean;
}

/**
 * Converts a container's name to a DNS label in lower case; null if it is not a valid one. Underscores are allowed,
 * because container names often have them.
 */
export function toLabel(name: string): string | null {
  const label = name.toLowerCase();
  return LABEL.test(label) ? label : null;
}

/**
 * Resolves a name in lower case; null if it is not ours. The addresses are in the order of `hosts`, so the caller puts its
 * own host first.
 */
export function lookUpName(hosts: readonly NamedHost[], asked: string): Meaning | null {
  if (asked === DOMAIN) return { addresses: [], mayBePublic: false };
  const isOurs = asked.endsWith(`.${DOMAIN}`);
  const name = isOurs ? asked.slice(0, -DOMAIN.length - 1) : asked;
  const addresses = addressesOf(hosts, name);
  if (addresses.length === 0 && !isOurs) return null;
  return { addresses, mayBePublic: !isOurs && name.includes('.') };
}

function addressesOf(hosts: readonly NamedHost[], name: string): readonly Ip[] {
  const containers = hosts.flatMap((host) => indexOf(host).byName.get(labelOn(host, name)) ?? []);
  if (containers.length > 0) return containers.flatMap(({ addresses }) => addresses);
  return hosts.filter((host) => host.names.includes(name)).flatMap(({ addresses }) => addresses);
}

/** Strips the host's name from the end of a DNS name: gives `web` for both `web` and `web.HOST`. */
function labelOn(host: NamedHost, name: string): string {
  const end = host.names.find((each) => name.endsWith(`.${each}`));
  return end === undefined ? name : name.slice(0, -end.length - 1);
}

/** The DNS names of a host: its member name in lower case and, if that has dots, also its first label. */
export function hostNames(name: string): readonly string[] {
  const whole = name.toLowerCase();
  const [first = whole] = whole.split('.');
  return first === whole ? [whole] : [whole, first];
}

/** The fully qualified name of the container, or else the host, that has the address `ip`; null if there is none. */
export function fullNameOf(hosts: readonly NamedHost[], ip: Ip): string | null {
  for (const host of hosts) {
    const short = host.names.at(-1);
    const container = indexOf(host).byAddress.get(ip);
    if (container !== undefined) return `${container.names[0]}.${short}.${DOMAIN}`;
    if (host.addresses.includes(ip)) return `${short}.${DOMAIN}`;
  }
  return null;
}

interface Index {
  readonly byName: ReadonlyMap<string, readonly NamedContainer[]>;
  readonly byAddress: ReadonlyMap<Ip, NamedContainer>;
}

/** The lookup tables by name and address for each container list. Lists are immutable, so each is indexed once. */
const indexes = new WeakMap<readonly NamedContainer[], Index>();

function indexOf({ containers }: NamedHost): Index {
  const known = indexes.get(containers);
  if (known !== undefined) return known;
  const byName = new Map<string, NamedContainer[]>();
  const byAddress = new Map<Ip, NamedContainer>();
  for (const container of containers) {
    for (const ip of container.addresses) byAddress.set(ip, container);
    for (const name of container.names) {
      const same = byName.get(name);
      if (same === undefined) byName.set(name, [container]);
      else same.push(container);
    }
  }
  const index = { byName, byAddress };
  indexes.set(containers, index);
  return index;
}

/** The address that the name of a reverse lookup stands for; null for any other name. */
export function reverseAddress(name: string): Ip | null {
  const [, four] = /^((?:\d{1,3}\.){4})in-addr\.arpa$/.exec(name) ?? [];
  if (four !== undefined) {
    const bytes = four.split('.').slice(0, 4).reverse().map(Number);
    return bytes.every((byte) => byte <= 255) ? toIp(bytes.join('.')) : null;
  }
  const [, six] = /^((?:[0-9a-f]\.){32})ip6\.arpa$/.exec(name) ?? [];
  if (six === undefined) return null;
  return ipFromBytes(Buffer.from(six.split('.').reverse().join(''), 'hex'));
}
