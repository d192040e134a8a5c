/** Says why a name leads to no container, and which name would. Pure. */
import type { Container, ContainerNetwork } from '../../api/applications.ts';
import { cause } from '../../api/problems/conclusions.ts';
import { list } from '../../api/problems/definition.ts';
import type { Conclusion } from '../../api/why.ts';
import { isShortId } from '../../cluster/state/containers/names.ts';
import { DNS_LABEL } from '../../config/domain.ts';
import { closestWord } from '../../config/user-input.ts';
import { splitName } from '../../services/catalog/name-grammar.ts';

/** The most names that one is compared with. */
const CANDIDATES_MAX = 256;

/** For a name that nobody has. `neighbours` are the containers that the client could mean. */
export function unknownName(
  name: string,
  neighbours: readonly Container[],
  hosts: readonly string[],
): Conclusion {
  if (name === 'host.docker.internal')
    return cause(
      'name-unresolved',
      `On Linux, a container knows ${name} only from its own configuration.`,
      `For a program of its host, give the service "extra_hosts: ['${name}:host-gateway']". For another container, use that one's name.`,
    );
  const text = `No container or host is named "${name}".`;
  const meant = nearestName(name, neighbours, hosts);
  if (meant !== undefined)
    return cause('name-unresolved', `${text} Did you mean ${meant}?`, 'Correct the name.');
  const known = [...new Set(neighbours.map(usualName))].sort();
  const hint = known.length > 0 ? ` There are ${list(known)}.` : '';
  return cause(
    'name-unresolved',
    text + hint,
    'Correct the name, or start the container. "tsflannel ps" lists all.',
  );
}

export function nearestName(
  name: string,
  containers: readonly Container[],
  hosts: readonly string[],
): string | undefined {
  const all = containers.flatMap((each) => [
    usualName(each),
    each.name,
    ...each.networks.flatMap(({ names }) => names),
  ]);
  const [label] = splitName(name);
  const candidates = [...new Set([...all, ...hosts])]
    .filter((each) => each !== name && !isShortId(each))
    .sort((a, b) => Math.abs(a.length - label.length) - Math.abs(b.length - label.length))
    .slice(0, CANDIDATES_MAX);
  // People also write the image, as in "postgres".
  const byImage = containers.find(({ image }) => image?.replace(/.*\//, '').replace(/[:@].*/, '') === name);
  return closestWord(label, candidates) ?? closestWord(name, candidates) ?? (byImage && usualName(byImage));
}

/** For a container on the client's network that lacks a short name there; null if it has the name. */
export function missingName(
  name: string,
  server: Container,
  { name: network, kind, names }: ContainerNetwork,
): Conclusion | null {
  if (kind === 'local' || names.includes(name) || server.replicaOf === name) return null;
  if (names.length === 0)
    return cause(
      'name-unresolved',
      `${server.name} on ${server.node.name} is hidden from the DNS of other hosts.`,
      `Recreate it without the label ${DNS_LABEL}, and check that DNS is turned on for its host.`,
    );
  if (name.includes('.')) return null;
  return cause(
    'name-unresolved',
    `${server.name} does not have the name ${name} on network ${network}. An alias counts only on its own network.`,
    `Use the name ${names[0]}, or add the alias on ${network} too.`,
  );
}

/** The name of the owner's service may lead to another project among `all`. */
export function namelessSidecar(sidecar: Container, owner: Container, all: readonly Container[]): Conclusion {
  const isAmbiguous = all.some(
    ({ project, service }) => service === owner.service && project !== owner.project,
  );
  const name = isAmbiguous ? owner.name : (owner.service ?? owner.name);
  return cause(
    'name-unresolved',
    `${sidecar.name} uses the network of ${owner.name} (network_mode), and has no name or address of its own.`,
    `Use the name ${name}.`,
  );
}

function usualName({ replicaOf, service, name }: Container): string {
  return replicaOf ?? service ?? name;
}
