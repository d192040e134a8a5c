/** Tables that exceed one transaction in a user namespace, as in an unprivileged LXC container. */

import { beforeEach, expect, onTestFinished, test } from 'vitest';
import { type Exec, exec, runNft } from '../../../src/linux/firewall/exec.ts';
import { OUTPUT } from '../../../src/linux/firewall/hooks.ts';
import {
  baseChain,
  CONTAINER_TABLES,
  regularChain,
  type Table,
} from '../../../src/linux/firewall/nft/nft-description.ts';
import { NftTables } from '../../../src/linux/firewall/nft/nft-tables.ts';
import { tableText, verdictMap } from '../../../src/linux/firewall/nft/nft-text.ts';
import { loadStepwise } from '../../../src/linux/firewall/nft/stepwise-load.ts';
import { RulesetWatch } from '../../../src/linux/firewall/ruleset-watch.ts';
import { DEBIAN_RELEASES, type DebianRelease, debianTool } from '../../support/lab/firewall-tools.ts';
import { enterNamespace } from '../../support/lab/in-namespace.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { SAMPLE_TABLES } from '../../support/samples/rulesets.ts';
import { rulesetContent } from './ruleset-content.ts';

const IS_LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const NAME = 'tsflannel-policy';
const PORTS = 40;

let pid: number;

useLab(async (lab) => {
  const script = 'ip link set lo up; echo ready; exec sleep infinity';
  const holder = (await lab.namespace('a')).start([
    'unshare',
    '--map-root-user',
    '--net',
    'sh',
    '-c',
    script,
  ]);
  await holder.line(/ready/);
  pid = holder.pid;
});

const inside: Exec = (argv, input) => exec(['nsenter', `--target=${pid}`, '--user', '--net', ...argv], input);
const nftOf =
  (release: DebianRelease): Exec =>
  ([, ...args], input) =>
    inside([...debianTool(release, 'nft'), ...args], input);
/** 1.0.6, which cannot enlarge its socket's buffer here. */
const oldNft = nftOf('bookworm');
const tableNames = async (): Promise<string> => (await oldNft(['nft', 'list', 'tables'])).stdout;

beforeEach(() => runNft(nftOf('sid'), 'flush ruleset'));

/** Permits some UDP ports from `first` on, by the last of many rules. */
function permitting(first: number): Table {
  const ports = Array.from({ length: PORTS }, (_, n) => first + n);
  const others = Array.from({ length: 15 }, (_, n) => `ip saddr 192.0.2.${n} udp sport 7 udp dport 7 drop`);
  return {
    family: 'ip',
    sets: [
      verdictMap(
        'tsf-ports',
        'inet_service',
        ports.map((port) => `${port} : jump tsf-to-${port}`),
      ),
    ],
    chains: [
      ...ports.map((port) => regularChain(`tsf-to-${port}`, [...others, 'accept'])),
      baseChain('tsf-output', OUTPUT.hostAccess, ['udp dport vmap @tsf-ports', 'drop']),
    ],
  };
}

/** Which of the ports 1, 40, 41 and 99 a datagram can be sent to. */
async function openPorts(): Promise<string> {
  const script = 'for port in 1 40 41 99; do echo >/dev/udp/127.0.0.1/$port && echo -n "$port "; done';
  return (await inside(['bash', '-c', script])).stdout.trim();
}

/** Has a new agent write a table. `afterEach` follows each transaction. Resolves to what was open on the way. */
async function restartWith(
  table: Table,
  afterEach?: (script: string) => Promise<void>,
): Promise<readonly string[]> {
  const leave = enterNamespace(`/proc/${pid}/ns/net`);
  const watch = RulesetWatch.open();
  leave();
  onTestFinished(() => watch.close());
  const states: string[] = [];
  const run: Exec = async (argv, input) => {
    const result = await oldNft(argv, input);
    if (input === undefined || result.code !== 0) return result;
    const open = await openPorts();
    if (open !== states.at(-1)) states.push(open);
    await afterEach?.(input);
    return result;
  };
  await new NftTables(run, watch).claim(NAME, ['ip']).set([table]);
  return states;
}

test('a restarted agent replaces a large table, and packets meet either the old or the new one', async () => {
  await expect(runNft(oldNft, tableText(NAME, permitting(1)))).rejects.toThrow('Message too long');
  await restartWith(permitting(1));
  expect(await restartWith(permitting(2))).toEqual(['1 40', '40 41']);
  expect(await tableNames()).toBe(`table ip ${NAME}\n`);
});

test('an agent that dies halfway leaves a complete table, which the next one replaces', async () => {
  await restartWith(permitting(1));
  await restartWith(permitting(2), async (script) => {
    if (script.includes(`${NAME} {`)) throw new Error('killed');
  });
  expect(await tableNames()).toContain(`${NAME}-spare`);
  expect(await restartWith(permitting(99))).toEqual(['40 41', '99']);
  expect(await tableNames()).toBe(`table ip ${NAME}\n`);
});

test('a flush between two steps makes the load start again', async () => {
  let steps = 0;
  const states = await restartWith(permitting(1), async () => {
    if (++steps === 2) await runNft(oldNft, 'flush ruleset');
  });
  expect(states.at(-1)).toBe('1 40');
});

test.each(IS_LONG ? DEBIAN_RELEASES : DEBIAN_RELEASES.slice(0, 1))(
  'with the nft of %s, a table that is loaded in steps equals one that is loaded at once',
  async (release) => {
    const nft = nftOf(release);
    const compared = new Set<string>();
    for (const { name, tables } of SAMPLE_TABLES.filter(
      (each) => IS_LONG || CONTAINER_TABLES.includes(each.name),
    )) {
      const whole = tables.map((table) => tableText(name, table)).join('');
      // A user namespace forbids the rules of some variants.
      if ((await nft(['nft', '-f', '-'], `flush ruleset\n${whole}`)).code !== 0) continue;
      const wanted = await rulesetContent(nft);
      await loadStepwise(nft, { name, tables, families: tables.map(({ family }) => family), isInUse: false });
      expect(await rulesetContent(nft)).toEqual(wanted);
      compared.add(name);
    }
    expect([...compared]).toEqual(expect.arrayContaining([...CONTAINER_TABLES]));
  },
);
