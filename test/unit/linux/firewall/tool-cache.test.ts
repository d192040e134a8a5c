import { beforeEach, describe, expect, test } from 'vitest';
import type { Exec } from '../../../../src/linux/firewall/exec.ts';
import { cachingExec } from '../../../../src/linux/firewall/tool-cache.ts';

const OURS = ['nft', '--stateless', 'list', 'table', 'ip', 'tsflannel'];
const DOCKERS = ['nft', '--stateless', 'list', 'table', 'ip', 'docker-bridges'];
const TABLES = ['nft', 'list', 'tables'];
const SAVE = ['iptables-save'];
const QUESTIONS = [OURS, DOCKERS, TABLES, SAVE];
const WRITE = ['nft', '-f', '-'];
const WRITTEN = 'table ip tsflannel\ndelete table ip tsflannel\ntable ip tsflannel {\n}\n';
const RESTORE = ['iptables-restore', '--noflush'];
const RESTORED = '*raw\nCOMMIT\n*filter\nCOMMIT\n';

let generation: number;
let legacy: string;
let started: string[];
let code: number;
/** What another program does while a tool runs. */
let meanwhile: () => void;
let run: Exec;

beforeEach(() => {
  [generation, legacy, started, code, meanwhile] = [7, 'filter 1', [], 0, () => undefined];
  const tool: Exec = async (argv, input = '') => {
    started.push(argv.join(' '));
    if (code === 0) generation += argv === WRITE ? 1 : input.split('COMMIT').length - 1;
    meanwhile();
    return { code, stdout: `${argv.join(' ')} in ${generation} ${legacy}`, stderr: '' };
  };
  run = cachingExec(tool, { state: () => `${generation}\n${legacy}` });
});

/** Runs all queries, and returns those for which a process was started. */
async function asked(): Promise<readonly (readonly string[])[]> {
  started = [];
  for (const question of QUESTIONS) await run(question);
  return QUESTIONS.filter((question) => started.includes(question.join(' ')));
}

test('firewall tool output is cached while the rules are unchanged', async () => {
  expect(await asked()).toEqual(QUESTIONS);
  const before = await run(OURS);
  expect(await asked()).toEqual([]);
  expect(await run(OURS)).toEqual(before);
});

test.each([
  ['nftables', () => generation++],
  ['iptables-legacy', () => (legacy = 'filter 2')],
])('the tool cache is refreshed after a foreign change to the rules of %s', async (_, change) => {
  await asked();
  change();
  expect(await asked()).toEqual(QUESTIONS);
});

test('tool output that was read during a foreign rule change is not cached', async () => {
  meanwhile = () => generation++;
  await run(OURS);
  meanwhile = () => undefined;
  expect(await asked()).toContain(OURS);
});

describe("after tsflannel's own change, the tool cache refreshes", () => {
  beforeEach(asked);

  test('the table that was written, and the list of tables', async () => {
    await run(WRITE, WRITTEN);
    expect(await asked()).toEqual([OURS, TABLES]);
  });

  test('a terse listing, unless only elements were changed', async () => {
    const terse = ['nft', '--terse', 'list', 'ruleset'];
    const elements = 'table ip tsflannel\nadd element ip tsflannel tsf-members { 192.0.2.1 }\n';
    const before = await run(terse);
    await run(WRITE, elements);
    expect(await run(terse)).toEqual(before);
    expect(await asked()).toContain(OURS);
    await run(WRITE, `${elements}flush chain ip tsflannel tsf-input\n`);
    expect(await run(terse)).not.toEqual(before);
  });

  test('the iptables rules, if those were changed', async () => {
    await run(RESTORE, RESTORED);
    expect(await asked()).toEqual([SAVE]);
  });

  test.each([
    ['changed something meanwhile', () => generation++],
    ['changed iptables-legacy meanwhile', () => (legacy = 'filter 2')],
  ])('everything when another program %s', async (_, change) => {
    meanwhile = change;
    await run(WRITE, WRITTEN);
    meanwhile = () => undefined;
    expect(await asked()).toEqual(QUESTIONS);
  });

  test('everything when the change failed and another program made one', async () => {
    code = 1;
    meanwhile = () => generation++;
    await run(WRITE, WRITTEN);
    [code, meanwhile] = [0, () => undefined];
    expect(await asked()).toEqual(QUESTIONS);
  });
});
