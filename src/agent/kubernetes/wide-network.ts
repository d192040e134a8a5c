/**
 * Detects a pod network (`Network`) so wide that it covers addresses that the node needs. That would cut the node off,
 * because the agent makes pod network addresses unreachable unless a Node owns them.
 */
import { promises as dns } from 'node:dns';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { KubeSettings } from '../../config/kube-settings.ts';
import { type NetworkConfig, networksOf } from '../../config/network-config.ts';
import { deadline, untilAborted } from '../../lib/async/deadline.ts';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import { type Cidr, cidrContains, cidrCovers, hostCidr } from '../../lib/net/cidr.ts';
import { type Ip, parseIp } from '../../lib/net/ip.ts';
import { readResolverSettings } from '../../runtime/containers/resolver-settings.ts';
import type { NetworkResources } from '../network/resources.ts';

const LOOKUP_MS = 2_000;

interface Facts extends NetworkResources {
  readonly serverIps: readonly Ip[];
  readonly config: NetworkConfig;
  readonly settings: KubeSettings;
}

interface CutOff {
  readonly network: Cidr;
  readonly address: Ip;
}

/**
 * The addresses of the API server; none if its name does not resolve in time. That failure is left for the API requests
 * to report.
 */
export async function resolveServer(url: string): Promise<readonly Ip[]> {
  const host = new URL(url).hostname.replace(/[[\]]/g, '');
  const lookup = dns.lookup(host, { all: true }).catch(() => []);
  const found = (await untilAborted(lookup, deadline(LOOKUP_MS))) ?? [];
  return found.flatMap(({ address }) => parseIp(address) ?? []);
}

/**
 * Throws TsflannelError (exit 7) if the pod network would cut the node off from the API server, Services or DNS. A
 * running agent reports DNS servers as `range-in-use`.
 */
export async function requireNarrowNetwork(facts: Facts): Promise<void> {
  const [found] = await wideNetworkProblems(facts);
  if (found !== undefined) throw networkInUse(found.text, found.fix);
  // Skip the DNS check if the Services are inside the pod network: they were just found reachable, and the DNS server
  // may be one of them.
  if (serviceIps(facts).some((address) => networkAround(facts, address) !== undefined)) return;
  const resolver = await findCutOff(facts, readResolverSettings(facts.system.root).resolvers);
  if (resolver === null) return;
  throw networkInUse(
    `The pod network ${resolver.network} contains the DNS server ${resolver.address}, and the agent's routes would leave the node without DNS.`,
    "Narrow Network in net-conf.json to kube-controller-manager's --cluster-cidr and restart the DaemonSet, or give the node a DNS server outside that range.",
  );
}

/**
 * Reports a pod network that covers the API server or the Services. The Service `kubernetes` stands for the whole
 * Service range, which flannel's RBAC role cannot read.
 */
export async function wideNetworkProblems(facts: Facts): Promise<readonly Problem[]> {
  const found = (await findCutOff(facts, facts.serverIps)) ?? (await findCutOff(facts, serviceIps(facts)));
  return found === null ? [] : [problem('network-too-wide', found)];
}

function networkInUse(text: string, fix: string): TsflannelError {
  return TsflannelError.of('network-in-use', EXIT.conflict, `${text} Nothing was changed.`, fix);
}

function serviceIps({ system }: Facts): readonly Ip[] {
  const address = parseIp(system.environment['KUBERNETES_SERVICE_HOST'] ?? '');
  return address === undefined ? [] : [address];
}

function networkAround({ config }: Facts, address: Ip): Cidr | undefined {
  return networksOf(config).find((network) => cidrContains(network, address));
}

/** The first of these addresses and the network that covers it, if the node could reach none of them; else null. */
async function findCutOff(facts: Facts, alternatives: readonly Ip[]): Promise<CutOff | null> {
  if (facts.config.Backend.Type === 'alloc') return null;
  let first: CutOff | null = null;
  for (const address of alternatives) {
    const network = networkAround(facts, address);
    const isService = serviceIps(facts).includes(address);
    if (network === undefined || (await staysReachable(facts, address, network, isService))) return null;
    first ??= { network, address };
  }
  return first;
}

/**
 * Whether an address within the pod network stays reachable. A Service's address needs only a route, because it is
 * translated before any filter sees it.
 */
async function staysReachable(
  { kernel, watcher, config, settings }: Facts,
  address: Ip,
  network: Cidr,
  isService: boolean,
): Promise<boolean> {
  // kube-proxy's IPVS mode has a local address for each Service.
  if (watcher.interfaces.addresses.some(({ ip }) => ip === address)) return true;
  if (!isService && config.Encryption !== undefined) return false;
  if (settings.keepsFlannelRules) return true;
  const routes = (await kernel.foreignRoutes(hostCidr(address))).filter(({ dst }) =>
    cidrCovers(network, dst),
  );
  // tsflannel's ingress filter drops replies from the pod network that arrive on the node's interface.
  return routes.some(({ iface }) => isService || iface !== watcher.selection?.host.iface);
}
