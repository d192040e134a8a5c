/** Applies the command by which a host tells the names of its containers. Pure. */
import { CONTAINER_NAMES_MAX, NAMED_CONTAINERS_MAX, NAMES_BYTES_MAX } from '../config/limits.ts';
import { canonicalJson } from '../config/strict-json.ts';
import { EXIT } from '../errors.ts';
import { cidrContains } from '../net/cidr.ts';
import type { Ip } from '../net/ip.ts';
import type { SetNamesCommand } from './command.ts';
import { subnetsOf } from './lease.ts';
import { applyDifference, type NamedContainer, withNames } from './names.ts';
import type { ClusterState } from './state.ts';
import { notAMember, type Outcome, refuseWith } from './transition.ts';

export function setNames(state: ClusterState, command: SetNamesCommand): Outcome {
  const { nodeId } = command;
  const member = state.members.get(nodeId);
  if (member === undefined) return notAMember(state, nodeId);
  const subnets = [...state.leases.values()].filter((lease) => lease.nodeId === nodeId).flatMap(subnetsOf);
  const isInside = (ip: Ip): boolean => subnets.some((subnet) => cidrContains(subnet, ip));
  if (!command.containers.every(({ addresses }) => addresses.every(isInside)))
    return refuseWith(
      state,
      'names-outside-lease',
      EXIT.conflict,
      `Host ${member.name} names containers outside of its lease.`,
      'Wait a moment: it tells them anew when it knows its lease.',
    );
  const containers = applyDifference(state.names.get(nodeId) ?? [], command);
  const names = withNames(state.names, nodeId, containers);
  const lists = [...names.values()];
  const count = lists.reduce((sum, list) => sum + list.length, 0);
  const bytes = lists.reduce((sum, list) => sum + sizeOf(list), 0);
  const isTooMuch =
    containers.length > CONTAINER_NAMES_MAX || count > NAMED_CONTAINERS_MAX || bytes > NAMES_BYTES_MAX;
  // A command that only removes names is never refused.
  if (isTooMuch && command.containers.length > 0)
    return refuseWith(
      state,
      'too-many-names',
      EXIT.failed,
      `The cluster keeps the names of ${CONTAINER_NAMES_MAX} containers a host and ${NAMED_CONTAINERS_MAX} in all.`,
      'Other hosts do not know the newest containers by name; use their addresses.',
    );
  return { state: { ...state, names }, result: { kind: 'names-set' } };
}

/** Cache of the JSON size of each list of containers. Lists are replaced and never changed, so each is measured once. */
const sizes = new WeakMap<readonly NamedContainer[], number>();

function sizeOf(containers: readonly NamedContainer[]): number {
  const known = sizes.get(containers);
  if (known !== undefined) return known;
  const size = canonicalJson(containers).length;
  sizes.set(containers, size);
  return size;
}
