/**
 * Remembers the DNS servers that this host's containers may use. A container keeps the DNS servers that its
 * host had when it started. So a server that the host drops stays in use until the containers of that time
 * have ended. Their own resolv.conf is no evidence, since they can write it. Pure.
 */
import type { Ip } from '../../../lib/net/ip.ts';
import {
  array,
  integer,
  ip,
  list,
  oneOf,
  openObject,
  type Parsed,
  string,
} from '../../../lib/text/strict-json.ts';

/** The most servers that are remembered in each of `recent` and `former`. */
const RESOLVERS_MAX = 64;

/** One run of a container. `pid` is 0 if it is not known. */
const run = openObject({ id: string, pid: integer(0) });
type Run = Parsed<typeof run>;

export const resolverHistory = openObject({
  formatVersion: oneOf(1),
  /** The servers that the host has had since its running containers were last all known. Any container may use them. */
  recent: list(ip, RESOLVERS_MAX),
  former: list(openObject({ address: ip, users: array(run) }), RESOLVERS_MAX),
});
export type ResolverHistory = Parsed<typeof resolverHistory>;

export const NO_HISTORY: ResolverHistory = { formatVersion: 1, recent: [], former: [] };

/** Notes the servers that the host has now. `running` is null while the containers are not all known. */
export function withObservation(
  history: ResolverHistory,
  configured: readonly Ip[],
  running: readonly Run[] | null,
): ResolverHistory {
  if (running === null) return { ...history, recent: distinct([...configured, ...history.recent]) };
  const dropped = history.recent.filter((address) => !configured.includes(address));
  const former = [
    ...history.former
      .filter(({ address }) => !configured.includes(address) && !dropped.includes(address))
      .map(({ address, users }) => ({ address, users: stillRunning(users, running) })),
    ...dropped.map((address) => ({ address, users: running.map(({ id, pid }) => ({ id, pid })) })),
  ];
  const inUse = former.filter(({ users }) => users.length > 0);
  return { ...history, recent: distinct(configured), former: inUse.slice(0, RESOLVERS_MAX) };
}

/** The servers that these containers may use. If `containers` is null, the servers that any container may use. */
export function resolversOf(
  { recent, former }: ResolverHistory,
  containers: readonly Run[] | null,
): readonly Ip[] {
  const inUse = former.filter(
    ({ users }) => containers === null || stillRunning(users, containers).length > 0,
  );
  return [...new Set([...recent, ...inUse.map(({ address }) => address)])];
}

function stillRunning(users: readonly Run[], running: readonly Run[]): readonly Run[] {
  const pids = new Map(running.map(({ id, pid }) => [id, pid]));
  return users.filter(({ id, pid }) => {
    const now = pids.get(id);
    return now !== undefined && (now === pid || now === 0 || pid === 0);
  });
}

function distinct(addresses: readonly Ip[]): readonly Ip[] {
  return [...new Set(addresses)].slice(0, RESOLVERS_MAX);
}
