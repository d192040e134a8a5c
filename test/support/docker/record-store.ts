/** A stand-in for PostgreSQL in the project `shop` that appends records to a file. */
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import type { GuideHost } from './compose-guide.ts';
import { box } from './spread-project.ts';

const DIRECTORY = '/var/lib/postgresql/data';
const IMAGE = 'postgres:17';

/** The image has all commands of busybox. */
export async function createStoreImage({ shell }: GuideHost): Promise<void> {
  await shell(
    `docker run --name store --network none busybox /bin/busybox --install -s /bin && docker commit store ${IMAGE} && docker rm store`,
  );
}

/** Like a database, it initialises an empty directory. It serves its records on port 5432. */
export function store(source = 'data', more: object = {}): object {
  return box(`cd ${DIRECTORY}; touch records; exec nc -ll -p 5432 -e cat records`, {
    image: IMAGE,
    volumes: [`${source}:${DIRECTORY}`],
    ...more,
  });
}

export function shopWith(database: string): object {
  return { services: { web: box('exec sleep 1d'), [database]: store() }, volumes: { data: {} } };
}

/** Resolves with all records of that database, the new record last. */
export async function append(
  { engine }: GuideHost,
  container: string,
  record: string,
): Promise<readonly string[]> {
  return linesOf(
    await engine.docker([
      'exec',
      container,
      'sh',
      '-c',
      `cd ${DIRECTORY}; echo ${record} >>records; cat records`,
    ]),
  );
}

/** The names of the containers on the project's volume. */
export async function databasesOn(
  { engine }: GuideHost,
  ...options: readonly string[]
): Promise<readonly string[]> {
  return linesOf(
    await engine.docker(['ps', ...options, '--filter=volume=shop_data', '--format={{.Names}}']),
  ).toSorted();
}

/** The records in all volumes of a host. */
export function storedRecords({ agent }: GuideHost): readonly string[] {
  const volumes = join(agent.host.directory, 'docker/volumes');
  const files = readdirSync(volumes).map((name) => join(volumes, name, '_data/records'));
  return files.filter(existsSync).flatMap((file) => linesOf(readFileSync(file, 'utf8')));
}

/** The command in a message that removes containers. */
export function removalIn(message: string): string {
  return /"(docker stop .*?)"/.exec(message)?.[1] ?? 'false';
}

function linesOf(text: string): readonly string[] {
  return text.split('\n').filter(Boolean);
}
