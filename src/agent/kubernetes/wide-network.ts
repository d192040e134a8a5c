/** Finds a `Network` that would cut the node off, because the agent makes the addresses that no Node has unreachable. */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { KubeSettings } from '../../config/kube-settings.ts';
import { type NetworkConfig, networksOf } from '../../config/network-config.ts';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import { type Cidr, cidrContains, cidrCovers, hostCidr } from '../../lib/net/cidr.ts';
import { type Ip, parseIp } from '../../lib/net/ip.ts';
import type { NetworkResources } from '../network/resources.ts';
import type { ApiClient } from './api/client.ts';

interface Facts extends NetworkResources {
  readonly client: ApiClient;
  readonly config: NetworkConfig;
  readonly settings: KubeSettings;
}

/** Throws TsflannelError (exit 7). */
export async function requireNarrowNetwork(facts: Facts): Promise<void> {
  const [found] = await wideNetworkProblems(facts);
  if (found !== undefined)
    throw TsflannelError.of('network-in-use', EXIT.conflict, `${found.text} Nothing was changed.`, found.fix);
}

/** The Service `kubernetes` stands for the whole Service range, which flannel's role cannot read. */
export async function wideNetworkProblems(facts: Facts): Promise<readonly Problem[]> {
  const { system, client, config } = facts;
  if (config.Backend.Type === 'alloc') return [];
  const service = parseIp(system.environment['KUBERNETES_SERVICE_HOST'] ?? '');
  const server = parseIp(new URL(client.server).hostname.replace(/[[\]]/g, ''));
  for (const address of [server, service].filter((ip) => ip !== undefined)) {
    const network = networksOf(config).find((each) => cidrContains(each, address));
    if (network !== undefined && !(await staysReachable(facts, address, network, address === service)))
      return [problem('network-too-wide', { network, address })];
  }
  return [];
}

/** A Service's address needs only a route, because it is translated before any filter sees it. */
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
  // The source check drops replies from within the network that arrive on the node's interface.
  return routes.some(({ iface }) => isService || iface !== watcher.selection?.host.iface);
}
