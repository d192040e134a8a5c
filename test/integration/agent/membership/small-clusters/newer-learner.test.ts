/** Three voters return from backups, and a learner has later changes. All advice names what it discards. */
import { setTimeout as delay } from 'node:timers/promises';
import { expect, test } from 'vitest';
import { briefProblems, shownProblems } from '../../../../../src/api/problems/explain.ts';
import { eventually, passes, until } from '../../../../support/eventually.ts';
import { doctorAdvice, statusAdvice } from './advice.ts';
import type { DiskImage, Machine } from './machine.ts';
import { Site, WINDOW_MS } from './site.ts';

const IS_LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const RECOVER = 'recover --force-new-cluster';
const LOST_NETWORKS = ['the other version of network shop', 'network blog'];

/** The voters a, b and c, the learner d, the network shop in audit mode, and a token. */
async function formCluster(site: Site) {
  const [a, b, c] = [site.add('a'), site.add('b'), site.add('c')];
  await site.form();
  const d = site.add('d');
  const { token, id: tokenId } = await a.host.json('token create');
  await site.join(d, token, a);
  await a.host.text('network create shop --policy audit');
  await passes('all hosts have the network', () => site.expectWhole());
  return { a, b, c, d, voters: [a, b, c], tokenId };
}

async function changeSettings(site: Site, voter: Machine, tokenId: string): Promise<void> {
  await voter.host.text('network update shop --policy enforce --yes');
  await voter.host.text('network create blog');
  await voter.host.text(`token rm ${tokenId}`);
  await passes('all hosts have the changes', () => site.expectWhole());
  await delay(WINDOW_MS);
}

/** Backups that do not fit together. The last one is the newest. */
async function backUpInTurn(voters: readonly Machine[]): Promise<readonly DiskImage[]> {
  const images: DiskImage[] = [];
  for (const voter of voters) {
    if (images.length > 0) {
      await voter.host.text('token create');
      await delay(WINDOW_MS);
    }
    images.push(await voter.takeImage());
  }
  return images;
}

async function restore(machines: readonly Machine[], images: readonly DiskImage[]): Promise<void> {
  await Promise.all(machines.map((machine) => machine.powerOff()));
  await Promise.all(machines.map((machine, place) => machine.boot(images[place] ?? expect.unreachable())));
}

function lossSentence(kept: string, tokenId: string): string {
  const changes = [...LOST_NETWORKS, `the revocation of token ${tokenId}`].join(', ');
  return `Keeping the state of ${kept} loses changes that host d reports (unverified): ${changes}.`;
}

function advises(machine: Machine, text: string, fix: RegExp): Promise<void> {
  return passes(`the advice on ${machine.name}`, async () => {
    for (const read of [statusAdvice, doctorAdvice])
      expect(await read(machine)).toMatchObject({
        text: expect.stringContaining(text),
        fix: expect.stringMatching(fix),
      });
  });
}

test.concurrent.for([
  { learner: 'has kept running', isRestored: false },
  ...(IS_LONG ? [{ learner: 'has the newest backup', isRestored: true }] : []),
])('status and recover name the changes of a learner that $learner', async ({ isRestored }) => {
  await using site = await Site.create();
  const { a, b, c, d, voters, tokenId } = await formCluster(site);
  const images = await backUpInTurn(voters);
  await changeSettings(site, a, tokenId);
  if (isRestored) await restore([...voters, d], [...images, await d.takeImage()]);
  else await restore(voters, images);
  await until('the older voters have stopped', () => a.error !== null && b.error !== null);

  const sentence = lossSentence('c', tokenId);
  for (const machine of site.machines)
    await advises(machine, sentence, /^Run "tsflannel recover --force-new-cluster" on c,/);
  const { problems } = c.report;
  const steps = [...briefProblems(c.report), ...shownProblems(problems)].map(({ fix }) => fix);
  expect(steps.join('\n')).not.toMatch(/Start the agent|tsflannel rejoin/);
  expect(await c.host.error(RECOVER)).toMatchObject({
    code: 'needs-yes',
    text: expect.stringContaining(sentence),
  });

  await c.stop();
  const losses = [{ hosts: ['d'], items: LOST_NETWORKS, revoked: [tokenId], removed: [] }];
  expect(await c.host.json(`${RECOVER} --dry-run`)).toMatchObject({ losses });
  expect(await c.host.text(`${RECOVER} --dry-run`)).toContain(sentence);
  expect((await c.host.error(RECOVER)).text).toContain(sentence);
  const { stdout, stderr } = await c.host.run(`${RECOVER} --yes --json`);
  expect(stderr).toContain(sentence);
  expect(JSON.parse(stdout)).toMatchObject({ changed: true, losses });

  // The learner still shows its settings, and nothing of them was applied.
  await c.launch();
  expect(await d.host.text('network ls')).toContain('enforce');
  expect(c.replica?.state?.networks).toMatchObject([{ name: 'shop', policy: 'audit' }]);
});

if (IS_LONG)
  test.concurrent('voters that have a quorum name what the rejoin of a learner discards, until it is repeated', async () => {
    await using site = await Site.create();
    const { a, d, voters, tokenId } = await formCluster(site);
    await Promise.all(voters.map((voter) => voter.stop()));
    const images = await Promise.all(voters.map((voter) => voter.takeImage()));
    await restore(voters, images);
    await passes('the voters are back', () => site.expectWhole());
    await changeSettings(site, a, tokenId);
    await restore(voters, images);

    // If their new term hides the rollback, only the leader gets the learner's claim.
    const rejoin = /^Run "tsflannel rejoin" on d\./;
    const voter = await eventually('a voter reports the claim', () =>
      voters.find(({ report }) => report.problems.some(({ code }) => code === 'learner-claim')),
    );
    await advises(voter, lossSentence(voter.name, tokenId), rejoin);
    await advises(d, LOST_NETWORKS.join(', '), /"tsflannel rejoin" on d\./);

    await voter.host.text(`token rm ${tokenId}`);
    await advises(voter, `(unverified): ${LOST_NETWORKS.join(', ')}. Note`, rejoin);

    // Enforcement waits for the rules of every responding host, so it follows the rejoin.
    await d.launch((host) => host.rejoin());
    await passes('the cluster is whole', () => site.expectWhole());
    await voter.host.text('network update shop --policy enforce --yes');
    expect(d.replica?.state?.networks).toMatchObject([{ name: 'shop', policy: 'enforce' }]);
  });
