/** A real PostgreSQL under a client on host b that inserts rows, for moves. */
import { join } from 'node:path';
import { until } from '../eventually.ts';
import { repository } from '../repository.ts';
import type { SpreadProject } from './spread-project.ts';

/** Gives a host the images of `postgresServices`. */
export const IMAGES_SCRIPT: string = join(repository, 'test/support/docker/example-images.sh');

/** Prints each row's number and the time once the server has committed it. */
const WRITER = `
import itertools, psycopg, time
for number in itertools.count():
    try:
        with psycopg.connect('host=db user=shop password=secret connect_timeout=2') as connection:
            connection.execute('CREATE TABLE IF NOT EXISTS rows (number int, filling text)')
            connection.execute('INSERT INTO rows VALUES (%s)', [number])
        print(number, time.time(), flush=True)
    except psycopg.Error:
        pass
    time.sleep(0.05)
`;
const MORE_ROWS = 20;

/** The services `writer` and `db`, whose data is in the volume or directory `source`. */
export function postgresServices(source: string): object {
  return {
    writer: { image: 'python:3.15', command: ['python', '-c', WRITER], stop_signal: 'SIGKILL' },
    db: {
      image: 'postgres:17',
      restart: 'always',
      environment: { POSTGRES_USER: 'shop', POSTGRES_PASSWORD: 'secret' },
      volumes: [`${source}:/var/lib/postgresql/data`],
    },
  };
}

export async function acknowledged(
  project: SpreadProject,
): Promise<readonly { readonly number: string; readonly atMs: number }[]> {
  const lines = [...(await project.logs('b', 'writer')).matchAll(/^(\d+) ([\d.]+)$/gm)];
  return lines.map(([, number = '', seconds]) => ({ number, atMs: Number(seconds) * 1_000 }));
}

export async function awaitMoreRows(project: SpreadProject): Promise<void> {
  const wanted = (await acknowledged(project)).length + MORE_ROWS;
  await until('the client has written more rows', async () => (await acknowledged(project)).length >= wanted);
}

/** Waits until the client writes, and returns its longest wait between two rows since a time. */
export async function longestGapMs(project: SpreadProject, sinceMs: number): Promise<number> {
  await awaitMoreRows(project);
  const times = [
    sinceMs,
    ...(await acknowledged(project)).map(({ atMs }) => atMs).filter((ms) => ms > sinceMs),
  ];
  return Math.max(...times.map((ms, index) => ms - (times[index - 1] ?? ms)));
}
