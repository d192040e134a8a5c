/**
 * Text of nftables rulesets in the spelling in which nft prints it back, so that wanted and found can be compared: base
 * chains, blocks and lists of interface names. Pure.
 */

/** nft's words for an address family and for the type of its addresses. */
export const FAMILY_WORDS = {
  4: { ip: 'ip', type: 'ipv4_addr' },
  6: { ip: 'ip6', type: 'ipv6_addr' },
} as const;

/** A set, and the rule that looks a packet up in it: one lookup, however many peers there are. */
export interface SetLookup {
  readonly set: string;
  readonly rule: string;
}

/** Deletes a table whether it exists or not: it is added first, which is no error where it exists. */
export function dropTable(family: string, name: string): string {
  return `table ${family} ${name}\ndelete table ${family} ${name}\n`;
}

/** One interface name, or a set of them. */
export function anyOf(names: readonly string[]): string {
  const unique = quoted(names);
  return unique.length === 1 ? unique.join('') : `{ ${unique.join(', ')} }`;
}

function quoted(names: readonly string[]): readonly string[] {
  return [...new Set(names)].sort(asNumbers).map((name) => `"${name}"`);
}

/** Compares interface names in nft's order: as the little-endian numbers of their bytes, as for values of several parts. */
function asNumbers(a: string, b: string): number {
  return Buffer.compare(nameBytes(a).reverse(), nameBytes(b).reverse());
}

/** An interface name as the kernel holds it: padded with zeros to 16 bytes. */
export function nameBytes(name: string): Buffer {
  return Buffer.from(name.padEnd(IFNAME_BYTES, '\0'), 'latin1');
}

const IFNAME_BYTES = 16;

/** A chain that the kernel asks at `hook`; it accepts what no rule of it drops. */
export function baseChain(
  name: string,
  type: string,
  hook: string,
  priority: string,
  rules: readonly string[],
): string {
  const head = `type ${type} hook ${hook} priority ${priority}; policy accept;`;
  return block(`chain ${name}`, [head, ...rules]);
}

export function block(head: string, lines: readonly string[]): string {
  return `\t${head} {\n${lines.map((line) => `\t\t${line}\n`).join('')}\t}\n`;
}
