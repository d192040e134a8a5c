/** Containers and catalogs on the network `shop` with a policy. Host N has the slice 10.6.N.0/24, and this is host 1. */

import type { ContainerIdentity } from '../../../../src/cluster/state/containers/identities.ts';
import type { Restrictions } from '../../../../src/config/restrictions.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { EngineContainer } from '../../../../src/runtime/containers/containers.ts';
import type { CatalogInputs } from '../../../../src/services/catalog/build-catalog.ts';
import type { Catalog } from '../../../../src/services/catalog/catalog.ts';
import { AttemptLog, type RecordedAttempt } from '../../../../src/services/policy/attempt-log.ts';
import { DENIAL_RULES, type DenialRecord, type Departure } from '../../../../src/services/policy/denials.ts';
import type { PolicyNetwork } from '../../../../src/services/policy/policy-networks.ts';
import { node } from '../../../support/samples/cluster-state.ts';
import { mac } from '../../../support/samples/kernel.ts';
import { ALLOW_FROM, composeLabels } from '../../../support/samples/restricted.ts';
import { catalogOf, container, SHOP, shopCluster } from '../../../support/samples/shop.ts';

export function restrictedCluster(options: Restrictions = { policy: 'enforce' }) {
  const made = shopCluster(2, 10);
  made.apply({ kind: 'network-update', id: SHOP, ...options });
  return made;
}

/** A container of this host at 10.6.1.LAST, whose process is LAST too. `who` is PROJECT/SERVICE or /CONTAINER. */
export function member(who: string, last: number, label?: string): EngineContainer {
  const [project = '', service = ''] = who.split('/');
  const labels = {
    ...(project && composeLabels(project, service)),
    ...(label !== undefined && { [ALLOW_FROM]: label }),
  };
  const name = project ? `${project}-${service}-${last}` : service;
  const { details, endpoints, ...listed } = container(name, `10.6.1.${last}`, { labels });
  return {
    ...listed,
    endpoints: endpoints.map((endpoint) => ({ ...endpoint, mac: mac(last) })),
    details: details && { ...details, pid: last },
  };
}

/** A container of host 2 at 10.6.2.LAST. */
export function remote(who: string, last: number, ...allowFrom: readonly string[]): ContainerIdentity {
  const [project = '', service = ''] = who.split('/');
  const identity = {
    address: toIp(`10.6.2.${last}`),
    name: `${project}-${service}-${last}`,
    project,
    service,
  };
  return { ...identity, ...(allowFrom.length > 0 && { allowFrom }) };
}

interface CatalogOptions extends Partial<CatalogInputs> {
  readonly options?: Restrictions;
  readonly remotes?: readonly ContainerIdentity[];
}

export function catalogWith(
  containers: readonly EngineContainer[] | null,
  { options, remotes = [], ...inputs }: CatalogOptions = {},
): Catalog {
  const { log, apply } = restrictedCluster(options);
  apply({ kind: 'change-identities', nodeId: node(2), identities: remotes, gone: [] });
  return catalogOf(log.state, containers, inputs);
}

/** The catalog while host 2 has not confirmed these addresses. */
export function withUnconfirmed(catalog: Catalog, addresses: readonly string[], hasList = false): Catalog {
  return { ...catalog, unconfirmed: new Map([[node(2), { addresses: addresses.map(toIp), hasList }]]) };
}

/** A TCP packet, or without a port a ping. */
export function attempt(from: string, to: string, port: number | null, lastMs = 0): RecordedAttempt {
  return {
    from: toIp(from),
    to: toIp(to),
    protocol: port === null ? 'icmp' : 'tcp',
    port,
    packets: 1,
    lastMs,
  };
}

/** The records of attempts that were made while the containers of `networks` ran. */
export function attribute(
  attempts: readonly RecordedAttempt[],
  networks: readonly PolicyNetwork[],
): readonly DenialRecord[] {
  const owners = { networks, departed: [] };
  return attempts.flatMap((each) => DENIAL_RULES.attribute(each, owners, owners) ?? []);
}

/** What a log keeps of these records. */
export function stillDenied(
  records: readonly DenialRecord[],
  networks: readonly PolicyNetwork[],
  nowMs: number,
  departed: readonly Departure[] = [],
): readonly DenialRecord[] {
  const log = new AttemptLog(DENIAL_RULES);
  log.restore({ records, overflowMs: 0 }, nowMs);
  log.add([], { networks, departed }, nowMs);
  return log.history.records;
}
