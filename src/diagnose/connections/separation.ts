/** Says why two containers without a common network cannot talk, and words the steps that joining.ts has chosen. Pure. */
import type { Container } from '../../api/applications.ts';
import { cause } from '../../api/problems/conclusions.ts';
import { commandWord, list } from '../../api/problems/definition.ts';
import {
  defaultNetworkLine,
  RESTORE_PLACEMENT,
  serviceNetworkChange,
  serviceNetworkLines,
} from '../../api/problems/network-advice.ts';
import type { Conclusion } from '../../api/why.ts';
import {
  EXCLUSIVE_MODES,
  hasNetworkMode,
  hasNoWayOut,
  isOnProjectDefault,
  isOnShared,
  type Network,
  type Plan,
  planConnection,
  planEntry,
} from './joining.ts';
import { withShortFix } from './short-fixes.ts';

/** The conclusion for two containers without a common network. `all` are the containers of all hosts. */
export function separated(client: Container, server: Container, all: readonly Container[]): Conclusion {
  const areInCluster = clusterNetworkOf(client) !== undefined && clusterNetworkOf(server) !== undefined;
  const rule = areInCluster ? 'tsflannel drops packets between networks.' : 'They have no network in common.';
  const fix =
    placementAdvice([server, client], all) ??
    repairOf(client, [server]) ??
    repairOf(server, [client]) ??
    withShortFix(client, server, all, connectionSteps(client, server, all));
  return cause('networks-isolated', `${placeOf(client)} and ${placeOf(server)}. ${rule}`, fix);
}

/**
 * The conclusion of `why` for a container that no other host can reach, and the advice of `status`. `clients` are known
 * to need the container; the other containers of its project may need it.
 */
export function outsideCluster(
  server: Container,
  clients: readonly Container[],
  all: readonly Container[],
): Conclusion {
  const relatives = all
    .filter(({ project }) => project !== null && project === server.project)
    .sort((a, b) => (a.name < b.name ? -1 : 1));
  const partners = [...clients, ...relatives];
  const plan = planEntry(server, partners, all);
  const reminder = plan.isNew ? ' Its clients must join that network too.' : '';
  const steps = stepsOf(plan, [server, ...clients], all) + reminder;
  // Without a known client, assume that the client is a container of the same project on another host, or else any
  // container on the shared network.
  const client =
    clients[0] ?? relatives.find(({ node }) => node.id !== server.node.id) ?? all.find(isOnShared);
  const fix =
    placementAdvice([server, ...clients], all) ??
    repairOf(server, partners) ??
    (client === undefined ? steps : withShortFix(client, server, all, steps, clients.length > 0));
  return cause('networks-isolated', `${placeOf(server)}, so it has no address in the cluster.`, fix);
}

/**
 * The container's network in the cluster. A named network is preferred, because it works beside other
 * networks.
 */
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

/**
 * The advice if either container's project was started on its host without compose.spread.yaml, which assigns services
 * to hosts; otherwise null. That host may then run a second copy of the database, and editing compose.yaml to connect
 * the client would connect that copy too.
 */
export function placementAdvice(ends: readonly Container[], all: readonly Container[]): string | null {
  const unplaced = all.filter((one) => !one.removed && (one.missesPlacement || one.placedOn !== undefined));
  const affected = ends.find((end) => unplaced.some((one) => isOfSameStart(one, end)));
  if (affected === undefined) return null;
  return `Project ${affected.project} was started on ${affected.node.name} without compose.spread.yaml. Do not connect the networks, or clients may write to a second database. ${RESTORE_PLACEMENT}`;
}

function isOfSameStart(one: Container, other: Container): boolean {
  return one.project === other.project && one.node.id === other.node.id;
}

/**
 * A warning if the plan would put a second copy of a service on the network; else null. Unless `tsflannel spread` has
 * assigned the services to hosts, a replica cannot be told from an accidental second database.
 */
function secondCopyWarning(
  { network, joining, replacesDefault }: Plan,
  all: readonly Container[],
): string | null {
  if (network.kind === 'local') return null;
  const present = all.filter(({ removed, service }) => !removed && service !== null);
  const moving = replacesDefault
    ? present.filter((one) => joining.some((each) => isOfSameStart(one, each)))
    : joining;
  const members = present.filter(({ networks }) =>
    networks.some(({ name, kind }) => name === network.name && kind === network.kind),
  );
  const doubles = moving.filter(({ project, service, node }) =>
    members.some((one) => one.project === project && one.service === service && one.node.id !== node.id),
  );
  if (doubles.length === 0) return null;
  const services = list([...new Set(doubles.flatMap(({ service }) => service ?? []))]);
  return `Another host already has ${services} on network ${network.name}, and clients would use both copies. If a service keeps data, stop its second copy and give it "scale: 0" there, instead of connecting it.`;
}

/**
 * The advice for a container that has lost all its networks, or is on a local network with the same name as a partner's
 * cluster network. Null for any other container.
 */
function repairOf({ name, node, networks }: Container, partners: readonly Container[]): string | null {
  if (networks.length === 0)
    return `Recreate ${name} on ${node.name}. It was disconnected, or used the network of a container that has been replaced (network_mode).`;
  const ofCluster = partners.flatMap((each) => each.networks.filter(({ kind }) => kind !== 'local'));
  const twin = networks.find(
    (own) => own.kind === 'local' && ofCluster.some((each) => each.name === own.name),
  );
  if (twin === undefined) return null;
  return `On ${node.name}, remove the containers of that local network, run "docker network rm ${commandWord(twin.name, 'NETWORK')}", and recreate them once tsflannel has created its own.`;
}

function connectionSteps(client: Container, server: Container, all: readonly Container[]): string {
  const plan = planConnection(client, server, all);
  const { name, kind, internal } = plan.network;
  const steps = stepsOf(plan, [client, server], all) + serviceNameWarning(client, server);
  // Advise a DNS server only for a client that is not yet on a named network. Otherwise it may already have one.
  const staysInternal = kind === 'named' && internal && hasNoWayOut(client) && !clusterNetworkOf(client);
  if (!staysInternal || client.node.id === server.node.id) return steps;
  return `${steps} To resolve names on other hosts, ${client.name} also needs "dns:" (--dns) with the address that "tsflannel network inspect ${commandWord(name, 'NETWORK')}" shows.`;
}

/** Warns that the server's service name becomes visible to another project. Compose sets that name on every network. */
function serviceNameWarning(client: Container, server: Container): string {
  if (client.project === server.project || server.service === null) return '';
  return ` This connects two applications: for ${client.name}, the name ${commandWord(server.service, 'SERVICE')} may then lead to project ${server.project}.`;
}

/** The steps that carry out a plan, as text. `ends` are the containers that are to talk. */
function stepsOf(plan: Plan, ends: readonly Container[], all: readonly Container[]): string {
  const { network, isNew, joining } = plan;
  const isOneProject = new Set(ends.map(({ project }) => project)).size === 1;
  const steps = joining.map((container) => joinAdvice(container, plan, isOneProject));
  const lacksShared = joining.find(
    ({ node }) => !all.some((one) => one.node.id === node.id && isOnShared(one)),
  );
  if (network.kind === 'shared' && lacksShared !== undefined)
    steps.unshift(`Run "tsflannel docker-opts --apply" on ${lacksShared.node.name}.`);
  if (isNew) steps.unshift(creationAdvice(plan));
  const warning = secondCopyWarning(plan, all);
  if (warning !== null) steps.unshift(warning);
  if (network.openToHosts) {
    const opened = list(joining.map(({ name }) => name));
    steps.push(`The hosts with host access to ${network.name} then reach ${opened} too.`);
  }
  return [...new Set(steps)].join(' ');
}

function creationAdvice({ network, joining, replacesDefault }: Plan): string {
  const { name, internal, limited } = network;
  const option = internal ? ' --internal' : limited ? ' --egress internet' : '';
  const step = `Connect the containers through a new network that no other application uses: run "tsflannel network create ${name}${option}" on a voter, unless it exists.`;
  if (internal || replacesDefault) return step;
  const reason =
    "With Docker's nftables backend, that network cannot be internal. Its name sorts last, so that the containers keep their default routes.";
  const closed = joining.filter(hasNoWayOut).map((container) => container.name);
  return `${step} ${reason}${closed.length > 0 ? ` It gives ${list(closed)} access to the internet.` : ''}`;
}

function joinAdvice(container: Container, plan: Plan, isOneProject: boolean): string {
  const { node, project, service, networks } = container;
  const name = commandWord(container.name, 'CONTAINER');
  const network = { ...plan.network, name: commandWord(plan.network.name, 'NETWORK') };
  const mode = networks.find((each) => EXCLUSIVE_MODES.includes(each.name));
  if (service === null) {
    const preparation = mode === undefined ? '' : `recreate ${name} without "--network ${mode.name}", and `;
    return `On ${node.name}, ${preparation}run "docker network connect ${network.name} ${name}".`;
  }
  const alias = commandWord(service, 'SERVICE');
  const change = composeChange(container, `the service ${alias}`, { ...plan, network });
  const step = `For project ${project}, in compose.yaml on ${node.name}, ${change}. Then run "docker compose up -d --force-recreate" there.`;
  if (mode !== undefined || network.kind === 'shared') return step;
  // Add the alias only within one project. Otherwise it would capture the other project's lookups of its own service
  // with that name.
  const option = isOneProject ? `--alias ${alias} ` : '';
  return `${step} A temporary fix is "docker network connect ${option}${network.name} ${name}".`;
}

function composeChange(container: Container, subject: string, { network, replacesDefault }: Plan): string {
  if (replacesDefault) return `add ${defaultNetworkLine(network.name)} at the top level`;
  const kept = keptKeys(container, network);
  const change =
    network.kind === 'local'
      ? serviceNetworkChange(subject, network.name.slice(`${container.project}_`.length), kept)
      : serviceNetworkLines(subject, network.name, kept);
  return hasNetworkMode(container) ? `remove network_mode, ${change}` : change;
}

/** The keys in compose.yaml of the networks that the service needs beside the new one; null if they are not known. */
function keptKeys(container: Container, { internal, limited }: Network): readonly string[] | null {
  if (!hasNetworkMode(container)) return isOnProjectDefault(container) ? ['default'] : null;
  const needsWayOut = (internal || limited) && !hasNoWayOut(container);
  return needsWayOut ? ['default'] : [];
}
