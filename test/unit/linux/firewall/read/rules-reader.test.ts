/** When the reader runs a tool again. test/lab/firewall/foreign-tables.test.ts has the real tools. */
import { beforeEach, expect, test } from 'vitest';
import { TsflannelError } from '../../../../../src/lib/errors.ts';
import { hasProxyTable } from '../../../../../src/linux/firewall/kube-proxy.ts';
import { RulesReader } from '../../../../../src/linux/firewall/read/rules-reader.ts';
import { FakeNftables } from '../../../../support/in-process/fake-nftables.ts';

const SAVE = 'iptables-save';
const BANS = 'list table ip bans';
const SAVED = '*filter\n:FORWARD DROP\n-A FORWARD -m conntrack --ctstate NEW -j ACCEPT\nCOMMIT\n';

let kernel: FakeNftables;
let reader: RulesReader;
let started: string[];
/** Runs at the start of each tool, and may throw its failure. */
let meanwhile: (command: string) => void;

function loadTable(name: string, chains = 1): void {
  const blocks = Array.from({ length: chains }, (_, index) => `\tchain c${index} {\n\t\tdrop\n\t}\n`);
  kernel.load(`table ip ${name} {\n${blocks.join('')}}\n`);
}

beforeEach(() => {
  [kernel, started, meanwhile] = [new FakeNftables(), [], () => undefined];
  reader = new RulesReader(async (argv) => {
    const command = argv.at(-1)?.replace(/.*; /, '') ?? '';
    started.push(command);
    meanwhile(command);
    return argv[0] === 'nft' ? kernel.run(argv) : { code: 0, stdout: SAVED, stderr: '' };
  }, kernel);
  loadTable('bans');
});

/** The listings that a snapshot and its parts start, when three callers ask at once. */
async function listings(by: RulesReader = reader): Promise<readonly string[]> {
  started = [];
  await Promise.all([by.read(4), by.iptables(4), by.nft.table('ip', 'bans')]);
  return started.sort();
}

test.each<[string, () => void, readonly string[]]>([
  ['iptables', () => kernel.noteIptablesChange(), [SAVE]],
  ['a foreign table', () => loadTable('bans'), [BANS]],
  ["tsflannel's table", () => loadTable('tsflannel'), []],
])('a change of %s repeats only its own listing, once for all callers', async (_, change, repeated) => {
  expect(await listings()).toEqual([SAVE, BANS]);
  change();
  expect(await listings()).toEqual(repeated);
  expect(await listings()).toEqual([]);
});

test('a change of Services repeats a listing only for the reader that includes them', async () => {
  const withServices = reader.withServices();
  await listings();
  expect(await listings(withServices)).toEqual([SAVE]);
  kernel.servicesState = () => 'changed';
  expect([await listings(), await listings(withServices)]).toEqual([[], [SAVE]]);
});

test('a listing that was taken during a change is repeated', async () => {
  meanwhile = () => kernel.noteIptablesChange();
  await reader.iptables(4);
  meanwhile = () => undefined;
  expect(await listings()).toContain(SAVE);
});

test('a failed listing is repeated', async () => {
  meanwhile = () => expect.unreachable('the lock is taken');
  await expect(reader.iptables(4)).rejects.toThrow('the lock is taken');
  meanwhile = () => undefined;
  expect(await listings()).toContain(SAVE);
});

test('every listing is repeated after a write that no fingerprint shows', async () => {
  await listings();
  reader.forget();
  expect(await listings()).toEqual([SAVE, BANS]);
});

test('a table that crashes nft is named, and tried again only when its objects change', async () => {
  const { refusal } = TsflannelError.of('firewall-tool-failed', 1, 'Crashed.', 'Upgrade it.');
  meanwhile = (command) => {
    if (command === BANS) throw new TsflannelError({ ...refusal, variant: 'nft-crashed' });
  };
  expect(await reader.read(4)).toMatchObject({
    unreadable: 'nft crashes on the table ip bans',
    hasNftCrashed: true,
  });
  loadTable('bans');
  expect(await listings()).toEqual([]);
  loadTable('bans', 2);
  expect(await listings()).toEqual([BANS]);
});

test("kube-proxy's large table is known without a listing", async () => {
  loadTable('kube-proxy', 257);
  expect(await listings()).toEqual([SAVE, BANS]);
  const rules = await reader.read(4);
  expect([hasProxyTable(rules, 4), hasProxyTable(rules, 6), rules.unreadable]).toEqual([
    true,
    false,
    undefined,
  ]);
});

test.each([
  ['five foreign tables', ['a', 'b', 'c', 'd']],
  ['a name that nft would run as a command', ['a;flush']],
])('the ruleset is listed whole for %s', async (_, names) => {
  for (const name of names) loadTable(name);
  expect(await listings()).toEqual([SAVE, BANS, 'ruleset']);
});
