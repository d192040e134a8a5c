/** `spread --data-from` over a real sshd: a move that fails in its last pass, and its repeat. */
import { expect, test } from 'vitest';
import { composeHosts, type GuideHost, ROUTER } from '../support/docker/compose-guide.ts';
import { ENGINES } from '../support/docker/docker-engine.ts';
import { listingOf, MovingStore } from '../support/docker/moving-store.ts';
import { allowSsh } from '../support/docker/ssh-logins.ts';
import { until } from '../support/eventually.ts';
import type { Named } from '../support/lab/cluster.ts';
import { useLab } from '../support/lab/use-lab.ts';

const MOVE = 'tsflannel spread a=web b=db --data-from a --yes 2>&1';

let host: Named<GuideHost>;
let shop: MovingStore;

useLab(async (lab) => {
  host = await composeHosts(lab, ENGINES.at(-1), ROUTER, true);
  await allowSsh(host, ['a', 'b']);
  shop = new MovingStore(host);
  await shop.shell('a', 'docker compose up --detach');
  await shop.fill('a');
  await until('b is a voter', async () => !/learner/.test(await host('b').shell('tsflannel members')));
});

const advises = (on: string, text: string): Promise<unknown> =>
  until(`status on ${on} advises ${text}`, async () =>
    (await host(on).shell('tsflannel status || true')).replace(/\s+/g, ' ').includes(text),
  );

test('a job that writes during the last pass fails the move, and the database runs again', async () => {
  const { client, socket } = host('a').engine;
  const job = `${client} -H ${socket} run --rm --network=none -v shop_data:/named busybox sh -c 'echo late >>/named/rows'`;
  const script = shop.inLastPass('a', `/usr/bin/unshare "$@" && case $PWD in */named) ${job};; esac`);
  const output = await shop.withProgram('b', 'unshare', script, () => shop.shell('b', `! ${MOVE}`));
  expect(output).toMatch(
    /Pass 1.*Stopping.*Last pass.*has written to the volume shop_data.*runs on a again/s,
  );
  expect(await shop.running()).toEqual(['a']);
  await advises('b', '--data-from a');
});

test('the repeat reuses what has arrived, and moves the data whole', async () => {
  const oldPaths = await shop.paths('a');
  const listing = await listingOf(oldPaths);
  expect(listing[0]).toMatch(/sparse is sparse/);
  for (const name of [
    'user.type',
    'trusted.id',
    'security.capability',
    'posix_acl_access',
    'posix_acl_default',
  ])
    expect(listing[0]).toContain(name);
  const output = await shop.shell('b', MOVE);
  expect(output).toMatch(/Pass 1: received [\d.]+ kB/);
  expect(await listingOf(await shop.paths('b'))).toEqual(listing);
  expect(await listingOf(oldPaths)).toEqual(listing);
  expect(await shop.exec('b', 'db', 'cat /named/rows')).toBe('late\n');
  expect(await shop.remnants('b')).toBe('');
  expect(await shop.shell('a', 'docker ps -a; docker images')).not.toContain('tsflannel-reader');
});

test('the old host cannot start the old data, and its status advises spread', async () => {
  expect(await shop.shell('a', '! docker compose up --detach 2>&1')).toContain('already in use');
  await advises('a', 'the "tsflannel spread" command');
  expect(await host('a').shell('tsflannel status || true')).not.toContain('force-recreate');
  await shop.shell('a', 'tsflannel spread a=web b=db --yes');
  expect(await shop.shell('a', 'docker ps -a --format {{.Names}}')).toBe('shop-web-1\n');
  expect(await shop.running()).toEqual(['b']);
});
