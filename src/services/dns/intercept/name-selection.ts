/** Chooses the names that the kernel hands to the agent, and what happens to each while no agent runs. Pure. */
import { isShortId, nameOfKey, networkOfKey, projectOfKey } from '../../../cluster/state/names.ts';
import type { LocalContainer } from '../../catalog/local/local-container.ts';
import { tasksNamesOf } from '../../catalog/name-grammar.ts';
import type { Directory } from '../resolve/directory.ts';
import { listDockerNames } from '../resolve/docker-names.ts';
import { resolveDotted } from '../resolve/lookup.ts';
import { reverseName } from '../resolve/message.ts';
import type { Usage } from '../usage.ts';
import type { Grace } from './ruleset.ts';

/** The longest name that DNS allows. */
const NAME_LENGTH_MAX = 253;

/** With more containers in the cluster, each change of an exact list would cost every host too much. */
const LISTED_CONTAINERS_MAX = 2_048;

/** Whether the cluster has too many names to list. The agent then takes every query, and only those in use are listed. */
export function hasTooManyNames({ hosts, services }: Directory): boolean {
  return (
    hosts.reduce((sum, { containers }) => sum + containers.length, services.length) > LISTED_CONTAINERS_MAX
  );
}

export function interceptedNames(
  directory: Directory,
  containers: readonly LocalContainer[],
  { answered, passedOn, external }: Pick<Usage, 'answered' | 'passedOn' | 'external'>,
): ReadonlyMap<string, Grace> {
  // The kernel cannot tell for which container Docker forwards a query, nor Docker from other programs of root.
  const forwarded = containers.filter(({ isRunning, usesDockerDns }) => isRunning && usesDockerDns);
  const servesNetwork = forwarded.some(({ getsShortNames }) => getsShortNames);
  const networksOf = networksByName(directory);
  const isOn = ({ isOnNetwork, networks }: LocalContainer, name: string): boolean =>
    (isOnNetwork && (networksOf.get(name)?.has(undefined) ?? true)) ||
    networks.some((id) => networksOf.get(name)?.has(id) ?? true);
  // Containers with the same networks count once, because each name is compared with each of them.
  const kinds = (list: readonly LocalContainer[]): readonly LocalContainer[] => [
    ...new Map(
      list.map((each) => [`${each.getsShortNames} ${each.isOnNetwork} ${each.networks}`, each]),
    ).values(),
  ];
  const forwardedKinds = kinds(forwarded);
  const allKinds = kinds(containers);
  const servesOthers = (name: string): boolean =>
    forwardedKinds.some((each) => !each.getsShortNames || !isOn(each, name));
  /** Whether a name is only on named networks that no container of this host is on. */
  const isForeign = (name: string): boolean =>
    networksOf.get(name)?.has(undefined) === false && !allKinds.some((each) => isOn(each, name));
  const names = new Map<string, Grace>();
  const hold = (name: string, mayBeWantedByOthers: boolean): void => {
    const isOnlyOurs = !passedOn.get(name) && (answered.get(name) ?? !mayBeWantedByOthers);
    names.set(name, servesNetwork && isOnlyOurs ? 'held' : 'held-for-containers');
  };
  const isWanted = (name: string): boolean => !external.get(name) && name.length <= NAME_LENGTH_MAX;
  const addDotted = (name: string): void => {
    if (!isWanted(name)) return;
    if (answered.get(name) ?? !endsLikePublicName(name)) hold(name, false);
    else names.set(name, 'released');
  };
  for (const { links } of containers) for (const alias of links.keys()) hold(alias, servesOthers(alias));
  // A project's name is denied while its service is stopped, and must not go to a machine of the LAN.
  const projects = new Set(
    containers.flatMap((each) => (each.isRunning && each.isOnNetwork ? each.project : [])),
  );
  for (const key of directory.hosts.find(({ isOwn }) => isOwn)?.ownedNames ?? [])
    if (networkOfKey(key) === undefined && projects.has(projectOfKey(key))) hold(nameOfKey(key), true);
  for (const name of directory.hosts.flatMap(({ ownedNames }) =>
    ownedNames.filter(networkOfKey).map(nameOfKey),
  ))
    if (!isForeign(name)) hold(name, true);
  if (hasTooManyNames(directory)) {
    // Docker's names with a dot are never held.
    for (const name of answered.keys())
      if (!name.includes('.') || resolveDotted(directory, name)) hold(name, false);
    return names;
  }
  const addName = (name: string, dotted: readonly string[]): void => {
    if (isForeign(name)) for (const each of [name, ...dotted].filter(isWanted)) names.set(each, 'released');
    else {
      hold(name, servesOthers(name));
      for (const each of dotted) addDotted(each);
    }
  };
  for (const host of directory.hosts) {
    for (const container of host.containers)
      for (const name of container.names) {
        const hasDottedForm = !isShortId(name) || name === container.names[0];
        addName(name, hasDottedForm ? host.names.map((hostName) => `${name}.${hostName}`) : []);
      }
    for (const name of host.names) name.includes('.') ? addDotted(name) : hold(name, true);
    for (const { addresses } of [host, ...host.containers])
      for (const ip of addresses) names.set(reverseName(ip), 'released');
  }
  for (const { name, address } of directory.services) {
    addName(name, []);
    names.set(reverseName(address), 'released');
  }
  const tasksNames = directory.hosts.flatMap((host) => host.containers.flatMap(tasksNamesOf));
  for (const name of [...listDockerNames(directory, containers), ...tasksNames])
    if (!names.has(name) && name.length <= NAME_LENGTH_MAX) names.set(name, 'released');
  return names;
}

/** The ids of the networks that have each name; undefined stands for the shared one. Empty without named networks. */
function networksByName({
  hosts,
  networks,
  services,
}: Directory): ReadonlyMap<string, ReadonlySet<string | undefined>> {
  const byName = new Map<string, Set<string | undefined>>();
  const add = (name: string, network: string | undefined): void =>
    void byName.set(name, (byName.get(name) ?? new Set()).add(network));
  for (const { containers, ownedNames } of networks.length > 0 ? hosts : []) {
    for (const { names, network } of containers) for (const name of names) add(name, network);
    for (const key of ownedNames) add(nameOfKey(key), networkOfKey(key));
  }
  for (const { name, network } of services) add(name, network);
  return byName;
}

/** Whether the last label could be a top-level domain. */
function endsLikePublicName(name: string): boolean {
  return /\.([a-z]{2,}|xn--[^.]+)$/.test(name);
}
