/** The form in which the manual prints commands, and how the tests read it. */
import { readdirSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { blocksIn, commandsIn, proceduresIn } from '../support/manual/blocks.ts';
import { readPage } from '../support/manual/manual.ts';
import { repository } from '../support/repository.ts';

const PAGES = readdirSync(join(repository, 'docs'), { recursive: true, encoding: 'utf8' })
  .filter((path) => path.endsWith('.md'))
  .map((path) => ({ path, text: readPage(`../${path}`) }));

/** Such as `host-a# ` and `you@laptop:~$ `. */
const PROMPT = /^ *[\w@:~/.-]+[#$] /m;
/** In other blocks, a lone `$` may be output: the installer prints its commands that way. */
const DOLLAR_PROMPT = /^ *```(?:sh|console)\b.*^ *\$ /ms;

const EXAMPLE = `Start it on host-a:

~~~sh host-a
# A comment.
first \\
  --option
for each in 1 2; do
  second
done
~~~

~~~text
one

two
~~~

On host-b and the laptop:

~~~sh host-b laptop
third
~~~

Then stop it.

On host-a:

~~~sh host-a
fourth
~~~

~~~sh check
fifth
~~~
`.replaceAll('~~~', '```');

test("a procedure ends at the next prose, and output belongs to a block's last command", () => {
  expect(proceduresIn(EXAMPLE).map(commandsIn)).toEqual([
    [
      { host: 'host-a', line: 'first \\\n  --option', shown: [] },
      { host: 'host-a', line: 'for each in 1 2; do\n  second\ndone', shown: ['one', '', 'two'] },
      { host: 'host-b', line: 'third', shown: [] },
      { host: 'laptop', line: 'third', shown: [] },
    ],
    [{ host: 'host-a', line: 'fourth', shown: [] }],
    [],
  ]);
});

test('no line of a block starts with a prompt, which a copy button would include', () => {
  const prompted = PAGES.flatMap(({ path, text }) =>
    (text.match(/^ *```.*?^ *```$/gms) ?? [])
      .filter((block) => PROMPT.test(block) || DOLLAR_PROMPT.test(block))
      .map((block) => `${path}: ${block}`),
  );
  expect(prompted).toEqual([]);
});

test("the line above a block names its hosts, because rendered pages hide a block's labels", () => {
  const unnamed = PAGES.flatMap(({ path, text }) =>
    blocksIn(text)
      .filter(({ hosts, lead }) => hosts.length > 0 && hostsNamedBy(lead) !== hosts.join(' '))
      .map(({ code }) => `${path}: ${code}`),
  );
  expect(unnamed).toEqual([]);
});

/** Returns `host-a laptop` for a text that ends with "on host-a and the laptop:", and `home` for "the machine at home". */
function hostsNamedBy(lead: string): string | undefined {
  const names = /.*\bon (.+):$/i.exec(lead)?.[1]?.split(/, | and /);
  return names?.map((name) => name.split(' ').at(-1)?.toLowerCase()).join(' ');
}
