/** Reads what closed-ports.ts needs: the firewall's rules, the entries of firewalld's ipsets, and this host's subnets. */
import type { Ruleset } from '../../dataplane/firewall/inspection/evaluator.ts';
import { FIREWALLD_TABLE } from '../../dataplane/firewall/rules/foreign/firewalld-policy.ts';
import { TsflannelError } from '../../lib/errors.ts';
import { type Cidr, cidrOf } from '../../lib/net/cidr.ts';
import { type Family, ipFamily, parseIp } from '../../lib/net/ip.ts';
import type { NftChain } from '../../linux/firewall/nft/nft-chains.ts';
import type { HostFiles } from '../../linux/foreign-files.ts';
import type { System } from '../../linux/system.ts';
import { type FirewallFinding, findClosedPorts } from './closed-ports.ts';
import { parseIpsetEntries } from './formats.ts';
import type { InboundTraffic } from './inbound-traffic.ts';

/** The most entries that are read from an ipset. A larger set, such as a blocklist, counts as unknown. */
const SET_ENTRIES_MAX = 1_024;
const SETS_MAX = 16;
const SOURCE_SET = /(?<= saddr )@([\w.-]+)/;

export interface FirewallReader extends Pick<System, 'networkInterfaces'> {
  /** Reads the firewall rules of one family. Throws TsflannelError if a tool is missing or fails. */
  readonly readRules: (family: Family) => Promise<Ruleset>;
}

/**
 * Finds the ports that are closed to other hosts. Returns none if the rules cannot be read; the agent reports that
 * failure separately.
 */
export async function readClosedPorts(
  inbound: readonly InboundTraffic[],
  areIfacesAssumed: boolean,
  reader: FirewallReader,
  files: HostFiles,
): Promise<readonly FirewallFinding[]> {
  const rules = new Map<Family, Ruleset>();
  try {
    for (const family of new Set(inbound.map(({ to }) => ipFamily(to))))
      rules.set(family, await withIpsets(await reader.readRules(family), files));
  } catch (error) {
    if (error instanceof TsflannelError) return [];
    throw error;
  }
  return findClosedPorts(inbound, { rules, linkSubnets: linkSubnets(reader), areIfacesAssumed });
}

/**
 * Replaces each ipset in firewalld's rules by its entries. A zone's sources may be in an ipset, and the listed rules
 * show only its name.
 */
async function withIpsets(rules: Ruleset, files: HostFiles): Promise<Ruleset> {
  const isOfFirewalld = ({ table }: NftChain): boolean => table === FIREWALLD_TABLE;
  const texts = rules.nftables.filter(isOfFirewalld).flatMap((chain) => chain.rules);
  const names = new Set(texts.flatMap((text) => SOURCE_SET.exec(text)?.[1] ?? []));
  const elements = new Map<string, string>();
  for (const name of [...names].slice(0, SETS_MAX)) {
    const entries = parseIpsetEntries((await files.text(`etc/firewalld/ipsets/${name}.xml`)) ?? '');
    if (entries.length > 0 && entries.length <= SET_ENTRIES_MAX)
      elements.set(name, `{ ${entries.join(', ')} }`);
  }
  if (elements.size === 0) return rules;
  const expand = (text: string): string => text.replace(SOURCE_SET, (set, name) => elements.get(name) ?? set);
  const nftables = rules.nftables.map((chain) =>
    isOfFirewalld(chain) ? { ...chain, rules: chain.rules.map(expand) } : chain,
  );
  return { ...rules, nftables };
}

/** The subnets of this host's interfaces. */
export function linkSubnets(reader: FirewallReader): readonly Cidr[] {
  return Object.values(reader.networkInterfaces())
    .flatMap((addresses = []) => addresses)
    .flatMap(({ address, cidr }) => {
      const ip = parseIp(address);
      return ip === undefined || cidr === null ? [] : cidrOf(ip, Number(cidr.split('/')[1]));
    });
}
