/** A host that was off while the CA was replaced more often than a chain of certificates holds. */
import { describe, expect, test, vi } from 'vitest';
import { shownProblems } from '../../../../../src/api/problems/explain.ts';
import { CA_CERTIFICATES_MAX } from '../../../../../src/config/limits.ts';
import { passes, until } from '../../../../support/eventually.ts';
import type { Machine } from './machine.ts';
import { COMMAND_MS, Site } from './site.ts';

const IS_LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const JOIN = /^Run the "tsflannel join" line on absent that "tsflannel token create" prints on /;

async function addMember(site: Site, name: string, role: 'voter' | 'learner'): Promise<Machine> {
  const leader = site.leader ?? expect.unreachable();
  const machine = site.add(name);
  await site.join(machine, (await leader.host.json(`token create --role ${role}`)).token, leader);
  expect(machine.error).toBeNull();
  return machine;
}

/** Waits until these are the holders of the CA key, have it, and present its certificate. */
function holdCa(voters: readonly Machine[], absentVoters = 0): Promise<void> {
  return passes('the voters have the CA key', async () => {
    for (const { replica } of voters) {
      const { credentials, state } = replica ?? expect.unreachable();
      expect(state?.ca.holders).toHaveLength(voters.length + absentVoters);
      expect(credentials.authority(state)?.caCert).toBe(credentials.shown.caCert);
    }
  });
}

/** Lets the CA expire again and again, which is quicker than as many exchanges of voters. */
async function outrunCa({ replica }: Machine): Promise<void> {
  const { credentials } = replica ?? expect.unreachable();
  const seen = new Set<string>();
  const isDone = (): boolean => seen.size > CA_CERTIFICATES_MAX + 1;
  vi.spyOn(credentials, 'caRenewalMs').mockImplementation((state) => {
    seen.add(credentials.caCert(state));
    return isDone() ? Number.POSITIVE_INFINITY : 0;
  });
  await until('the CA is replaced', isDone);
}

/** The learner `absent` knows only `first` as a voter. Afterwards `next` leads, whose join it may have missed. */
async function missReplacements(site: Site, missesJoin: boolean) {
  const first = site.add('first');
  await site.form();
  const absent = await addMember(site, 'absent', 'learner');
  if (missesJoin) await absent.stop();
  const next = await addMember(site, 'next', 'voter');
  if (!missesJoin) await passes('absent knows next', () => site.expectWhole());
  await absent.stop();

  await outrunCa(first);
  await holdCa([first, next, await addMember(site, 'third', 'voter')]);
  await first.host.text('member transfer-leader next --timeout 60s');
  return { first, absent, next };
}

async function remove(site: Site, machine: Machine, leader: Machine): Promise<void> {
  await leader.host.text(`member rm ${machine.name} --yes --timeout 60s`);
  await site.discard(machine);
}

async function followAdviceToJoin(site: Site, absent: Machine): Promise<void> {
  await absent.launch();
  const { subnet } = absent.host;
  await passes('both hosts advise a join, and nothing that contradicts it', async () => {
    const fix = expect.stringMatching(JOIN);
    expect(shownProblems(absent.report.problems)[0]).toMatchObject({ code: 'ca-outdated', fix });
    expect(absent.report.problems.map(({ code }) => code)).not.toContain('learner-claim');
    expect(shownProblems(site.leader?.report.problems ?? [])).toMatchObject([
      { code: 'peer-ca-outdated', fix },
      { code: 'token-outdated' },
    ]);
  });

  const leader = site.leader ?? expect.unreachable();
  await absent.launch((host) => host.rejoin(COMMAND_MS, [leader.host]));
  expect(absent.error?.fix).toMatch(/^Run the "tsflannel join" line/);

  await site.join(absent, (await leader.host.json('token create')).token, leader);
  await passes('absent has joined', () => site.expectWhole());
  expect(absent.host.subnet).toBe(subnet);
}

describe.concurrent.for([
  { leader: 'a host that has joined since', missesJoin: true },
  ...(IS_LONG ? [{ leader: 'a former learner', missesJoin: false }] : []),
])('a long absent learner whose leader is $leader', ({ missesJoin }) => {
  test('returns by itself, or by rejoin, if a voter vouches', async () => {
    await using site = await Site.create();
    const { absent, next } = await missReplacements(site, missesJoin);
    const image = await absent.takeImage();

    await absent.launch();
    await passes('absent has returned', () => site.expectWhole());
    expect(absent.report.raft.leader?.name).toBe('next');

    await absent.boot(image);
    await absent.launch((host) => host.rejoin(COMMAND_MS, [next.host]));
    await passes('absent has rejoined', () => site.expectWhole());
  });

  if (IS_LONG)
    test('is told to join if no voter that it knows is left', async () => {
      await using site = await Site.create();
      const { first, absent, next } = await missReplacements(site, missesJoin);
      await remove(site, first, next);
      await followAdviceToJoin(site, absent);
    });
});

if (IS_LONG)
  test('a long absent voter that rejects the new voters does not make them report a removal', async () => {
    await using site = await Site.create();
    const [first, second, absent] = [site.add('first'), site.add('second'), site.add('absent')];
    await site.form();
    await absent.stop();

    const successors: Machine[] = [];
    for (const former of [second, first]) {
      successors.push(await addMember(site, `after-${former.name}`, 'voter'));
      await first.host.text(`member demote ${former.name} --timeout 60s`);
    }
    await holdCa(successors, 1);
    const leader = site.leader ?? expect.unreachable();
    await outrunCa(leader);
    await holdCa(successors, 1);
    for (const former of [first, second]) await remove(site, former, leader);

    await followAdviceToJoin(site, absent);
  });
