/** Moves a real PostgreSQL under a writing client from Docker 28 to 20.10 and back, and prints the downtime. Only in the long run. */
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { composeHosts, type GuideHost, ROUTER } from '../support/docker/compose-guide.ts';
import { ENGINES } from '../support/docker/docker-engine.ts';
import { SpreadProject } from '../support/docker/spread-project.ts';
import { allowSsh } from '../support/docker/ssh-logins.ts';
import { until } from '../support/eventually.ts';
import type { Named } from '../support/lab/cluster.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { repository } from '../support/repository.ts';

/** Prints each row's number and the time once the server has committed it. */
const WRITER = `
import itertools, psycopg, time
for number in itertools.count():
    try:
        with psycopg.connect('host=db user=shop password=secret connect_timeout=2') as connection:
            connection.execute('CREATE TABLE IF NOT EXISTS rows (number int)')
            connection.execute('INSERT INTO rows VALUES (%s)', [number])
        print(number, time.time(), flush=True)
    except psycopg.Error:
        pass
    time.sleep(0.05)
`;
const ROWS_BETWEEN_MOVES = 20;

let host: Named<GuideHost>;
let shop: SpreadProject;

useLab(async (lab) => {
  host = await composeHosts(lab, ENGINES.at(-1), ROUTER, true);
  await allowSsh(host);
  const images = join(repository, 'test/support/docker/example-images.sh');
  await Promise.all(['a', 'b'].map((on) => host(on).shell(images)));
  shop = new SpreadProject(host, 'shop');
  shop.write({
    services: {
      writer: { image: 'python:3.13', command: ['python', '-c', WRITER], stop_signal: 'SIGKILL' },
      idle: { image: 'busybox', command: 'sleep 1d', stop_signal: 'SIGKILL' },
      db: {
        image: 'postgres:17',
        restart: 'always',
        environment: { POSTGRES_USER: 'shop', POSTGRES_PASSWORD: 'secret' },
        volumes: ['data:/var/lib/postgresql/data'],
      },
    },
    volumes: { data: {} },
  });
  await shop.spread('a=db,idle b=writer');
});

async function acknowledged(): Promise<readonly { readonly number: string; readonly seconds: number }[]> {
  const lines = [...(await shop.logs('b', 'writer')).matchAll(/^(\d+) ([\d.]+)$/gm)];
  return lines.map(([, number = '', seconds]) => ({ number, seconds: Number(seconds) }));
}

async function awaitMoreRows(): Promise<void> {
  const wanted = (await acknowledged()).length + ROWS_BETWEEN_MOVES;
  await until('the client has written more rows', async () => (await acknowledged()).length >= wanted);
}

test.each([
  { from: 'a', to: 'b', placement: 'a=idle b=writer,db' },
  { from: 'b', to: 'a', placement: 'a=db,idle b=writer' },
])('PostgreSQL moves from $from to $to with every acknowledged row', async ({ from, to, placement }) => {
  await awaitMoreRows();
  const before = (await acknowledged()).length;
  const output = await shop.shell(to, `tsflannel spread ${placement} --data-from ${from} --yes 2>&1`);
  await awaitMoreRows();
  await shop.shell(from, `tsflannel spread ${placement} --yes`);

  expect(output).not.toMatch(/warning/i);
  const rows = await acknowledged();
  const stored = await shop.exec(to, 'db', 'psql -U shop -Atc "SELECT number FROM rows"');
  expect(stored.split('\n')).toEqual(expect.arrayContaining(rows.map(({ number }) => number)));
  expect(await shop.logs(to, 'db')).toContain('database system was shut down at');
  const gaps = rows
    .slice(before)
    .map(({ seconds }, index) => seconds - (rows[before + index - 1]?.seconds ?? 0));
  process.stdout.write(`Downtime: ${Math.max(...gaps).toFixed(1)} s\n`);
});
