/** The owner of nftables tables on a real kernel, with keys and rules that nft lists differently from how they are written. */

import { beforeEach, expect, onTestFinished, test } from 'vitest';
import { clientCheck, SYN_SET } from '../../../src/dataplane/firewall/rules/common/mid-stream.ts';
import type { Exec } from '../../../src/linux/firewall/exec.ts';
import { OUTPUT } from '../../../src/linux/firewall/hooks.ts';
import { baseChain, type Table } from '../../../src/linux/firewall/nft/nft-description.ts';
import { NftSession } from '../../../src/linux/firewall/nft/nft-session.ts';
import { NftTables } from '../../../src/linux/firewall/nft/nft-tables.ts';
import { RulesetWatch } from '../../../src/linux/firewall/ruleset-watch.ts';
import { eventually } from '../../support/eventually.ts';
import { inNamespace } from '../../support/lab/in-namespace.ts';
import { toolsOf } from '../../support/lab/lab-firewall.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const NAME = 'tsflannel-names';

let host: Namespace;
/** The tables that were replaced or deleted. */
let replaced: string[];
/** An nft command of another program, which runs right before our next write. */
let beforehand: string | null;
/** An nft command of another program, which runs right after our next write. */
let meanwhile: string | null;

useLab(async (lab) => {
  host = await lab.namespace('a');
});
beforeEach(async () => {
  await nft('flush ruleset');
  [replaced, beforehand, meanwhile] = [[], null, null];
});

const nft = (command: string): Promise<string> => host.run(['nft', command]);
const key = (n: number): string => `0x03${n.toString(16).padStart(30, '0')}`;

/** A table whose set `starts` has `count` keys from `first` on. */
function table(first: number, count: number, family: Table['family'] = 'inet'): Table {
  const elements = Array.from({ length: count }, (_, n) => key(first + n));
  return {
    family,
    sets: [
      { name: 'tsf-starts', declaration: ['typeof @th,160,128'], elements },
      {
        name: 'tsf-seen',
        declaration: ['type inet_service', 'flags dynamic,timeout', 'timeout 1h'],
        elements: [],
      },
    ],
    chains: [
      { name: 'tsf-query', rules: ['update @tsf-seen { udp sport } counter'] },
      baseChain('tsf-output', OUTPUT.dns, ['udp dport 0x35 @th,160,128 | 0x2020 @tsf-starts jump tsf-query']),
    ],
  };
}

/** An owner as a newly started agent has it. */
function start(): NftTables {
  const watch = inNamespace(host.netns, () => RulesetWatch.open());
  const session = new NftSession(toolsOf(host, 'nft'), host.command([`${host.tools}/nft`]));
  const run: Exec = async (argv, input) => {
    if (input === undefined) return await session.exec(argv);
    if (beforehand !== null) await nft(beforehand);
    beforehand = null;
    const result = await session.exec(argv, input);
    for (const [, name = ''] of input.matchAll(/^delete table (.*)$/gm)) replaced.push(name);
    if (meanwhile !== null) await nft(meanwhile);
    meanwhile = null;
    return result;
  };
  const tables = new NftTables(run, watch);
  const repairs = tables.keepRepaired();
  onTestFinished(async () => {
    await repairs.close();
    session.close();
    watch.close();
  });
  return tables;
}

test('thousands of raw set keys are updated per element, even while other programs change rules', async () => {
  const claim = start().claim(NAME);
  await claim.set([table(0, 5_000)]);
  for (const first of [1, 2, 100]) {
    meanwhile = `add table ip other${first}`;
    expect([await claim.set([table(first, 5_000)]), claim.error, claim.choice]).toEqual(['updated', null, 0]);
  }
  expect(await claim.set([table(100, 5_000)])).toBe('unchanged');
  expect(replaced).toEqual([`inet ${NAME}`]);
  await nft(`get element inet ${NAME} tsf-starts { ${key(5_099)} }`);
  await expect(nft(`get element inet ${NAME} tsf-starts { ${key(99)} }`)).rejects.toThrow();
});

test('elements of a dynamic set cause no repair, and survive a change of other elements', async () => {
  const claim = start().claim(NAME);
  await claim.set([table(0, 2)]);
  await nft(`add element inet ${NAME} tsf-seen { 4711 }`);
  expect(await claim.set([table(0, 2)])).toBe('unchanged');
  await claim.set([table(0, 0)]);
  await claim.set([table(0, 3)]);
  expect(await nft(`list set inet ${NAME} tsf-seen`)).toContain('4711');
});

test.each([
  'flush ruleset',
  `flush chain inet ${NAME} tsf-query`,
  `delete element inet ${NAME} tsf-starts { ${key(0)} }; add element inet ${NAME} tsf-starts { ${key(9)} }`,
  `add table inet ${NAME} { flags dormant; }`,
])('a kernel event repairs the table after "%s"', async (damage) => {
  await start()
    .claim(NAME)
    .set([table(0, 2)]);
  const intact = await nft('list ruleset');
  await nft(damage);
  await eventually('the repair', async () => (await nft('list ruleset')) === intact || undefined);
});

test.each([
  ['policy', `chain inet ${NAME} tsf-output { policy drop; }`],
  [
    'priority',
    `flush chain inet ${NAME} tsf-output; delete chain inet ${NAME} tsf-output
    add chain inet ${NAME} tsf-output { type filter hook output priority 300; }`,
  ],
])('a %s that is changed while a foreign rule is being removed is repaired too', async (_, damage) => {
  await start()
    .claim(NAME)
    .set([table(0, 2)]);
  const intact = await nft('list ruleset');
  beforehand = damage;
  await nft(`insert rule inet ${NAME} tsf-output oifname "wt0" accept`);
  await eventually('the repair', async () => (await nft('list ruleset')) === intact || undefined);
  expect(beforehand).toBeNull();
});

test('a policy that is changed right after the table was written is repaired', async () => {
  meanwhile = `chain inet ${NAME} tsf-output { policy drop; }`;
  await start()
    .claim(NAME)
    .set([table(0, 2)]);
  await eventually(
    'the repair',
    async () => (await nft('list ruleset')).includes('policy accept') || undefined,
  );
  expect(meanwhile).toBeNull();
});

test('a table that the kernel rejects fails only the feature that owns it', async () => {
  const tables = start();
  const [broken, other] = [tables.claim(NAME), tables.claim('tsflannel-traffic')];
  const refused: Table = { ...table(0, 1), chains: [{ name: 'tsf-a', rules: ['jump nowhere'] }] };
  await Promise.all([broken.set([refused]), other.set([table(0, 1)])]);
  expect([broken.choice, other.choice, other.error]).toEqual([null, 0, null]);
  expect(broken.error).toMatchObject({ refusal: { code: 'firewall-refused' } });
  await broken.set([table(0, 1)]);
  expect([broken.choice, broken.error]).toEqual([0, null]);
});

test("a previous agent's table is kept until its feature declares the desired state", async () => {
  await nft(`add table ip ${NAME}`);
  const tables = start();
  const claim = tables.claim(NAME);
  await tables.claim('tsflannel').set([table(0, 1)]);
  expect(await nft('list tables')).toContain(`table ip ${NAME}`);
  await claim.set([table(0, 1)]);
  expect(await nft('list tables')).toBe(`table inet tsflannel\ntable inet ${NAME}\n`);
});

test('removal spares foreign tables, whatever their name', async () => {
  await nft(`add table inet ${NAME}; add table netdev tsflannel-fast6; add table ip tsflannel-mine`);
  await start().removeUnwanted('tsflannel');
  expect(await nft('list tables')).toBe('table ip tsflannel-mine\n');
});

test('a set that is carried over keeps its elements when its table is replaced', async () => {
  const { sets, chains } = clientCheck(4);
  const claim = start().claim(NAME);
  await claim.set([{ family: 'ip', sets, chains }]);
  await nft(
    `add element ip ${NAME} ${SYN_SET} { 10.5.1.2 . 10.0.0.9 . 2049 expires 2h, 10.5.1.2 . 10.0.0.9 . 50051 }`,
  );
  replaced = [];
  await claim.set([{ family: 'ip', sets, chains: [...chains, baseChain('tsf-output', OUTPUT.dns, [])] }]);
  expect(replaced).toEqual([`ip ${NAME}`]);
  const listed = await nft(`list set ip ${NAME} ${SYN_SET}`);
  expect(listed).toMatch(/ 2049 .*expires [12]h/);
  expect(listed).toContain('10.5.1.2 . 10.0.0.9 . 50051');
});
