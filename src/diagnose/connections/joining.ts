/**
 * Chooses which container should join which network so that two containers can talk. As far as Docker allows, the
 * choice exposes them to no other application, and leaves their access to the LAN and the internet unchanged. Pure.
 */
import type { Container, ContainerNetwork } from '../../api/applications.ts';
import { NETWORK_NAME_PATTERN } from '../../cluster/state/networks/named-network.ts';
import { DEFAULT_BRIDGE, NETWORK_NAME } from '../../runtime/names.ts';

export type Network = Pick<ContainerNetwork, 'name' | 'kind' | 'internal' | 'limited' | 'openToHosts'>;

export interface Plan {
  readonly network: Network;
  /** Whether the network has to be created first. */
  readonly isNew: boolean;
  readonly joining: readonly Container[];
  /** Whether the network replaces the default network of their Compose project. */
  readonly replacesDefault: boolean;
}

/** The values of `network_mode` with which a container cannot be connected to a network. */
export const EXCLUSIVE_MODES: readonly string[] = ['host', 'none'];
const MODES: readonly string[] = [...EXCLUSIVE_MODES, DEFAULT_BRIDGE];
/**
 * The prefix for the name of a network that must sort last. Docker takes a container's default route from the
 * first of its networks by name.
 */
const LAST_IN_ORDER = 'zz-';

/**
 * Chooses the network through which a client and a server should talk. It prefers a project's own network, then a named
 * one, then the shared one. Within each kind, the server's networks come before the client's. `all` are the containers
 * of all hosts.
 */
export function planConnection(client: Container, server: Container, all: readonly Container[]): Plan {
  for (const kind of ['local', 'named', 'shared']) {
    const ofKind = (one: Container): readonly Network[] => one.networks.filter((each) => each.kind === kind);
    const plan = joinOne(client, server, ofKind(server), all) ?? joinOne(server, client, ofKind(client), all);
    if (plan !== undefined) return plan;
  }
  return newNetwork([server, client], all);
}

/**
 * Chooses a network for a container that is on no network of the cluster. `partners` are the containers that
 * it may be meant to talk to.
 */
export function planEntry(
  container: Container,
  partners: readonly Container[],
  all: readonly Container[],
): Plan {
  for (const partner of partners) {
    const networks = partner.networks.filter(({ kind }) => kind !== 'local');
    const plan = joinOne(container, partner, networks, all);
    if (plan !== undefined) return plan;
  }
  return newNetwork([container], all);
}

export function hasNetworkMode({ networks }: Container): boolean {
  return networks.some(({ name }) => MODES.includes(name));
}

export function isOnProjectDefault({ project, networks }: Container): boolean {
  return networks.every(({ name }) => name === `${project}_default`);
}

export function isOnShared({ networks }: Container): boolean {
  return networks.some(({ kind }) => kind === 'shared');
}

/** Whether a container reaches neither the LAN nor the internet. */
export function hasNoWayOut({ networks }: Container): boolean {
  return networks.every(({ name, internal }) => internal || name === 'none');
}

function joinOne(
  container: Container,
  partner: Container,
  networks: readonly Network[],
  all: readonly Container[],
): Plan | undefined {
  const network = networks.find(
    (each) =>
      canJoin(container, partner, each) &&
      (each.kind === 'local' || !each.internal || spansInternal([container, partner])) &&
      keepsRoutes(container, each) &&
      isPrivate(container, partner, each, all),
  );
  if (network === undefined) return undefined;
  return {
    network,
    isNew: false,
    joining: [container],
    replacesDefault: replacesDefault(container, partner, network),
  };
}

/**
 * Whether the network can replace the default network of the container's project. An internal one cannot,
 * because it would cut the project off from the internet.
 */
function replacesDefault(container: Container, partner: Container, { kind, internal }: Network): boolean {
  return kind !== 'local' && !internal && areRelatives(container, partner) && isOnProjectDefault(container);
}

function canJoin(container: Container, partner: Container, network: Network): boolean {
  if (network.kind === 'named') return true;
  if (network.kind === 'shared') return replacesDefault(container, partner, network);
  const isOfProject = areRelatives(container, partner) && network.name.startsWith(`${container.project}_`);
  return isOfProject && container.node.id === partner.node.id;
}

/**
 * Whether joining the network leaves the container's access to the LAN and the internet as it is. Any network
 * that is not internal may become the default route, and the shared network works only as the default route.
 */
function keepsRoutes(container: Container, { internal, limited }: Network): boolean {
  return internal === true || (!limited && !isConfined(container) && !isOnShared(container));
}

function isConfined(container: Container): boolean {
  return container.networks.some(({ limited }) => limited) || hasNoWayOut(container);
}

/** Whether an internal named network works on the hosts of these containers. */
function spansInternal(containers: readonly Container[]): boolean {
  return !containers.some(({ usesNftablesBackend }) => usesNftablesBackend);
}

/** Whether the network has nobody but the partner, its replicas, and the container's own project. */
function isPrivate(
  container: Container,
  partner: Container,
  network: Network,
  all: readonly Container[],
): boolean {
  const isMember = ({ node, networks }: Container): boolean =>
    (network.kind !== 'local' || node.id === partner.node.id) &&
    networks.some(({ name, kind }) => name === network.name && kind === network.kind);
  const isPartner = (one: Container): boolean =>
    one === partner || (areRelatives(one, partner) && one.service === partner.service);
  return all.filter(isMember).every((member) => isPartner(member) || areRelatives(member, container));
}

export function areRelatives(one: Container, other: Container): boolean {
  return one.project !== null && one.project === other.project;
}

/**
 * Plans a new network. It is internal, which changes nobody's routes, unless it can replace the default
 * network of one project. Where internal networks do not work, a name that sorts last keeps the routes too.
 */
function newNetwork(joining: readonly [Container, ...Container[]], all: readonly Container[]): Plan {
  const [first] = joining;
  const isOneProject = joining.every((each) => areRelatives(each, first));
  const movesProject = isOneProject && joining.every((each) => isOnProjectDefault(each) && !isConfined(each));
  const stem = isOneProject ? `${first.project}` : joining.map(({ name }) => name).join('-');
  const known = [...joining, ...all];
  const plan = { isNew: true, joining, replacesDefault: movesProject };
  if (movesProject || spansInternal(known))
    return { ...plan, network: { name: freeName(stem, known), kind: 'named', internal: !movesProject } };
  const name = freeName(stem, known, LAST_IN_ORDER);
  return { ...plan, network: { name, kind: 'named', limited: joining.some(isConfined) } };
}

function freeName(stem: string, containers: readonly Container[], prefix = ''): string {
  const used = containers.flatMap(({ networks }) => networks.map(({ name }) => name));
  const taken = new Set([...MODES, NETWORK_NAME, 'default', ...used]);
  const base = prefix + (NETWORK_NAME_PATTERN.test(`${prefix}${stem}-000`) ? stem : 'link');
  let name = base;
  for (let number = 2; taken.has(name); number++) name = `${base}-${number}`;
  return name;
}
