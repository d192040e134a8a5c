/** Finds out whether kube-proxy translates an address on this host, in any of its three modes. Changes nothing. */
import { TsflannelError } from '../../lib/errors.ts';
import { hostCidr } from '../../lib/net/cidr.ts';
import { type Ip, ipFamily } from '../../lib/net/ip.ts';
import { output } from '../../linux/firewall/exec.ts';
import { rulesOf } from '../../linux/firewall/iptables/iptables-text.ts';
import { hasProxyTable, KUBE_PROXY_TABLE, SERVICES_CHAIN } from '../../linux/firewall/kube-proxy.ts';
import type { System } from '../../linux/system.ts';
import { readRules } from './trace.ts';

const IPVS_DEVICE = 'kube-ipvs0';
const NFT_MAPS: readonly string[] = ['service-ips', 'no-endpoint-services'];

/** Whether kube-proxy translates the address; false if the rules cannot be read. Throws KernelError. */
export async function isKubernetesService(system: System, ip: Ip): Promise<boolean> {
  using kernel = system.openForwardingLookup();
  const { addresses } = await kernel.links();
  const own = addresses.find((address) => address.ip === ip);
  if (own !== undefined) return own.iface === IPVS_DEVICE;

  const ruleset = await readRules(system, ip);
  if (ruleset === null) return false;
  const tables = ruleset.iptables.flatMap((variant) => [...variant.values()]);
  // Search every table, because the rules for Services without pods are in `filter`.
  const rules = tables.flatMap((table) => rulesOf(table, SERVICES_CHAIN));
  if (rules.some((rule) => rule.includes(`-d ${hostCidr(ip)} `))) return true;

  if (!hasProxyTable(ruleset, ipFamily(ip))) return false;
  const found = await Promise.all(NFT_MAPS.map((map) => isInMap(system, map, ip)));
  return found.includes(true);
}

/**
 * Whether an nftables map of kube-proxy contains the address. Runs `nft list map`, because the ruleset is read
 * without the elements of maps.
 */
async function isInMap({ exec }: System, map: string, ip: Ip): Promise<boolean> {
  const family = ipFamily(ip) === 4 ? 'ip' : 'ip6';
  try {
    const listing = await output(exec, ['nft', 'list', 'map', family, KUBE_PROXY_TABLE, map]);
    return listing.split(/\s+/).includes(ip);
  } catch (error) {
    if (error instanceof TsflannelError) return false;
    throw error;
  }
}
