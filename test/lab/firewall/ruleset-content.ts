/** Reads a kernel's tables in a form that does not depend on their history. */
import { type Exec, output } from '../../../src/linux/firewall/exec.ts';

/** One entry for each set and chain, without what packets have recorded. */
export async function rulesetContent(exec: Exec): Promise<readonly string[]> {
  const text = await output(exec, ['nft', '--stateless', 'list', 'ruleset']);
  const entries = text.split(/^(?=table )/m).flatMap((table) => {
    const [head = '', ...blocks] = table.split(/^(?=\t\w|\})/m);
    return blocks.map((block) =>
      `${head} ${withSortedElements(block)}`.replace(/# count \d+/, '').replace(/\s+/g, ' '),
    );
  });
  return entries.sort();
}

function withSortedElements(block: string): string {
  const isRecord = /^\t\tflags .*(dynamic|timeout)/m.test(block);
  return block.replace(/elements = \{ ([^}]*) \}/, (_, list: string) =>
    isRecord ? '' : list.split(/,\s+/).sort().join(),
  );
}
