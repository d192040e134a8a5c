/** The form in which the manual prints commands, and how the tests read it. */
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { blocksIn, commandsIn, proceduresIn } from '../support/manual/blocks.ts';
import { codeBlock, commands, readPage } from '../support/manual/manual.ts';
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

test('words that are in several blocks select none of them', () => {
  expect(() => codeBlock('ports.md', 'port add')).toThrow('several code blocks');
  expect(() => commands('ports.md', 'port add')).toThrow('several code blocks');
});

/** Such as `codeBlock('lan.md', '--ip')`, also with the page in a constant. */
const LOOKUP =
  /\b(codeBlock|followPage|commands|commandLine|follow)\(\s*(?:'([^']+\.md)'|(\w+)),\s*'([^'\\]+)'/g;

test('the blocks that the labs look up by their words exist, so that an edit of a page fails here first', () => {
  const failures = readdirSync(join(repository, 'test'), { recursive: true, encoding: 'utf8' })
    .filter((file) => file.endsWith('.ts') && !file.startsWith('unit/'))
    .flatMap((file) => {
      const source = readFileSync(join(repository, 'test', file), 'utf8');
      return [...source.matchAll(LOOKUP)].flatMap(([call, name = '', path, constant, words = '']) => {
        const page = path ?? new RegExp(`const ${constant} = '([^']+\\.md)'`).exec(source)?.[1];
        const lookUp = ['codeBlock', 'followPage'].includes(name) ? codeBlock : commands;
        try {
          if (page !== undefined) lookUp(page, words);
          return [];
        } catch (error) {
          return [`${file}: ${call}): ${error}`];
        }
      });
    });
  expect(failures).toEqual([]);
});
