import { beforeEach, expect, test } from 'vitest';
import type { Exec } from '../../../../src/linux/firewall/exec.ts';
import { cachingExec } from '../../../../src/linux/firewall/tool-cache.ts';

const OURS = 'nft --stateless list table ip tsflannel';
const DOCKERS = 'nft --stateless list table ip docker-bridges';
const RULESET = 'nft --terse list ruleset';
const SAVE = 'iptables-save';
const FILTER = 'iptables-nft -t filter -S';
const NAT = 'iptables-nft-restore --noflush';
const LISTINGS = [OURS, DOCKERS, RULESET, SAVE, FILTER, NAT];

/** The fingerprints that differ from their first value. */
let changed: Set<string>;
let started: string[];
let code: number;
/** What another program does while a tool runs. */
let meanwhile: () => void;
let run: Exec;

beforeEach(() => {
  [changed, started, code, meanwhile] = [new Set(), [], 0, () => undefined];
  const tool: Exec = async (argv) => {
    started.push(argv.join(' '));
    meanwhile();
    return { code, stdout: argv.join(' '), stderr: '' };
  };
  run = cachingExec(tool, {
    generation: () => Number(changed.has('the generation')),
    hostState: () => String(changed.has("the host's rules")),
    iptablesState: (table = 'iptables') => String(changed.has(table)),
    versionOf: (_, table) => Number(changed.has(table)),
  });
});

/** Runs all listings, and returns those for which a process was started. */
async function listAll(): Promise<readonly string[]> {
  started = [];
  for (const command of LISTINGS) {
    const input = command === NAT ? '*nat\n-S OUTPUT\nCOMMIT\n' : undefined;
    expect((await run(command.split(' '), input)).stdout).toBe(command);
  }
  return started;
}

test.each([
  ['the generation', OURS],
  ['docker-bridges', DOCKERS],
  ["the host's rules", RULESET],
  ['iptables', SAVE],
  ['filter', FILTER],
  ['nat', NAT],
])('after a change of %s, only "%s" runs again', async (fingerprint, command) => {
  expect(await listAll()).toEqual(LISTINGS);
  changed.add(fingerprint);
  expect(await listAll()).toEqual([command]);
  expect(await listAll()).toEqual([]);
});

test('tool output that was read during a foreign rule change is not cached', async () => {
  meanwhile = () => changed.add('the generation');
  await listAll();
  expect(await listAll()).toEqual([OURS]);
});

test('a failed listing is not cached', async () => {
  code = 4;
  await listAll();
  expect(await listAll()).toEqual(LISTINGS);
});

test('the table nat is listed again after a write to it that no fingerprint shows', async () => {
  await listAll();
  await run(['iptables-restore', '--noflush'], '*nat\n-X FLANNEL-POSTRTG\nCOMMIT\n');
  expect(await listAll()).toEqual(expect.arrayContaining([SAVE, NAT]));
});
