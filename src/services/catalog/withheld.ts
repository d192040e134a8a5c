/**
 * Keeps clients from a new local container whose address still refuses them, for as long as another replica serves. It is
 * announced as unhealthy, as one whose health check is starting, and proxies do not see it. Pure.
 */
import type { HostList } from '../../cluster/state/containers/host-list.ts';
import { withContainers } from '../../cluster/state/containers/label-changes.ts';
import type { NamedContainer } from '../../cluster/state/containers/names.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { CatalogHost } from './catalog.ts';
import { backendsOf, canTakeOver, isReady } from './draining.ts';

/** This host's list as it is announced while the `closed` addresses refuse other hosts. */
export function withheld(own: HostList, closed: ReadonlySet<Ip>, others: readonly CatalogHost[]): HostList {
  if (closed.size === 0) return own;
  const lists = [own, ...others.filter(canTakeOver)];
  const isClosed = ({ addresses }: NamedContainer): boolean => addresses.some((ip) => closed.has(ip));
  const serving = lists
    .flatMap(({ containers }) => containers)
    .filter((container) => container.healthy !== false && !isClosed(container));
  const servedNames = new Set(serving.flatMap(namesOf));
  const hasReplica = (container: NamedContainer): boolean =>
    namesOf(container).some((name) => servedNames.has(name));

  const backends = own.groups.length === 0 ? [] : lists.flatMap(backendsOf);
  const { open = [], refusing = [] } = Object.groupBy(backends, ({ container }) =>
    closed.has(container.address) ? 'refusing' : 'open',
  );
  const servedRoles = new Set(open.filter(isReady).map(({ role }) => role));
  const hidden = new Set(
    refusing.filter(({ role }) => servedRoles.has(role)).map(({ container }) => container),
  );
  return {
    ...own,
    containers: own.containers.map((one) =>
      isClosed(one) && hasReplica(one) ? { ...one, healthy: false } : one,
    ),
    groups: own.groups.flatMap((group) => withContainers(group, (container) => !hidden.has(container))),
  };
}

/** This host's list without the DNS records, replicas and backends at these addresses. */
export function withoutAddresses(own: HostList, hidden: ReadonlySet<Ip>): HostList {
  if (hidden.size === 0) return own;
  return {
    ...own,
    containers: own.containers.filter(({ addresses }) => !addresses.some((ip) => hidden.has(ip))),
    groups: own.groups.flatMap((group) => withContainers(group, ({ address }) => !hidden.has(address))),
  };
}

/** The names that a container may have in common with its replicas. */
function namesOf({ network, names, aliases = [], service }: NamedContainer): readonly string[] {
  return [...names, ...aliases, ...(service === undefined ? [] : [service])].map(
    (name) => `${network} ${name}`,
  );
}
