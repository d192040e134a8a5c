/** Chooses the names that the kernel hands to the agent, and what happens to each while no agent runs. Pure. */
import { isShortId, nameOfKey, projectOfKey } from '../../cluster/state/names.ts';
import type { Directory } from './directory.ts';
import type { LocalContainer } from './local-containers.ts';
import { reverseName } from './message.ts';
import type { Grace } from './ruleset.ts';
import type { Usage } from './usage.ts';

/** The longest name that DNS allows. */
const NAME_LENGTH_MAX = 253;

/** With more containers in the cluster, each change of an exact list would cost every host too much. */
const LISTED_CONTAINERS_MAX = 2_048;

/** Whether the cluster has too many names to list. The agent then takes every query, and only those in use are listed. */
export function hasTooManyNames({ hosts }: Directory): boolean {
  return hosts.reduce((sum, { containers }) => sum + containers.length, 0) > LISTED_CONTAINERS_MAX;
}

export function interceptedNames(
  directory: Directory,
  containers: readonly LocalContainer[],
  { answered, passedOn, external }: Pick<Usage, 'answered' | 'passedOn' | 'external'>,
): ReadonlyMap<string, Grace> {
  // The kernel cannot tell for which container Docker forwards a query, nor Docker from other programs of root.
  const forwarded = containers.filter(({ isRunning, usesDockerDns }) => isRunning && usesDockerDns);
  const servesNetwork = forwarded.some(({ getsShortNames }) => getsShortNames);
  const servesOthers = forwarded.some(({ getsShortNames }) => !getsShortNames);
  const names = new Map<string, Grace>();
  const hold = (name: string, mayBeWantedByOthers: boolean): void => {
    const isOnlyOurs = !passedOn.get(name) && (answered.get(name) ?? !mayBeWantedByOthers);
    names.set(name, servesNetwork && isOnlyOurs ? 'held' : 'held-for-containers');
  };
  const addDotted = (name: string): void => {
    if (external.get(name) || name.length > NAME_LENGTH_MAX) return;
    if (answered.get(name) ?? !endsLikePublicName(name)) hold(name, false);
    else names.set(name, 'released');
  };
  for (const { links } of containers) for (const alias of links.keys()) hold(alias, servesOthers);
  // A project's name is denied while its service is stopped, and must not go to a machine of the LAN.
  const projects = new Set(
    containers.flatMap((each) => (each.isRunning && each.isOnNetwork ? each.project : [])),
  );
  for (const key of directory.hosts.find(({ isOwn }) => isOwn)?.services ?? [])
    if (projects.has(projectOfKey(key))) hold(nameOfKey(key), true);
  if (hasTooManyNames(directory)) {
    for (const name of answered.keys()) hold(name, false);
    return names;
  }
  for (const host of directory.hosts) {
    for (const container of host.containers)
      for (const name of container.names) {
        hold(name, servesOthers);
        if (!isShortId(name) || name === container.names[0])
          for (const hostName of host.names) addDotted(`${name}.${hostName}`);
      }
    for (const name of host.names) name.includes('.') ? addDotted(name) : hold(name, true);
    for (const { addresses } of [host, ...host.containers])
      for (const ip of addresses) names.set(reverseName(ip), 'released');
  }
  return names;
}

/** Whether the last label could be a top-level domain. */
function endsLikePublicName(name: string): boolean {
  return /\.([a-z]{2,}|xn--[^.]+)$/.test(name);
}
