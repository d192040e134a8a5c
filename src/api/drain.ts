/** What `member drain` and `member resume` say about a host's containers. */
import {
  array,
  boolean,
  looseObject,
  nullable,
  oneOf,
  optional,
  type Parsed,
  string,
} from '../lib/text/strict-json.ts';

/** The names, routes and ports that are lost when one container of the drained host stops. */
const missingPart = looseObject({
  container: string,
  /** The container's DNS names and service that no replica has, each with its network. */
  names: array(looseObject({ name: string, network: string })),
  /** Whether the container has a reverse proxy route that no replica takes over. */
  routes: boolean,
  /** The host ports that the container publishes, as `443/tcp`. */
  ports: array(string),
});
export type MissingPart = Parsed<typeof missingPart>;

export const drainFields = {
  /** After `drain`: an entry for each container that replicas do not fully replace, or that publishes ports. */
  missing: optional(array(missingPart)),
  /** After `drain`: the names such as `shop-api-2` that stop resolving, although replicas take over. */
  numberedNames: optional(array(string)),
  /** After `drain`: the forwarded ports for which this is the last entry host or the last ready target host. */
  forwardedPorts: optional(array(looseObject({ port: string, role: oneOf('entry', 'target') }))),
  /** After `resume`: the containers that ran at the drain, and do not run now; null if that is not known. */
  notRunning: optional(nullable(array(string))),
  /** Set if the host gave no complete and current list of its containers. */
  incomplete: optional(boolean),
};
