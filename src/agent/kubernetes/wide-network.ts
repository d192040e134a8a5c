/** Finds a `Network` that would cut the node off, because the agent makes the addresses that no Node has unreachable. */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { networksOf } from '../../config/network-config.ts';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import { type Cidr, cidrContains, cidrCovers, hostCidr } from '../../lib/net/cidr.ts';
import { type Ip, parseIp } from '../../lib/net/ip.ts';
import type { NodeResources } from './node-resources.ts';

type Facts = Pick<NodeResources, 'system' | 'kernel' | 'client' | 'config' | 'settings'>;

/** Throws TsflannelError (exit 7). */
export async function requireNarrowNetwork(facts: Facts): Promise<void> {
  const [found] = await wideNetworkProblems(facts);
  if (found !== undefined)
    throw TsflannelError.of('network-in-use', EXIT.conflict, `${found.text} Nothing was changed.`, found.fix);
}

/** The Service `kubernetes` stands for the whole Service range, which flannel's role cannot read. */
export async function wideNetworkProblems({
  system,
  kernel,
  client,
  config,
  settings,
}: Facts): Promise<readonly Problem[]> {
  if (settings.keepsFlannelRules || config.Backend.Type === 'alloc') return [];
  const hosts = [
    new URL(client.server).hostname.replace(/[[\]]/g, ''),
    system.environment['KUBERNETES_SERVICE_HOST'],
  ];
  for (const address of hosts.flatMap((host) => parseIp(host ?? '') ?? [])) {
    const network = networksOf(config).find((each) => cidrContains(each, address));
    if (network !== undefined && !(await staysReachable(kernel, address, network)))
      return [problem('network-too-wide', { network, address })];
  }
  return [];
}

/** A route within the network wins, and so does a local address, as kube-proxy's IPVS mode has for each Service. */
async function staysReachable(kernel: Facts['kernel'], address: Ip, network: Cidr): Promise<boolean> {
  const { addresses } = await kernel.interfaces();
  const routes = await kernel.foreignRoutes(hostCidr(address));
  return addresses.some(({ ip }) => ip === address) || routes.some(({ dst }) => cidrCovers(network, dst));
}
