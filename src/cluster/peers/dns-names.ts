/**
 * Resolves the DNS names of members. An address found this way is only a place to try: certificates decide who is there.
 *
 * `getent` does the lookup. Unlike `dns.Resolver` it honours /etc/hosts, search domains and mDNS, and unlike `dns.lookup`
 * it can be cancelled, so an unreachable name server neither blocks a thread of the database nor delays the agent's exit.
 */
import type { Endpoint } from '../../../raft/index.ts';
import { type Ip, ipFamily, parseIp } from '../../lib/net/ip.ts';
import { runTool } from '../../linux/tools.ts';
import type { KnownMember } from '../cluster-file.ts';

/**
 * The timeout of a lookup: long enough for the C library to give up on two name servers and ask the third.
 */
const LOOKUP_MS = 12_000;
/** How many addresses of a name are tried in each family. */
const ADDRESSES_MAX = 4;

export function hasAddress({ host }: Endpoint): boolean {
  return parseIp(host) !== undefined;
}

/** The endpoints of those voters that have a DNS name, by that name. */
export function namedEndpoints(voters: readonly KnownMember[]): readonly Endpoint[] {
  return voters.flatMap(({ dnsName, endpoint }) => (dnsName ? [{ ...endpoint, host: dnsName }] : []));
}

/** Replaces each name by its addresses, IPv4 first. A name that cannot be resolved is left out. Never rejects. */
export async function resolveEndpoints(
  endpoints: readonly Endpoint[],
  signal?: AbortSignal,
): Promise<readonly Endpoint[]> {
  const resolved = endpoints.map(async (endpoint) =>
    hasAddress(endpoint)
      ? [endpoint]
      : (await lookUp(endpoint.host, signal)).map((host) => ({ ...endpoint, host })),
  );
  return (await Promise.all(resolved)).flat();
}

/** The addresses of a name, IPv4 first; none if it cannot be resolved. */
export async function lookUp(name: string, signal?: AbortSignal): Promise<readonly Ip[]> {
  const output = await runTool('getent', ['ahosts', name], { timeoutMs: LOOKUP_MS, signal }).catch(() => '');
  const all = [...new Set(output.split('\n').flatMap((line) => parseIp(line.split(' ')[0] ?? '') ?? []))];
  return [4, 6].flatMap((family) => all.filter((ip) => ipFamily(ip) === family).slice(0, ADDRESSES_MAX));
}
