/** Hosts that return from backups, and clones: what each says first, and that this works. */
import { setTimeout as delay } from 'node:timers/promises';
import { expect, test } from 'vitest';
import { passes, until } from '../../../../support/eventually.ts';
import { doctorAdvice, statusAdvice } from './advice.ts';
import type { DiskImage, Machine } from './machine.ts';
import { Site, WINDOW_MS } from './site.ts';

/** Waits until `status` and `doctor` on all these hosts begin with the same words. */
async function advise(machines: readonly Machine[], beginning: RegExp): Promise<void> {
  for (const machine of machines)
    await passes(`the advice on ${machine.name}`, async () => {
      for (const read of [statusAdvice, doctorAdvice]) expect((await read(machine))?.fix).toMatch(beginning);
    });
}

async function recoverOn(site: Site, survivor: Machine): Promise<void> {
  await survivor.stop();
  const { token } = await survivor.host.json('recover --force-new-cluster --yes');
  await survivor.launch();
  for (const other of site.machines.filter((each) => each !== survivor))
    await site.join(other, token, survivor);
  await passes('the cluster is whole', () => site.expectWhole());
}

test.concurrent('three voters from successive backups name the voter to start, and then the newest one', async () => {
  await using site = await Site.create();
  const [a, b, c] = [site.add('a'), site.add('b'), site.add('c')];
  await site.form();
  const images: DiskImage[] = [];
  for (const machine of site.machines) {
    images.push(await machine.takeImage());
    await a.host.text('token create');
    await delay(WINDOW_MS);
  }
  for (const machine of site.machines) await machine.powerOff();
  await c.boot(images[2] ?? null);
  await a.boot(images[0] ?? null);
  await until('a has stopped', () => a.error !== null);
  const start =
    /^Run "systemctl start tsflannel" on b .* If b is permanently lost.*--force-new-cluster" on c /;
  await advise([a, c], start);
  await b.boot(images[1] ?? null);
  await until('b has stopped', () => b.error !== null);
  const recover = /^Run "tsflannel recover --force-new-cluster" on c,/;
  await advise([a, b, c], recover);
  expect((await c.host.error('token create --timeout 200ms')).fix).toMatch(recover);
  // It would wait for an hour, if the responses did not end it.
  await expect(a.host.rejoin(3_600_000)).rejects.toMatchObject({
    refusal: { code: 'no-quorum', exitCode: 4, fix: expect.stringMatching(recover) },
  });

  await c.stop();
  await c.host.text('recover --force-new-cluster --yes');
  await c.launch();
  await advise([a, b], /^Run the "tsflannel join" line on [ab] that "tsflannel token create" prints on c\./);
});

test.concurrent('a clone that has stopped names the copy, and says that its containers are cut off', async () => {
  await using site = await Site.create();
  site.add('a');
  const original = site.add('b');
  await site.form();
  const clone = site.add('b');
  await clone.boot(await original.takeImage());
  await until('the clone has stopped', () => clone.error !== null);
  await advise([clone], /^Run "tsflannel down --purge" here/);
  expect((await doctorAdvice(clone))?.text).toMatch(
    /copied.* no route to another host, so containers here are cut off/,
  );
  await original.stop();
  expect((await doctorAdvice(original))?.text).toContain('Containers stay connected');
});

test.concurrent('a host that has moved joins a recovered cluster that has its lease at the former address', async () => {
  await using site = await Site.create();
  const [a, original] = [site.add('a'), site.add('b')];
  await site.form();
  const { subnet } = original.host;
  await original.powerOff();
  const [imageOfA, imageOfB] = [await a.takeImage(), await original.takeImage()];
  await site.discard(original);
  const moved = site.add('b');
  await moved.boot(imageOfB);
  await passes('b has moved', () => site.expectWhole());
  await moved.stop();
  await a.boot(imageOfA);
  await recoverOn(site, a);
  expect(moved.host.subnet).toBe(subnet);
});

test.concurrent('one recovery from a backup suffices, although it repeats an epoch number or falls behind', async () => {
  await using site = await Site.create();
  const [a, b] = [site.add('a'), site.add('b')];
  await site.form();
  const { subnet } = b.host;
  const image = await a.takeImage();
  for (const epochsLost of [1, 2]) {
    while (b.host.agent.cluster.membership.epoch <= epochsLost) await recoverOn(site, a);
    await b.stop();
    // Certificates tell the time in seconds.
    await delay(1_000);
    await a.boot(image);
    await recoverOn(site, a);
    expect([b.host.agent.cluster.membership.epoch, b.host.subnet]).toEqual([2, subnet]);
  }
});
