/** Moves a real PostgreSQL under a writing client from Docker 28 to 20.10 and back, and prints the downtime. Only in the long run. */
import { expect, test } from 'vitest';
import { composeHosts, type GuideHost, ROUTER } from '../support/docker/compose-guide.ts';
import { ENGINES } from '../support/docker/docker-engine.ts';
import {
  acknowledged,
  awaitMoreRows,
  IMAGES_SCRIPT,
  longestGapMs,
  postgresServices,
} from '../support/docker/postgres-writer.ts';
import { SpreadProject } from '../support/docker/spread-project.ts';
import { allowSsh } from '../support/docker/ssh-logins.ts';
import type { Named } from '../support/lab/cluster.ts';
import { useLab } from '../support/lab/use-lab.ts';

let host: Named<GuideHost>;
let shop: SpreadProject;

useLab(async (lab) => {
  host = await composeHosts(lab, ENGINES.at(-1), ROUTER, true);
  await allowSsh(host);
  await Promise.all(['a', 'b'].map((on) => host(on).shell(IMAGES_SCRIPT)));
  shop = new SpreadProject(host, 'shop');
  shop.write({
    services: {
      ...postgresServices('data'),
      idle: { image: 'busybox', command: 'sleep 1d', stop_signal: 'SIGKILL' },
    },
    volumes: { data: {} },
  });
  await shop.spread('a=db,idle b=writer');
});

test.each([
  { from: 'a', to: 'b', placement: 'a=idle b=writer,db' },
  { from: 'b', to: 'a', placement: 'a=db,idle b=writer' },
])('PostgreSQL moves from $from to $to with every acknowledged row', async ({ from, to, placement }) => {
  await awaitMoreRows(shop);
  const startMs = Date.now();
  const output = await shop.shell(to, `tsflannel spread ${placement} --data-from ${from} --yes 2>&1`);
  const downtimeMs = await longestGapMs(shop, startMs);
  await shop.shell(from, `tsflannel spread ${placement} --yes`);

  expect(output).not.toMatch(/warning/i);
  const rows = await acknowledged(shop);
  const stored = await shop.exec(to, 'db', 'psql -U shop -Atc "SELECT number FROM rows"');
  expect(stored.split('\n')).toEqual(expect.arrayContaining(rows.map(({ number }) => number)));
  expect(await shop.logs(to, 'db')).toContain('database system was shut down at');
  process.stdout.write(`Downtime: ${(downtimeMs / 1_000).toFixed(1)} s\n`);
});
