/**
 * Describes the rules that keep a request from an address's next owner. They act only on packets that the main table has
 * tagged (request-tag.ts). Pure.
 */
import { REFUSE_CHAIN } from '../../../dataplane/firewall/rules/common/resets.ts';
import { REQUEST_TAG } from '../../../dataplane/firewall/rules/main/request-tag.ts';
import { groupBy } from '../../../lib/collections/group-by.ts';
import { type Cidr, cidrBase, cidrSize } from '../../../lib/net/cidr.ts';
import { FAMILIES, type Ip, ipFamily, sortedIps } from '../../../lib/net/ip.ts';
import { BRIDGE_POSTROUTING, FORWARD } from '../../../linux/firewall/hooks.ts';
import { baseChain, regularChain, type Table } from '../../../linux/firewall/nft/nft-description.ts';
import { FAMILY_WORDS, growingSet } from '../../../linux/firewall/nft/nft-text.ts';
import { OUTPUT_PORT, portNumber } from '../port-numbers.ts';

/** The interface indexes of the bridge ports that lead to the owner of each address. */
export type OwnerPorts = ReadonlyMap<Ip, readonly number[]>;

/** Local addresses of one family, and the sources that they are closed to. */
export interface Closure {
  readonly addresses: readonly [Ip, ...Ip[]];
  readonly sources: readonly Cidr[];
}

/**
 * The part of the `bridge` table that drops a request unless it leaves by a port of its address's owner. A port ends
 * with its container, and its index is not reused before the next boot, so this holds without an agent.
 */
export function ownerPortRules(ports: OwnerPorts): Omit<Table, 'family'> {
  const parts = FAMILIES.map((family) => {
    const { ip, type } = FAMILY_WORDS[family];
    const addresses = sortedIps([...ports.keys()], family);
    const pairs = addresses.flatMap(
      (address) => ports.get(address)?.map((port) => `${portNumber(port)} . ${address}`) ?? [],
    );
    const owned = growingSet(`tsf-owned-${ip}`, type, addresses);
    const owners = growingSet(`tsf-owners-${ip}`, `iface_index . ${type}`, pairs);
    return {
      sets: [owned, owners],
      rules: [`${OUTPUT_PORT} . ${ip} daddr @${owners.name} accept`, `${ip} daddr @${owned.name} drop`],
    };
  });
  const rules = [`meta priority != ${REQUEST_TAG} accept`, ...parts.flatMap((part) => part.rules)];
  return {
    sets: parts.flatMap(({ sets }) => sets),
    chains: [baseChain('tsf-owners', BRIDGE_POSTROUTING.owners, rules)],
  };
}

/**
 * The table that refuses requests to held addresses; none while no address is held, because its chain costs every
 * packet. A dropped SYN would be repeated until it reaches the next owner, so it gets a reset. The addresses in
 * `closedToRepeats` refuse only repeated SYNs.
 */
export function closureTables(
  closures: readonly Closure[],
  closedToRepeats: readonly Ip[],
): readonly Table[] {
  const refuse = `goto ${REFUSE_CHAIN.name}`;
  const closed = closures.map(({ addresses, sources }) => {
    const { ip } = FAMILY_WORDS[ipFamily(addresses[0])];
    return `${ip} daddr ${oneOf(addresses)} ${ip} saddr ${oneOf(sources.map(elementText))} ${refuse}`;
  });
  // Conntrack confirms an entry once its first packet has passed.
  const repeated = [...groupBy(closedToRepeats, ipFamily)].map(
    ([family, addresses]) =>
      `${FAMILY_WORDS[family].ip} daddr ${oneOf(addresses)} iifname != "tsfl-*" tcp flags syn ct status confirmed ${refuse}`,
  );
  if (closed.length + repeated.length === 0) return [];
  const chains = [
    REFUSE_CHAIN,
    regularChain('tsf-held', [...closed, ...repeated]),
    baseChain('tsf-forward', FORWARD.heldAddresses, [`meta priority ${REQUEST_TAG} goto tsf-held`]),
  ];
  return [{ family: 'inet', sets: [], chains }];
}

/** One value or a set of them, as nft lists it. */
function oneOf(values: readonly string[]): string {
  return values.length === 1 ? values.join('') : `{ ${values.join(', ')} }`;
}

function elementText(cidr: Cidr): string {
  return cidrSize(cidr) === 1n ? cidrBase(cidr) : cidr;
}
