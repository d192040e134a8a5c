/** `names`: lists the DNS names that this host's containers can resolve, or looks one name up as they would. */
import type { NameEntry } from '../control/answers.ts';
import { EXIT } from '../errors.ts';
import type { CommandSpec } from './command-tree.ts';
import { table } from './format.ts';

export const names: CommandSpec = {
  usage: 'names [name]',
  summary: 'list the DNS names of containers and hosts, or look one up',
  examples: ['tsflannel names', 'tsflannel names web    the addresses that a container gets for "web"'],
  async run(context, [name = null]) {
    const entries = await context.ask('names', { name });
    const none =
      name === null ? 'no container has a name yet' : `nothing in the container network is called ${name}`;
    context.output.report({ document: entries, text: entries.length === 0 ? none : nameTable(entries) });
    return entries.length === 0 && name !== null ? EXIT.failed : EXIT.ok;
  },
};

function nameTable(entries: readonly NameEntry[]): string {
  const rows = entries.map((entry) => [
    entry.names.join('\n'),
    entry.nodeName,
    entry.addresses.join('\n'),
    entry.kind,
  ]);
  return table(['NAME', 'HOST', 'ADDRESS', 'KIND'], rows);
}
