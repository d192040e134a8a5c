/**
 * The records of forwarded ports. An *entry host* takes a port's traffic, and a *target host* is one on which a
 * container publishes the port. Only voters can choose the entry and target hosts; a target only reports the state
 * of its containers. Pure.
 */
import { LEASES_MAX, PORT_MAX } from '../../../config/limits.ts';
import {
  FORWARDED_PORTS_MAX,
  mappingText,
  PORT_HOSTS_MAX,
  PORT_PROTOCOLS,
  type PortMapping,
  parseMapping,
} from '../../../config/ports.ts';
import {
  DecodeError,
  either,
  flag,
  integer,
  list,
  object,
  oneOf,
  openObject,
  optional,
  type Parsed,
  type Parser,
  text,
} from '../../../lib/text/strict-json.ts';
import { type NodeId, nodeId } from '../members/node-id.ts';
import { hostSlot } from '../networks/named-network.ts';

export interface PortHosts {
  /** The entry hosts. `all` includes the hosts that join later. */
  readonly on: 'all' | readonly NodeId[];
  /** The target hosts. */
  readonly to: readonly NodeId[];
}

export type ForwardedPort = PortMapping & PortHosts;

const port = integer(1, PORT_MAX);
const RANGE = { protocol: oneOf(...PORT_PROTOCOLS), first: port, last: port };
const MAPPING = { ...RANGE, target: port };
const hosts = list(nodeId, PORT_HOSTS_MAX);

export const PORT_HOSTS = { on: either<PortHosts['on']>(oneOf('all'), hosts), to: hosts };
export const portRanges = list(object(RANGE), FORWARDED_PORTS_MAX);
export const portMappings = mappingList(object(MAPPING));
export const forwardedPorts: Parser<readonly ForwardedPort[]> = mappingList(
  object({ ...MAPPING, ...PORT_HOSTS }),
);

function mappingList<T extends PortMapping>(parse: Parser<T>): Parser<readonly T[]> {
  const valid = (value: unknown): T => {
    const mapping = parse(value);
    if (parseMapping(mappingText(mapping)) === undefined) throw new DecodeError('not a valid port mapping');
    return mapping;
  };
  return list(valid, FORWARDED_PORTS_MAX);
}

/**
 * What the data plane knows of forwarded ports. `slots` has the slot (see `hostSlot`) of each entry and target
 * host.
 */
export const portsView = openObject({ list: forwardedPorts, slots: list(hostSlot, LEASES_MAX) });
export type PortsView = Parsed<typeof portsView>;

/** A port or range with its protocol, as in `22/tcp`. */
const publishedPort = text(/^\d{1,5}(-\d{1,5})?\/(tcp|udp)$/);

/** What a target host reports about a port or range that its containers publish. */
const publication = object({
  port: publishedPort,
  /**
   * Whether the port is served. `partial`: ready for some ports of the range. `one-address`: not published on
   * 0.0.0.0.
   */
  state: oneOf('ready', 'partial', 'unhealthy', 'stopping', 'one-address'),
});
export type Publication = Parsed<typeof publication>;
export const publications = list(publication, FORWARDED_PORTS_MAX);

/** Why a container that publishes a port does not serve it. Not replicated: entry hosts query the target host for it. */
export const portFault = openObject({
  port: publishedPort,
  /**
   * The cause of the fault. `no-rules`: the runtime's firewall rules do not lead to the container. `no-runtime`: only
   * those rules show that there is a container.
   */
  cause: oneOf(
    'one-address',
    'stopping',
    'starting',
    'unhealthy',
    'no-rules',
    'no-runtime',
    'other-protocol',
  ),
  container: optional(text(/^[\w.-]{1,255}$/)),
  /**
   * Set with the cause `no-rules` if the rules are in place, but firewalld rejects the packets that they have
   * translated.
   */
  byFirewalld: flag,
});
export type PortFault = Parsed<typeof portFault>;

export function isEntry({ on }: PortHosts, host: NodeId): boolean {
  return on === 'all' || on.includes(host);
}

export function isTarget({ to }: PortHosts, host: NodeId): boolean {
  return to.includes(host);
}

export function involves(hosts: PortHosts, host: NodeId): boolean {
  return isEntry(hosts, host) || isTarget(hosts, host);
}
