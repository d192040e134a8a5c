import { readdirSync, readFileSync } from 'node:fs';
import { expect, test } from 'vitest';
import { singleReads } from '../support/single-reads.ts';
import type { SourceFile } from '../support/source-rules.ts';

const root = new URL('../../', import.meta.url);

/** The tests and their helpers that use the lab, and so can run real agents. */
function labSources(): readonly SourceFile[] {
  return readdirSync(new URL('test', root), { recursive: true, encoding: 'utf8' })
    .filter((name) => name.endsWith('.ts') && !/^(unit|integration)\//.test(name))
    .map((name) => ({ path: `test/${name}`, text: readFileSync(new URL(`test/${name}`, root), 'utf8') }))
    .filter(({ path, text }) => path.startsWith('test/lab/') || text.includes('/lab/'))
    .filter(({ text }) => text.includes("from 'vitest'"));
}

const found = (text: string): readonly string[] => singleReads({ path: 'a.test.ts', text });

test("no test with a lab reads an agent's lagging reports just once", () => {
  const files = labSources();
  expect(files.map(({ path }) => path)).toContain('test/lab/scenarios/vpn.test.ts');
  expect(files.flatMap(singleReads)).toEqual([]);
});

test.each([
  'expect(await a.status()).toMatchObject({ ready: true });',
  'const { raft } = await a.status();',
  "expect(await agent('b').memberNames()).toEqual(['a']);",
  'expect((await a.doctor()).problems).toEqual([]);',
  "const { data } = await a.ask('leases', {});",
  "expect((await a.cli(['status', '--all'])).code).toBe(0);",
  "const members = await a.json<Member[]>(['members']);",
  'await Promise.all(agents.map((agent) => agent.status()));',
  "await until('a is ready', isReady); await a.status();",
  'const term = async () => (await a.status()).raft.term; expect(await term()).toBe(1);',
  'function one() { return a.leases(); } function two() { return one(); } await two();',
  'async function check() { expect(await a.members()).toEqual([]); }',
  "expect((await a.reports('no-interface')).text).toContain('vpn0');",
  "expect((await a.reports('no-interface', 'vpn0')).fix).toContain('--iface');",
  "const { text } = await a.reports('no-interface');",
  'expect(await a.shows({ ready: true })).toMatchObject({ problems: [] });',
])('a single read is reported: %s', (code) => {
  expect(found(`// ü\ntest('t', async () => { ${code} });`)).toEqual([
    expect.stringMatching(/^a\.test\.ts:2: /),
  ]);
});

test.each([
  "await becomes('the status', () => a.status(), { ready: true });",
  "await passes('ready', async () => expect(await a.status()).toMatchObject({ ready: true }));",
  'const { id } = (await readOnce(a.status())).node;',
  "const term = async () => (await a.status()).raft.term; await until('a term', async () => (await term()) > 1);",
  "await a.cli(['status', '--wait', 'quorum']);",
  "await a.doctor(['--fix']);",
  "await a.reports('no-interface');",
  "const { fix } = await a.reports('mtu-stall', { fix: 'ip link set' });",
  "expect(text).toBe('await a.status()'); /* a.status() */",
])('a wait or a marked read is not reported: %s', (code) => {
  expect(found(`test('t', async () => { ${code} });`)).toEqual([]);
});
