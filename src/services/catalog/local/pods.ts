/**
 * The members of a Podman pod share its addresses, and the cluster has one record for each address. So the pod takes over
 * the names of its running members, and the service of one of them. Pure.
 */
import { groupBy } from '../../../lib/collections/group-by.ts';
import type { Attachment, LocalContainer } from './local-container.ts';

export function mergePods(containers: readonly LocalContainer[]): readonly LocalContainer[] {
  // The oldest member comes first, so that a new member cannot replace the pod's service with its own.
  const members = containers.filter(({ pod, isRunning }) => pod !== undefined && isRunning).toReversed();
  if (members.length === 0) return containers;
  const byPod = groupBy(members, ({ pod }) => pod);
  const merged = new Map<string, LocalContainer>();
  for (const container of containers) {
    const own = byPod.get(container.id);
    if (own === undefined) continue;
    const pod = withMembers(
      container,
      own.filter(({ isPublished }) => isPublished),
    );
    merged.set(pod.id, pod);
    for (const member of own) merged.set(member.id, asMemberOf(pod, member));
  }
  return containers.map((container) => merged.get(container.id) ?? container);
}

function withMembers(pod: LocalContainer, members: readonly LocalContainer[]): LocalContainer {
  const podNames = pod.attachments.flatMap(({ names }) => names);
  const canServe = ({ service }: LocalContainer): boolean => service !== null && !podNames.includes(service);
  const replica = [pod, ...(pod.isPublished ? members : [])].find(canServe) ?? pod;
  const { service, serviceLabel, sharesService } = replica;

  const withNames = (attachment: Attachment): Attachment => {
    const added = members
      .flatMap(({ attachments }) => attachments)
      .filter(({ network }) => network === attachment.network);
    // Leave out a name that equals the service's, because the name would hide the service's address.
    const names = added.flatMap((each) => each.names).filter((name) => name !== service);
    const aliases = added.flatMap((each) => each.aliases);
    return {
      ...attachment,
      names: [...new Set([...attachment.names, ...names])],
      aliases: [...new Set([...attachment.aliases, ...aliases])],
    };
  };
  return {
    ...pod,
    project: [pod, ...members].find(({ project }) => project !== null)?.project ?? null,
    attachments: pod.attachments.map(withNames),
    service,
    serviceLabel,
    sharesService,
    prefersLocal: pod.prefersLocal || replica.prefersLocal,
    isHealthy: pod.isHealthy && replica.isHealthy,
  };
}

/**
 * A pod's member without the names and service that the pod has taken over. A service label that the pod has
 * not taken over stays, so that `status` names it.
 */
function asMemberOf(pod: LocalContainer, member: LocalContainer): LocalContainer {
  const isTakenOver = member.serviceLabel?.toLowerCase() === pod.service;
  return {
    ...member,
    attachments: [],
    isPublished: pod.isPublished && member.isPublished,
    service: null,
    serviceLabel: isTakenOver ? null : member.serviceLabel,
    prefersLocal: member.prefersLocal && !isTakenOver,
  };
}
