/**
 * One-line fixes for two common reasons why containers share no network: `docker run` without `--network`, and plain
 * Compose on several hosts. They come before the general steps of separation.ts. Pure.
 */
import type { Container } from '../../api/applications.ts';
import { commandWord, list } from '../../api/problems/definition.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { DEFAULT_BRIDGE, NETWORK_NAME } from '../../runtime/names.ts';
import { areRelatives, hasNetworkMode, isOnShared } from './joining.ts';

/**
 * Puts a one-line fix, if one applies, before the general `steps`, which are kept as an alternative if the fix has a
 * drawback. `all` are the containers of all hosts. If `isClientKnown` is false, `client` is only a guess, so other
 * containers are assumed to be on its network too.
 */
export function withShortFix(
  client: Container,
  server: Container,
  all: readonly Container[],
  steps: string,
  isClientKnown = true,
): string {
  for (const [plain, partner] of [
    [server, client],
    [client, server],
  ] as const) {
    if (!isOnDefaultBridge(plain) || !isOnShared(partner)) continue;
    const fix = sharedNetworkFix(plain, all);
    const hasOthers = !isClientKnown || all.some((one) => one !== partner && isOnShared(one));
    const alternative = `All containers on that network then reach ${plain.name}, and it reaches them. To avoid that, use another network instead. ${steps}`;
    return hasOthers ? `${fix} ${alternative}` : fix;
  }
  if (!isSplitByHand(client, server)) return steps;
  return `${spreadFix(client, server, all)} Or connect the hosts by hand. ${steps}`;
}

function isOnDefaultBridge({ project, networks }: Container): boolean {
  const [only, further] = networks;
  return project === null && only?.kind === 'local' && only.name === DEFAULT_BRIDGE && further === undefined;
}

function sharedNetworkFix({ name, node }: Container, all: readonly Container[]): string {
  const word = commandWord(name, 'CONTAINER');
  const move = `docker network disconnect ${DEFAULT_BRIDGE} ${word} && docker network connect ${NETWORK_NAME} ${word}`;
  const fix = `Start ${word} on ${node.name} with "--network ${NETWORK_NAME}", or move it with "${move}".`;
  const hasNetwork = all.some((one) => one.node.id === node.id && isOnShared(one));
  return hasNetwork
    ? fix
    : `${fix} If ${node.name} lacks that network, run "tsflannel docker-opts --apply" there first.`;
}

/** Whether two services of one project run on different hosts, each on that host's own networks. */
function isSplitByHand(client: Container, server: Container): boolean {
  // Leave out projects with restricted egress: the named network that `spread` creates would lift the restriction.
  const isPlain = (one: Container): boolean =>
    one.networks.length > 0 &&
    !hasNetworkMode(one) &&
    one.networks.every(({ kind, limited }) => kind === 'local' && !limited);
  const areTwoServices = areRelatives(client, server) && client.service !== server.service;
  return areTwoServices && client.node.id !== server.node.id && isPlain(client) && isPlain(server);
}

/**
 * The advice to run `spread`, with arguments that keep each service where it runs. It gives no arguments if a service
 * other than the client runs on several hosts, because those copies may hold different data.
 */
function spreadFix(client: Container, server: Container, all: readonly Container[]): string {
  const isFinishedJob = ({ state, exitCode }: Container): boolean => state === 'stopped' && exitCode === 0;
  const others = all.filter((one) => areRelatives(one, client) && !isFinishedJob(one) && !one.oneOff);
  const placed = [client, server, ...others].sort((a, b) => (a.node.name < b.node.name ? -1 : 1));
  const where = `in the directory of project ${client.project} on each host`;
  const hostsOf = (service: string | null): readonly string[] => [
    ...new Set(placed.filter((one) => one.service === service).map(({ node }) => node.name)),
  ];
  const copied = [server, ...others].find(
    ({ service }) => service !== client.service && hostsOf(service).length > 1,
  );
  if (copied !== undefined)
    return `Several hosts run their own ${copied.service} (${list(hostsOf(copied.service))}). If these are one application, run "tsflannel spread" ${where}, and give a service with data only one host.`;

  const words = [...groupBy(placed, ({ node }) => node.name)].map(([host, containers]) => {
    const services = [...new Set(containers.flatMap(({ service }) => service ?? []))].sort();
    // Write the client's host without `=SERVICES` where possible. `spread` then gives it every service that no
    // argument names, such as finished jobs.
    const takesRest = host === client.node.name && services.every((each) => hostsOf(each).length === 1);
    const names = services.map((each) => commandWord(each, 'SERVICE')).join(',');
    return commandWord(host, 'HOST') + (takesRest ? '' : `=${names}`);
  });
  return `Run "tsflannel spread ${words.join(' ')}" ${where}, with the same compose.yaml.`;
}
