/**
 * Reads and writes subnet.env, from which Docker gets its subnet and MTU. The text is flannel's byte for byte, because units
 * and scripts read it. Reading follows flannel's rules: an invalid value counts as missing and is not an error.
 */

import { SUBNET_FILE_BYTES_MAX } from '../../config/limits.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { decodeText } from '../../config/user-input.ts';
import { readFileBounded, writeFileAtomic } from '../../lib/files/atomic-file.ts';
import { type Cidr, cidrBase, cidrFamily, cidrLength, parseCidr } from '../../lib/net/cidr.ts';
import { type Family, ipAdd } from '../../lib/net/ip.ts';

/**
 * The name of the copy of subnet.env in the data directory. After a boot, /run lacks subnet.env until an agent
 * writes it.
 */
export const SUBNET_FILE_COPY = 'subnet.env';

export interface SubnetFile {
  readonly config: NetworkConfig;
  readonly subnet: Cidr | null;
  readonly ipv6Subnet: Cidr | null;
  readonly mtu: number;
  readonly ipMasq: boolean;
}

/** The subnets that an earlier subnet.env names. As in flannel, a field is null unless it has exactly one value. */
interface PreviousSubnet {
  readonly network: Cidr | null;
  readonly subnet: Cidr | null;
  readonly ipv6Network: Cidr | null;
  readonly ipv6Subnet: Cidr | null;
}

export function formatSubnetFile({ config, subnet, ipv6Subnet, mtu, ipMasq }: SubnetFile): string {
  const lines: string[] = [];
  if (config.EnableIPv4 && config.Network !== undefined && subnet !== null)
    lines.push(`FLANNEL_NETWORK=${config.Network}`, `FLANNEL_SUBNET=${gatewayCidr(subnet)}`);
  if (config.EnableIPv6 && config.IPv6Network !== undefined && ipv6Subnet !== null)
    lines.push(
      `FLANNEL_IPV6_NETWORK=${config.IPv6Network}`,
      `FLANNEL_IPV6_SUBNET=${gatewayCidr(ipv6Subnet)}`,
    );
  lines.push(`FLANNEL_MTU=${mtu}`, `FLANNEL_IPMASQ=${ipMasq}`);
  return lines.map((line) => `${line}\n`).join('');
}

/** The bridge's address: the first usable one, with the prefix length. Not a Cidr, because host bits are set. */
export function gatewayCidr(subnet: Cidr): string {
  return `${ipAdd(cidrBase(subnet), 1)}/${cidrLength(subnet)}`;
}

/** Parses an env file. A variable's last assignment wins, quotes and `export` are stripped, other lines are ignored. */
export function parseEnvFile(text: string): ReadonlyMap<string, string> {
  const variables = new Map<string, string>();
  for (const line of text.split(/\r\n?|\n/)) {
    // A pattern that also trimmed the value would take quadratic time on a long run of spaces.
    const match = /^(?:export\s+)?([A-Za-z_]\w*)\s*=(.*)$/.exec(line.trim());
    if (match?.[1] === undefined || match[2] === undefined) continue;
    variables.set(match[1], unquote(match[2].trim()));
  }
  return variables;
}

export function parseSubnetFile(text: string): PreviousSubnet {
  const variables = parseEnvFile(text);
  const cidr = (name: string, family: Family) => onlyCidr(variables.get(name) ?? '', family);
  return {
    network: cidr('FLANNEL_NETWORK', 4),
    subnet: cidr('FLANNEL_SUBNET', 4),
    ipv6Network: cidr('FLANNEL_IPV6_NETWORK', 6),
    ipv6Subnet: cidr('FLANNEL_IPV6_SUBNET', 6),
  };
}

/** The previous subnets that belong to the same network, as hints for a new lease. */
export function previousSubnets(previous: PreviousSubnet, config: NetworkConfig): readonly Cidr[] {
  const { network, subnet, ipv6Network, ipv6Subnet } = previous;
  return [
    network !== null && network === config.Network ? subnet : null,
    ipv6Network !== null && ipv6Network === config.IPv6Network ? ipv6Subnet : null,
  ].filter((hint) => hint !== null);
}

/** Writes subnet.env atomically, with mode 0644 whatever the umask: dockerd may read it at any moment. */
export async function writeSubnetFile(path: string, file: SubnetFile): Promise<void> {
  await writeFileAtomic(path, formatSubnetFile(file), { mode: 0o644, parentMode: 0o755 });
}

/** Writes the file only if it has another content, so that a restart does not wait for the disk. */
export async function updateSubnetFile(path: string, file: SubnetFile): Promise<void> {
  const before = await readFileBounded(path, SUBNET_FILE_BYTES_MAX);
  if (before === undefined || !Buffer.from(formatSubnetFile(file)).equals(before))
    await writeSubnetFile(path, file);
}

/** The text of the file; undefined if it does not exist. Throws any other error. */
export async function readSubnetFile(path: string): Promise<string | undefined> {
  const bytes = await readFileBounded(path, SUBNET_FILE_BYTES_MAX);
  return bytes === undefined ? undefined : decodeText(bytes);
}

/** The only CIDR of the family in a comma-separated list; null for none or several. Invalid items do not count. */
function onlyCidr(text: string, family: Family): Cidr | null {
  const cidrs = text
    .split(',')
    .map((item) => parseCidr(item.trim()))
    .filter((cidr) => cidr !== undefined && cidrFamily(cidr) === family);
  return cidrs.length === 1 ? (cidrs[0] ?? null) : null;
}

function unquote(value: string): string {
  const match = /^(["'])(.*)\1$/.exec(value);
  return match?.[2] ?? value.replace(/\s#.*/, '').trimEnd();
}
