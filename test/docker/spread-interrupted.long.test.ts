/**
 * Kills `spread --data-from` after each of its steps, while it moves a database back and forth between Docker 28 and 20.10.
 * After two of three kills, one of the hosts also loses power, and with it all unsynced writes. Then the user or a boot
 * starts whatever can be started, and the command is repeated. Only in the long run.
 */
import { join } from 'node:path';
import { expect, test } from 'vitest';
import type { Applications } from '../../src/api/applications.ts';
import { CURRENT_COMPOSE } from '../support/docker/compose.ts';
import { composeHosts, type GuideHost, ROUTER } from '../support/docker/compose-guide.ts';
import { ENGINES } from '../support/docker/docker-engine.ts';
import { listingOf, MovingStore } from '../support/docker/moving-store.ts';
import { allowSsh } from '../support/docker/ssh-logins.ts';
import { VolatileDisk } from '../support/docker/volatile-disk.ts';
import { until } from '../support/eventually.ts';
import type { Named } from '../support/lab/cluster.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { repository } from '../support/repository.ts';
import { SEED } from '../support/seed.ts';

const KILLER = join(repository, 'dist/test/support/docker/kill-at-step.js');
/** TSFLANNEL_TEST_KILLS=5-9 repeats only those steps. */
const [FIRST = 1, LAST = Number.POSITIVE_INFINITY] =
  process.env['TSFLANNEL_TEST_KILLS']?.split('-').map(Number) ?? [];

let host: Named<GuideHost>;
let shop: MovingStore;
let disks: Readonly<Record<string, VolatileDisk>>;
let [from, to] = ['a', 'b'];

const placement = (): string => `tsflannel spread ${to}=web,db ${from}=web --yes`;
const move = (): string => `${placement()} --data-from ${from}`;

useLab(async (lab) => {
  host = await composeHosts(lab, ENGINES.at(-1), ROUTER, true);
  await allowSsh(host);
  shop = new MovingStore(host, CURRENT_COMPOSE);
  disks = {
    a: new VolatileDisk(host('a'), ENGINES.at(-1), shop.name),
    b: new VolatileDisk(host('b'), ENGINES[0], shop.name),
  };
  for (const disk of Object.values(disks)) await disk.install();
  await shop.spread('a=web,db b=web');
  await shop.fill('a');
  // From the second move on, the new host has older data.
  await shop.shell('b', `${move()} 2>&1`);
  await shop.shell('a', placement());
  [from, to] = [to, from];
});

async function cutPower(on: string): Promise<void> {
  await disks[on]?.cutPower();
  await until(`${to} sees the containers of ${from}`, async () => {
    const { containers } = await host(to).agent.json<Applications>(['ps']);
    return containers.some(({ node, stale }) => node.name === from && !stale);
  });
}

/** Returns the step after which the command was killed; undefined if it has fewer steps. */
async function moveUntil(step: number): Promise<string | undefined> {
  const line = `KILL_AT_STEP=${step} NODE_OPTIONS=--import=${KILLER} ${move()} 2>&1; echo "Exit code $?"`;
  const output = await shop.shell(to, line);
  expect(output).toMatch(/Exit code (0|137)/);
  return /Killed after: (.*)/.exec(output)?.[1];
}

test(`a move that is killed after any step loses nothing, and can be repeated, TSFLANNEL_TEST_SEED=${SEED}`, {
  timeout: 3_000_000,
}, async () => {
  const steps: string[] = [];
  for (let step = FIRST; step <= LAST; step++) {
    await shop.addRow(from);
    const oldPaths = await shop.paths(from);
    let expected = await listingOf(oldPaths);
    let oldListing = expected;
    const olderData = await listingOf(shop.directories(to));
    for (const disk of Object.values(disks)) await disk.flush();

    const killedAfter = await moveUntil(step);
    if (killedAfter === undefined) break;
    steps.push(killedAfter);
    const powerless = [to, from][(step + SEED) % 3];
    process.stdout.write(`step ${step}: ${killedAfter}; power cut: ${powerless ?? 'none'}\n`);
    if (powerless !== undefined) await cutPower(powerless);

    // Half of the attempts find the old container started again, and the others resume.
    if ((step + SEED) % 2 === 0) await shop.boot(from);
    await shop.boot(to);
    await shop.shell(to, 'docker compose up --detach || true');
    const running = await shop.running();
    expect(running.length, killedAfter).toBeLessThan(2);
    for (const on of running) {
      expect(await listingOf(await shop.paths(on)), killedAfter).toEqual(expected);
      await shop.addRow(on);
      expected = await listingOf(await shop.paths(on));
      if (on === from) oldListing = expected;
    }

    await shop.shell(to, move());
    expect(await shop.running(), killedAfter).toEqual([to]);
    expect(await listingOf(await shop.paths(to)), killedAfter).toEqual(expected);
    expect(await listingOf(oldPaths), killedAfter).toEqual(oldListing);
    expect(await listingOf(shop.directories(to)), killedAfter).toEqual(
      expect.arrayContaining([...olderData]),
    );
    expect(await shop.services(from), killedAfter).toEqual(['web']);
    expect(await shop.remnants(to), killedAfter).toBe('');
    await shop.shell(from, placement());
    [from, to] = [to, from];
  }

  expect(steps).not.toEqual([]);
  if (FIRST > 1 || Number.isFinite(LAST)) return;
  for (const words of [
    '/stop',
    'first pass',
    'last pass',
    'kept image',
    'docker create',
    'DELETE',
    'move.json',
    'before-',
    'up --no-start',
    'placement.json',
  ])
    expect(steps).toContainEqual(expect.stringContaining(words));
});
