/**
 * Starts that miss the placement, and the guide's undo, with the oldest and the current Compose on Docker 28, 20.10 and 26.
 * test/unit/cli/spread/reservations.test.ts has the variations of each rule. Only in the long run.
 */
import { describe, expect, test } from 'vitest';
import { COMPOSE, CURRENT_COMPOSE } from '../support/docker/compose.ts';
import { composeHosts, type GuideHost, ROUTER } from '../support/docker/compose-guide.ts';
import { ENGINES } from '../support/docker/docker-engine.ts';
import { append, createStoreImage, databasesOn, store } from '../support/docker/record-store.ts';
import { box, SpreadProject } from '../support/docker/spread-project.ts';
import { becomes } from '../support/eventually.ts';
import type { Named } from '../support/lab/cluster.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { sshTo, undoCommands } from '../support/manual/manual.ts';

const IDLE = 'exec sleep 1d';
const DATA = '/var/lib/postgresql/data';
const MISSED_START = '! docker compose -f compose.yaml up -d 2>&1';
/** Without a service address, the placement would change nothing but the network of web. */
const LINE = 'a b=web2 c=api,db --container-addresses web';

describe.each([
  { version: 'the oldest', compose: COMPOSE },
  { version: 'the current', compose: CURRENT_COMPOSE },
])('reserved networks with $version Compose', { timeout: 400_000 }, ({ compose }) => {
  let host: Named<GuideHost>;
  let shop: SpreadProject;

  useLab(async (lab) => {
    host = await composeHosts(lab, ENGINES.at(-1), ROUTER, true);
    await Promise.all(['a', 'b', 'c'].map((on) => createStoreImage(host(on))));
    shop = new SpreadProject(host, 'shop', compose);
    shop.write({
      services: {
        web: box(IDLE),
        web2: box(IDLE),
        api: box(IDLE, { networks: ['default', 'back'], volumes: ['/uploads'] }),
        db: store('data', { networks: ['back'] }),
      },
      networks: { back: { name: 'shop-private', internal: true } },
      volumes: { data: {} },
    });
  });

  test('a start with -f runs no database, even after a prune, and plain up works afterwards', async () => {
    await shop.shell('a', 'docker compose up -d web');
    await shop.spread(LINE);
    for (const on of ['a', 'b']) {
      await shop.shell(on, 'docker network prune --force');
      const output = await shop.shell(on, MISSED_START);
      expect(await databasesOn(host(on))).toEqual([]);
      if (compose === COMPOSE) expect(output).toContain('-f compose.spread.yaml');
      else await host(on).agent.reports('placement-missed', 'configuration-only network');
      await shop.shell(on, 'docker compose up -d');
      expect(await shop.services(on)).toHaveLength(1);
      await host(on).agent.reportsNo('placement-missed');
    }
  });

  test('after a reset of .env, the usual line works on every host without a question', async () => {
    await shop.shell('a', ': >.env; docker compose down; ! docker compose up -d');
    expect(await databasesOn(host('a'))).toEqual([]);
    for (const on of ['c', 'a']) await shop.shell(on, `tsflannel spread ${LINE}`);
    expect(await shop.services('a')).toEqual(['web']);
  });

  test('the names are released when the data comes to this host', async () => {
    await shop.down(['a', 'b', 'c']);
    await shop.spread('a --yes');
    expect(await databasesOn(host('a'))).toEqual(['shop-db-1']);
    expect(await shop.shell('a', 'docker network ls -qf label=io.tsflannel.reserved-for')).toBe('');
  });

  test('a volume that only the image declares is protected, also once the image is pruned', async () => {
    const wiki = new SpreadProject(host, 'wiki', compose);
    wiki.write({ services: { web: box(IDLE), db: box(IDLE, { image: 'database' }) } });
    await wiki.shell('a', `docker commit --change 'VOLUME /data' $(docker create busybox true) database`);
    const spread = 'tsflannel spread a b=db 2>&1';
    expect(await wiki.shell('a', spread)).toContain('Reserved the network wiki_default');
    expect(await wiki.shell('a', `docker rmi database && ${spread}`)).toContain(
      'Reserved the network wiki_default',
    );
  });

  test.each([
    { storage: 'volume', source: 'data', older: 'volume_data_old' },
    { storage: 'directory', source: './pgdata', older: '$PWD/pgdata.old' },
  ] as const)(
    'the undo brings a $storage back, keeps the older one, and restores .env',
    async ({ storage, source, older }) => {
      const project = new SpreadProject(host, storage, compose);
      const database = `${project.name}-db-1`;
      const type = (on: string, line: string): Promise<string> =>
        project.shell(on, sshTo(host('c').engine.socket) + line.replaceAll('visits', project.name));
      project.write({
        services: { web: box(IDLE), api: box(IDLE), db: store(source) },
        volumes: { data: {} },
      });
      project.write('KEY=value\n', '.env');
      await project.shell('a', 'docker compose up -d db');
      await append(host('a'), database, 'older');
      await project.down(['a']);
      await project.spread('a b=api c=db --yes');
      await append(host('c'), database, 'newest');
      await project.exec('c', 'db', `chown -R 999 ${DATA} && chmod 700 ${DATA}`);

      const steps = undoCommands(storage);
      let output = '';
      for (const step of steps) output += await type(step.host.replace('host-', ''), step.line);
      expect(output).toMatch(/-db-1 \S*(volume_data|\/pgdata) \/var\/lib\/postgresql\/data/);
      await becomes('the records', () => project.exec('a', 'web', 'nc -w 1 db 5432'), 'newest\n');
      expect(await project.exec('a', 'db', `stat -c %u:%a ${DATA} ${DATA}/records`)).toBe(
        '999:700\n999:644\n',
      );
      expect(await project.shell('a', 'cat .env')).toBe('KEY=value\n');

      const [rename, copy] = steps.map(({ line }) => line).filter((line) => /old|^ssh/.test(line));
      expect(await type('a', `! (${rename})`)).toBe(`In use by ${database}\n`);
      expect(await type('a', `! (${copy})`)).toBe('The target has data.\n');
      await project.down(['a']);
      expect(await type('a', `! (${rename}) 2>&1`)).toMatch(/has data|not empty|exists/);
      expect(await type('a', `! (${copy})`)).toBe('The target has data.\n');
      expect(await project.shell('a', `docker run --rm -v ${older}:/old busybox cat /old/records`)).toBe(
        'older\n',
      );
    },
  );
});
