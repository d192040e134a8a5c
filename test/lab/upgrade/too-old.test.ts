/** A member whose version is older than the oldest supported one. */
import { afterAll, describe, expect, test } from 'vitest';
import { Agent, executable } from '../../support/lab/agent.ts';
import { containers, fourHosts, healthy, type Named, routed } from '../../support/lab/cluster.ts';
import type { Container } from '../../support/lab/lab.ts';
import { reaches } from '../../support/lab/probes.ts';
import { commits, exchange } from '../../support/lab/rolling-upgrade.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { OLDEST_SUPPORTED } from '../../support/releases/releases.ts';
import { unpackTooOldBuild } from '../../support/releases/too-old.ts';

const tooOld = await unpackTooOldBuild();
afterAll(() => tooOld[Symbol.asyncDispose]());

describe(`a learner that is older than ${OLDEST_SUPPORTED}`, () => {
  let a: Agent;
  let d: Agent;
  let box: Named<Container>;

  useLab(async (lab) => {
    const hosts = await fourHosts(lab);
    a = new Agent(hosts.a);
    d = new Agent(hosts.d, tooOld.executable);
    const { token } = await a.init();
    await d.join(token, [hosts.a.address], ['--learner']);
    await routed([a, d]);
    box = await containers(lab, [a, d]);
  });

  test('is an error on the voter, and keeps its routes', async () => {
    await a.reports('older-hosts', { severity: 'error', text: `on d is older than ${OLDEST_SUPPORTED}` });
    await commits([a, d]);
    await reaches(box('a'), box('d').address);
  });

  test('cannot be promoted', async () => {
    expect(await a.refused(['member', 'promote', 'd'])).toMatchObject({ code: 'version-too-old' });
  });

  test('keeps its subnet, and ends the error, once it is upgraded', async () => {
    const { subnet } = d;
    await exchange(d, executable());
    expect(d.subnet).toBe(subnet);
    await a.reportsNo('older-hosts');
    await healthy([a, d]);
  });
});
