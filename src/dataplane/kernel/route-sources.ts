/**
 * Gives direct routes a preferred source where the host needs one. Peers accept a host's own packets only from the address
 * that it announces, and the kernel may prefer another: a temporary IPv6 address, or the first of two IPv4 addresses. Pure.
 *
 * The kernel deletes an IPv4 route when its source address is removed, even while no agent runs. So each such
 * route gets a backup route with a higher metric and no source. An IPv6 route only loses its source.
 */
import { cached, reuse } from '../../lib/collections/immutable.ts';
import { cidrContains, cidrOf } from '../../lib/net/cidr.ts';
import { FAMILIES, type Ip, ipFamily } from '../../lib/net/ip.ts';
import type { LinkAddress } from '../../lib/net/link.ts';
import type { DesiredState, Route } from '../../linux/desired-state.ts';
import type { OpFailure } from '../../linux/kernel.ts';
import { LAST_RESORT_METRIC, leadsToPeer } from '../../linux/ownership.ts';

/** The address to send from in one family, and the addresses among which the kernel chooses by itself. */
interface Choice {
  readonly source: Ip;
  readonly candidates: readonly LinkAddress[];
}

/** The last result for each desired state, because the reconciler compares long lists of routes by identity. */
const lastResults = new WeakMap<DesiredState, { choices: readonly Choice[]; routes: readonly Route[] }>();

const directRoutes = cached(({ routes }: DesiredState): ReadonlySet<Route> => {
  return new Set(routes.filter((route) => leadsToPeer(route) && route.via !== null && route.src === null));
});

/** The desired routes, with the sources that a host with these addresses needs. */
export function routesWithSources(
  desired: DesiredState,
  addresses: readonly LinkAddress[],
): readonly Route[] {
  const last = lastResults.get(desired);
  const choices = reuse(last?.choices, choicesOf(desired, addresses));
  if (choices.length === 0) return desired.routes;
  if (choices === last?.choices) return last.routes;
  const direct = directRoutes(desired);
  const routes = desired.routes.flatMap((route) => (direct.has(route) ? withSource(route, choices) : route));
  lastResults.set(desired, { choices, routes });
  return routes;
}

/**
 * Whether the kernel may have refused a route only because of the source address that `routesWithSources`
 * added.
 */
export function isSourceRefused({ op, code }: OpFailure, { sources = [] }: DesiredState): boolean {
  if (op.kind !== 'route-add' && op.kind !== 'route-replace') return false;
  return code === 'EINVAL' && op.route.src !== null && sources.includes(op.route.src);
}

/**
 * The source address to set in each family. Leaves out a family in which no wanted source is local, or in
 * which it is the interface's only address.
 */
function choicesOf(desired: DesiredState, addresses: readonly LinkAddress[]): readonly Choice[] {
  const [direct] = directRoutes(desired);
  return FAMILIES.flatMap((family) => {
    const usable = addresses.filter(({ ip, tentative }) => ipFamily(ip) === family && !tentative);
    const source = desired.sources?.find((wanted) => usable.some(({ ip }) => ip === wanted));
    if (direct === undefined || source === undefined) return [];
    const candidates = usable.filter((address) => address.iface === direct.iface && isCandidate(address));
    const isOnlyCandidate = candidates.length === 1 && candidates[0]?.ip === source;
    return isOnlyCandidate ? [] : { source, candidates };
  });
}

/**
 * Whether the kernel may choose an address as a source. It passes over secondary IPv4 addresses, and
 * deprecated IPv6 addresses.
 */
function isCandidate({ ip, scope, temporary, deprecated }: LinkAddress): boolean {
  return scope === 'global' && (ipFamily(ip) === 4 ? !temporary : !deprecated);
}

function withSource(route: Route, choices: readonly Choice[]): readonly Route[] {
  const { via } = route;
  const choice = choices.find(({ source }) => via !== null && ipFamily(source) === ipFamily(via));
  if (via === null || choice === undefined) return [route];
  const { source, candidates } = choice;
  // Always set the source in IPv6, where the kernel's choice among several addresses also depends on their age, on
  // sysctls and on its table of address labels.
  if (ipFamily(via) === 6) return [{ ...route, src: source }];
  const inGatewaySubnet = candidates.find(({ ip, prefixLength }) =>
    cidrContains(cidrOf(ip, prefixLength), via),
  );
  if ((inGatewaySubnet ?? candidates[0])?.ip === source) return [route];
  return [
    { ...route, src: source },
    { ...route, metric: LAST_RESORT_METRIC },
  ];
}
