/** Says why two containers without a common network cannot talk, and which should join which network. Pure. */
import type { Container, ContainerNetwork } from '../../api/applications.ts';
import { cause } from '../../api/problems/conclusions.ts';
import { commandWord } from '../../api/problems/definition.ts';
import {
  defaultNetworkLine,
  KEEP_DEFAULT_ROUTE,
  serviceNetworkLines,
} from '../../api/problems/network-advice.ts';
import type { Conclusion } from '../../api/why.ts';
import { NETWORK_NAME_PATTERN } from '../../cluster/state/networks/named-network.ts';
import { DEFAULT_BRIDGE, NETWORK_NAME } from '../../runtime/names.ts';

type Network = Pick<ContainerNetwork, 'name' | 'kind' | 'internal'>;

/** The values of `network_mode`. A container with one of the first two cannot be connected to a network. */
const EXCLUSIVE_MODES: readonly string[] = ['host', 'none'];
const MODES: readonly string[] = [...EXCLUSIVE_MODES, DEFAULT_BRIDGE];

export function separated(client: Container, server: Container): Conclusion {
  const areInCluster = clusterNetworkOf(client) !== undefined && clusterNetworkOf(server) !== undefined;
  const rule = areInCluster ? 'tsflannel drops packets between networks.' : 'They have no network in common.';
  return cause(
    'networks-isolated',
    `${placeOf(client)} and ${placeOf(server)}. ${rule}`,
    adviceFor(client, server),
  );
}

/** The conclusion for a container that no other host can reach. `network` is where its project runs. */
export function outsideCluster(server: Container, network: Network | undefined): Conclusion {
  const fix = network ? joinAdvice(server, network, true) : newNetworkAdvice([server], true);
  return cause('networks-isolated', `${placeOf(server)}, so it has no address in the cluster.`, fix);
}

/** A named network if the container has one, because those work beside other networks. */
export function clusterNetworkOf({ networks }: Container): Network | undefined {
  return networks.find(({ kind }) => kind === 'named') ?? networks.find(({ kind }) => kind === 'shared');
}

export function usesHostNetwork({ networks }: Container): boolean {
  return networks.some(({ name, kind }) => kind === 'local' && name === 'host');
}

function placeOf(container: Container): string {
  const { name, node, networks } = container;
  const network = clusterNetworkOf(container) ?? networks[0];
  if (network === undefined) return `${name} is on no network`;
  if (network.kind === 'shared') return `${name} is on the shared network`;
  if (network.kind === 'named') return `${name} is on network ${network.name}`;
  if (EXCLUSIVE_MODES.includes(network.name)) return `${name} has the network mode ${network.name}`;
  return `${name} is on ${node.name}'s local network ${network.name}`;
}

function adviceFor(client: Container, server: Container): string {
  const source = clusterNetworkOf(client);
  const target = clusterNetworkOf(server);
  const isOneProject = client.project === server.project;
  if (target?.kind === 'named') return joinAdvice(client, target, isOneProject);
  if (source !== undefined) return joinAdvice(server, source, isOneProject);
  if (target !== undefined) return joinAdvice(client, target, isOneProject);
  return newNetworkAdvice([server, client], isOneProject);
}

function newNetworkAdvice(containers: readonly Container[], isOneProject: boolean): string {
  const taken = [
    ...MODES,
    NETWORK_NAME,
    'default',
    ...containers.flatMap(({ networks }) => networks.map(({ name }) => name)),
  ];
  const project = containers[0]?.project ?? 'app';
  const isUsable = (name: string): boolean => NETWORK_NAME_PATTERN.test(name) && !taken.includes(name);
  const name = [project, `${project}-net`].find(isUsable) ?? 'app-net';
  const steps = containers.map((each) => joinAdvice(each, { name, kind: 'named' }, isOneProject));
  return [
    `Unless that network exists, run "tsflannel network create ${name}" on a voter.`,
    ...new Set(steps),
  ].join(' ');
}

/** `movesProject`: the network is for the container's whole Compose project, and not another application's. */
function joinAdvice(container: Container, target: Network, movesProject: boolean): string {
  const { node, service, networks } = container;
  const name = commandWord(container.name, 'CONTAINER');
  const network = { ...target, name: commandWord(target.name, 'NETWORK') };
  if (networks.some((each) => each.kind === 'local' && each.name === network.name))
    return `On ${node.name}, remove the containers of that local network, run "docker network rm ${network.name}", and recreate them once tsflannel has created its own.`;
  const setUp = network.kind === 'shared' ? `Run "tsflannel docker-opts --apply" on ${node.name}. ` : '';
  if (endsUpBesideShared(container, network)) return setUp + besideSharedAdvice(container, network);
  const canConnect =
    network.kind === 'named' && !networks.some((each) => EXCLUSIVE_MODES.includes(each.name));
  if (service !== null) {
    const change = composeChange(container, serviceInWords(service), network, movesProject);
    const stopgap = canConnect
      ? ` A temporary fix is "docker network connect --alias ${commandWord(service, 'SERVICE')} ${network.name} ${name}".`
      : '';
    return `${setUp}In compose.yaml on ${node.name}, ${change}. Then run "docker compose up -d --force-recreate" there.${stopgap}`;
  }
  if (canConnect) return `On ${node.name}, run "docker network connect ${network.name} ${name}".`;
  return `${setUp}On ${node.name}, recreate ${name} with "--network ${network.name}" as its only network.`;
}

/** Whether joining a network puts a container on the shared network and on another one that it needs. */
function endsUpBesideShared(container: Container, network: Network): boolean {
  const { service, networks } = container;
  if (network.kind === 'named') return networks.some(({ kind }) => kind === 'shared');
  return service !== null && !hasNetworkMode(container) && !isOnProjectDefault(container);
}

/** Other hosts reach a container on the shared network only while that has its default route. */
function besideSharedAdvice({ name, node, service }: Container, network: Network): string {
  const step =
    service === null
      ? `run "docker network connect ${KEEP_DEFAULT_ROUTE} ${network.name} ${commandWord(name, 'CONTAINER')}" on ${node.name}`
      : `in compose.yaml on ${node.name}, ${serviceNetworkLines(serviceInWords(service), network.name, null)}. Set "gw_priority: 1" on the service's entry for ${NETWORK_NAME}, and run "docker compose up -d --force-recreate" there`;
  const home = network.kind === 'named' ? network.name : 'a named network ("tsflannel network create NAME")';
  return [
    `Network ${NETWORK_NAME} works across hosts only as a container's default route, which a second network can take over.`,
    `With Docker 28 or later, ${step}.`,
    `Otherwise use ${home} in place of ${NETWORK_NAME}, for ${name} and all containers that it talks to there.`,
  ].join(' ');
}

function hasNetworkMode({ networks }: Container): boolean {
  return networks.some(({ name }) => MODES.includes(name));
}

function isOnProjectDefault({ project, networks }: Container): boolean {
  return networks.every(({ name }) => name === `${project}_default`);
}

function serviceInWords(service: string): string {
  return `the service ${commandWord(service, 'SERVICE')}`;
}

function composeChange(
  container: Container,
  subject: string,
  network: Network,
  movesProject: boolean,
): string {
  if (hasNetworkMode(container))
    return `remove network_mode, ${serviceNetworkLines(subject, network.name, [])}`;
  const isOnDefault = isOnProjectDefault(container);
  // An internal network in place of its own would cut the project off from the internet.
  if (isOnDefault && !network.internal && (movesProject || network.kind === 'shared'))
    return `add ${defaultNetworkLine(network.name)} at the top level`;
  // The keys of other networks in compose.yaml are not known.
  return serviceNetworkLines(subject, network.name, isOnDefault ? ['default'] : null);
}
