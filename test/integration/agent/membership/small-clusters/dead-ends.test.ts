/** Small clusters that cannot help themselves: the messages name the way out, and it works. */
import { readdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { becomes, eventually, passes } from '../../../../support/eventually.ts';
import type { Machine } from './machine.ts';
import { Site } from './site.ts';

const RECOVER_AND_JOIN = /"tsflannel recover --force-new-cluster".*"tsflannel join"/;

/** Waits for a problem whose words match, and returns the match. */
function advice({ name, host }: Machine, code: string, words: RegExp): Promise<RegExpExecArray> {
  return eventually(`${name} reports ${code}`, async () => {
    const problems = await host.problems();
    const found = problems.find((problem) => problem.code === code && problem.explainedBy === undefined);
    return words.exec(`${found?.text} ${found?.fix}`) ?? expect.unreachable(JSON.stringify(problems));
  });
}

async function recoverOn(machine: Machine): Promise<string> {
  await machine.stop();
  const { token } = await machine.host.json('recover --force-new-cluster --yes');
  await machine.launch();
  return token;
}

test.concurrent('two damaged voters of three return with their subnets after recover and a plain join', async () => {
  await using site = await Site.create();
  const intact = site.add('a');
  const damaged = [site.add('b'), site.add('c')];
  await site.form();
  const subnets = damaged.map(({ host }) => host.subnet);
  for (const machine of site.machines) await machine.stop();
  for (const machine of damaged) machine.damage();
  for (const machine of site.machines) await machine.launch();
  await advice(intact, 'peer-database-damaged', RECOVER_AND_JOIN);
  for (const machine of damaged) await advice(machine, 'database-damaged', RECOVER_AND_JOIN);
  const token = await recoverOn(intact);
  for (const machine of damaged) {
    const { input } = await advice(
      machine,
      'database-damaged',
      /"tsflannel join" line on [bc] .*was recovered/,
    );
    expect(input).not.toMatch(/--purge|--force-new-cluster/);
    await site.join(machine, token, intact);
  }
  await passes('the cluster is whole', () => site.expectWhole());
  expect(damaged.map(({ host }) => host.subnet)).toEqual(subnets);
  for (const { host } of damaged)
    expect(readdirSync(join(host.dataDir, 'raft-2.damaged-1'))).toContain('CURRENT');
});

test.concurrent('the reinstalled first of two hosts joins after recover on the second', async () => {
  await using site = await Site.create();
  const first = site.add('a');
  const second = site.add('b');
  await site.form();
  await first.boot(null);
  await second.launch();
  await advice(second, 'no-quorum', RECOVER_AND_JOIN);
  expect((await second.host.error('token create')).fix).toMatch(RECOVER_AND_JOIN);
  await site.join(first, await recoverOn(second), second);
  await passes('the cluster is whole', () => site.expectWhole());
});

test.concurrent('a damaged single host names the command that restores its newest intact backup', async () => {
  await using site = await Site.create();
  const only = site.add('a');
  await site.form();
  await only.launch();
  await only.host.text('network create shop');
  await only.stop();
  const backups = join(only.host.dataDir, 'backups');
  expect(readdirSync(backups).length).toBeGreaterThan(1);
  writeFileSync(join(backups, 'epoch-1-index-000000009999.snapshot'), 'damaged too');
  only.damage();
  await only.launch();
  const found = await advice(only, 'database-damaged', /"tsflannel (snapshot restore \/[^"]+)"/);
  expect(found.input).not.toContain('recover');
  await only.stop();
  await only.host.text(`${found[1]} --yes`);
  await only.launch();
  await passes('the cluster is whole', () => site.expectWhole());
  expect(await only.networks()).toContain('shop');
  expect(readdirSync(join(only.host.dataDir, 'raft-2.damaged-1'))).toContain('CURRENT');
});

test.concurrent('status names an address in --peers that has not joined, and the one promotion that replaces it', async () => {
  await using site = await Site.create();
  const first = site.add('a');
  const second = site.add('b');
  const token = await site.init(first, [first.address, second.address, toIp('127.0.0.99')]);
  await site.join(second, token, first);
  await advice(first, 'peer-not-joined', /^127\.0\.0\.99 from.*--role voter" on a, and join 1 more host/);
  await site.join(site.add('c'), token, first);
  await advice(second, 'peer-not-joined', /^127\.0\.0\.99 from.* run "tsflannel member promote c" on a\.$/);
  await first.host.text('member promote c');
  const { problems } = await becomes('three voters', () => first.host.status(), { raft: { voters: 3 } });
  expect(problems.map(({ code }) => code)).not.toContain('peer-not-joined');
});
