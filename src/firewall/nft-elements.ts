/**
 * Finds the elements by which two texts of one nftables table differ, and writes the script that adds and deletes them.
 * A host that comes or goes changes only a few elements, and replacing a table of 500 peers costs nft 30 ms. Pure.
 */

/**
 * A set in the text of a table, up to its elements. Sets with flags, which hold intervals, do not match: nft may merge or
 * split their elements.
 */
const PLAIN_SET = /^(\tset (\S+) \{\n(?:\t\t(?:type .*|size \d+|counter)\n)*)\t\telements = \{ (.*) \}$/gm;

/**
 * The script that turns the table `before` into `after`, in one transaction; null if they differ in more than the elements
 * of plain sets. Both texts must come from `table` in nft-text.ts.
 */
export function elementChanges(family: string, table: string, before: string, after: string): string | null {
  if (before.replace(PLAIN_SET, '$1') !== after.replace(PLAIN_SET, '$1')) return null;
  const [held, wanted] = [elementsBySet(before), elementsBySet(after)];
  const commands = (verb: string, from: ElementsBySet, except: ElementsBySet): readonly string[] =>
    [...from].flatMap(([set, elements]) => {
      const only = [...elements].filter((element) => !except.get(set)?.has(element));
      return only.length === 0 ? [] : `${verb} element ${family} ${table} ${set} { ${only.join(', ')} }`;
    });
  // The session and the cache of listings know a script by its first line. Deletions make room in a set that is full.
  const lines = [
    `table ${family} ${table}`,
    ...commands('delete', held, wanted),
    ...commands('add', wanted, held),
  ];
  return `${lines.join('\n')}\n`;
}

type ElementsBySet = ReadonlyMap<string, ReadonlySet<string>>;

function elementsBySet(text: string): ElementsBySet {
  return new Map(
    [...text.matchAll(PLAIN_SET)].map(([, , set = '', elements = '']) => [
      set,
      new Set(elements.split(', ')),
    ]),
  );
}
