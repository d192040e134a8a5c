/** Finds the entries of `--allow-from` that match no container, and what each was probably meant to be. Pure. */
import type { UnmatchedEntry } from '../../api/problems/allow-from.ts';
import type { ContainerIdentity } from '../../cluster/state/containers/identities.ts';
import { ownedNameKey } from '../../cluster/state/containers/names.ts';
import type { NamedNetwork } from '../../cluster/state/networks/named-network.ts';
import { grantText, parseGrant } from '../../config/restrictions.ts';
import { closestWord } from '../../config/user-input.ts';
import { cidrContains } from '../../lib/net/cidr.ts';
import type { CatalogHost } from './catalog.ts';
import { identityName, selectorsOf } from './permissions.ts';

type Identity = Omit<ContainerIdentity, 'address'>;

/**
 * The entries of a network's `--allow-from` that match no container. The network must have a policy, because hosts
 * announce container identities only on such networks.
 */
export function unmatchedOnNetwork(
  { id, range, allowFrom = [] }: Pick<NamedNetwork, 'id' | 'range' | 'allowFrom'>,
  hosts: readonly CatalogHost[],
): readonly UnmatchedEntry[] {
  if (allowFrom.length === 0) return [];
  const running = hosts
    .flatMap(({ identities }) => identities)
    .filter(({ address }) => cidrContains(range, address));
  const isStopped = (selector: string): boolean => {
    const [project = '', name = ''] = selector.toLowerCase().split('/');
    return hosts.some(({ ownedNames }) => ownedNames.includes(ownedNameKey(project, name, id)));
  };
  return unmatchedEntries(allowFrom, running, isStopped);
}

/**
 * The entries that match no running container, each with the closest match as a suggestion. Empty while no container
 * runs, as on a new network. An entry that names a stopped container is no typo, and gets no suggestion.
 */
export function unmatchedEntries(
  entries: readonly string[],
  running: readonly Identity[],
  isStopped: (selector: string) => boolean,
): readonly UnmatchedEntry[] {
  if (running.length === 0) return [];
  const selectors = new Set(running.flatMap(selectorsOf));
  return entries.flatMap((entry) => {
    const grant = parseGrant(entry);
    if (grant === undefined || selectors.has(grant.selector)) return [];
    const selector = isStopped(grant.selector) ? undefined : nearestSelector(grant.selector, running);
    return { entry, nearest: selector === undefined ? null : grantText({ ...grant, selector }) };
  });
}

function nearestSelector(selector: string, running: readonly Identity[]): string | undefined {
  const [project = '', name = ''] = selector.split('/');
  const closestBy = (text: string, part: (identity: Identity) => string | null): Identity | undefined => {
    const word = closestWord(text, [...new Set(running.flatMap((each) => part(each) ?? []))]);
    return running.find((each) => part(each) === word);
  };
  const inProject = project === '' ? undefined : closestBy(project, (each) => each.project);
  if (name === '*' && inProject !== undefined) return `${inProject.project}/*`;

  // Compose names a project after its folder, so people more often get the project wrong than the service.
  const service = name === '*' ? project : name;
  const found =
    closestBy(selector, identityName) ??
    closestBy(service, (each) => each.service) ??
    closestBy(service, (each) => each.name) ??
    inProject;
  return found && identityName(found);
}
