/** An only voter that has lost committed changes, and has run on alone, does not overwrite the learner that has them. */
import { expect, test } from 'vitest';
import { passes, until } from '../../../../support/eventually.ts';
import { statusAdvice } from './advice.ts';
import type { Machine } from './machine.ts';
import { Site } from './site.ts';

/** More writes than the learner has seen of the voter's disk, so that the voter passes the check for a rollback. */
const WRITES = 40;

/** The voter makes a change, which the learner applies. Then it goes back to before that, and writes on alone. */
async function loseChange(voter: Machine, learner: Machine, command: string): Promise<void> {
  const image = await voter.takeImage();
  await voter.host.text(command);
  const index = voter.replica?.state?.index ?? expect.unreachable();
  await until('the learner has the change', () => (learner.replica?.state?.index ?? 0) >= index);
  await learner.stop();
  await voter.boot(image);
  for (let count = 0; count < WRITES; count++) await writeNothing(voter);
}

/** The founder a runs from a backup that it took before b joined, and b is stopped. */
async function restoreFounder(site: Site) {
  const [a, b] = [site.add('a'), site.add('b')];
  const token = await site.init(a);
  const foundingImage = await a.takeImage();
  await site.join(b, token, a);
  await b.stop();
  await a.boot(foundingImage);
  return { a, b, foundingImage };
}

async function writeNothing({ replica }: Machine): Promise<void> {
  await replica?.propose({ kind: 'token-revoke', tokenId: 'none' }, AbortSignal.timeout(60_000));
}

async function bothReport(site: Site, text: RegExp, fix: RegExp): Promise<void> {
  for (const machine of site.machines)
    await passes(`${machine.name} reports the divergence`, async () =>
      expect(await statusAdvice(machine)).toMatchObject({
        code: 'history-diverged',
        text: expect.stringMatching(text),
        fix: expect.stringMatching(fix),
      }),
    );
}

test.concurrent.for(['entries', 'a snapshot'])(
  'the learner keeps an enforced policy if it is offered %s',
  async (offer) => {
    await using site = await Site.create();
    const [a, b] = [site.add('a'), site.add('b')];
    await site.form();
    await a.host.text('network create shop --policy audit');
    await loseChange(a, b, 'network update shop --policy enforce --yes');
    if (offer === 'a snapshot') {
      // The log is compacted beyond a peer only once that has been silent for an election timeout.
      await until('the log has lost its beginning', async () => {
        await Promise.all(Array.from({ length: 50 }, () => writeNothing(a)));
        return (a.replica?.counters.snapshotsMade ?? 0) >= 4;
      });
      await a.launch(); // from now on, the older part of the list of applied commands comes from its file
    }
    await b.launch();
    await bothReport(
      site,
      /loses the other version of network shop/,
      /^Run "tsflannel recover --force-new-cluster" on b,/,
    );
    expect(b.host.agent.cluster.connectedReplica?.state?.networks).toMatchObject([{ policy: 'enforce' }]);
  },
);

test.concurrent('a lost revocation is named and repeated first, and for lost tokens rejoin is enough', async () => {
  await using site = await Site.create();
  const [a, b] = [site.add('a'), site.add('b')];
  await site.form();
  const { id } = await a.host.json('token create');
  await loseChange(a, b, `token rm ${id}`);
  await b.launch();
  await bothReport(
    site,
    new RegExp(`a has lost the revocation of token ${id}`),
    new RegExp(`^Run "tsflannel token rm ${id}" on a,`),
  );
  await a.host.text(`token rm ${id}`);
  await b.launch();
  await bothReport(site, /a loses no member.*b loses no member/, /^Run "tsflannel rejoin" on b\./);
  await b.launch((host) => host.rejoin());
  await passes('the cluster is whole', () => site.expectWhole());
});

test.concurrent('a divergence is no longer reported once the other host has stopped as rolled back', async () => {
  await using site = await Site.create();
  const { a, b, foundingImage } = await restoreFounder(site);
  for (let count = 0; count < WRITES; count++) await writeNothing(a);
  await b.launch();
  await bothReport(site, /have committed different changes/, /recover --force-new-cluster/);

  // The advice of a divergence knows only two hosts, so each learner would name itself for the recovery.
  await a.boot(foundingImage);
  await until('a has stopped', () => a.error !== null);
  await passes('b reports the rollback', async () =>
    expect(await statusAdvice(b)).toMatchObject({ code: 'peer-rolled-back' }),
  );
});

test.concurrent('recover names the changes of a host that leads alone since a backup from before this host joined', async () => {
  await using site = await Site.create();
  const { a, b } = await restoreFounder(site);
  await a.host.text('network create blog');

  expect(await b.host.json('recover --force-new-cluster --dry-run')).toMatchObject({
    losses: [{ hosts: ['a'], items: expect.arrayContaining(['network blog']) }],
  });
});
