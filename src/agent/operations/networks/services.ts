/** The `service` commands: finds the service that a user means, and releases its address. */
import type { Applications, Container } from '../../../api/applications.ts';
import type { ServiceEntry } from '../../../api/networks.ts';
import type { Params } from '../../../api/protocol.ts';
import { isRemoved } from '../../../cluster/state/networks/named-network.ts';
import { serviceInUse } from '../../../cluster/state/networks/service-addresses.ts';
import { EXIT, shortList, TsflannelError } from '../../../lib/errors.ts';
import { reportsOf } from '../../extras/agent-parts.ts';
import { listServices } from '../../extras/service-list.ts';
import { change, newestState, type Operation } from '../operation.ts';

export function byNetworkAndName(a: ServiceEntry, b: ServiceEntry): number {
  return `${a.network} ${a.name}` < `${b.network} ${b.name}` ? -1 : 1;
}

/** Finds the service that NAME or NAME.NETWORK refers to. Throws TsflannelError unless there is exactly one. */
export function findService(services: readonly ServiceEntry[], reference: string): ServiceEntry {
  const wanted = reference.toLowerCase();
  const found = services.filter(
    (each) => each.name === wanted || qualifiedName(each).toLowerCase() === wanted,
  );
  const [first] = found;
  if (first === undefined) throw noSuchService(reference);
  if (found.length === 1) return first;
  throw TsflannelError.of(
    'ambiguous-service',
    EXIT.failed,
    `Several networks have a service ${first.name}.`,
    `Name one of ${shortList(found.map(qualifiedName))}.`,
  );
}

/**
 * Releases a service's address. Throws TsflannelError if the service has containers. Without `yes`, it also throws
 * (exit 9) if the cluster's container list is incomplete.
 */
export async function removeService(
  operation: Operation<'network' | 'extras'>,
  { service: reference, yes }: Params<'serviceRemove'>,
): Promise<ServiceEntry> {
  const { agent, replica } = operation;
  const { networks } = await newestState(operation);
  const service = findService(listServices(agent), reference);
  const network = networks.find((each) => each.name === service.network && !isRemoved(each));
  if (network === undefined) throw noSuchService(reference);

  // Also count stopped containers as users, although the Raft log does not record them. If the address were released,
  // their host would request it again at once.
  const survey = await reportsOf(agent.extras).survey.get();
  const listed = await survey.applications(replica, false);
  const users = [
    ...service.replicas,
    ...listed.containers.filter((each) => !each.stale && belongsTo(each, service)),
  ];
  const names = new Set(users.map(({ name, node }) => `${name} on ${node.name}`));
  if (names.size > 0) throw new TsflannelError(serviceInUse(service.name, [...names]));
  if (!yes) requireCompleteList(listed, service);

  const release = { kind: 'release-address', network: network.id, name: service.name } as const;
  await change(operation, release, 'address-released');
  return service;
}

function requireCompleteList({ hosts, truncated }: Applications, service: ServiceEntry): void {
  const unknown = hosts.filter((host) => host.state !== 'ok' || host.truncated || host.warnings.length > 0);
  if (unknown.length === 0 && !truncated) return;
  const where = unknown.length > 0 ? `on ${shortList(unknown.map(({ name }) => name))}` : 'of the cluster';
  throw TsflannelError.of(
    'needs-yes',
    EXIT.unsafe,
    `Cannot list all containers ${where}, so service ${service.name} may still have some. "tsflannel ps" shows why.`,
    'Add --yes to free its address anyway.',
  );
}

function belongsTo({ replicaOf, networks }: Container, service: ServiceEntry): boolean {
  return replicaOf === service.name && networks.some(({ name }) => name === service.network);
}

function qualifiedName({ name, network }: ServiceEntry): string {
  return `${name}.${network}`;
}

function noSuchService(reference: string): TsflannelError {
  return TsflannelError.of(
    'no-such-service',
    EXIT.failed,
    `Service ${JSON.stringify(reference.slice(0, 128))} not found.`,
    'List the services with "tsflannel service ls".',
  );
}
