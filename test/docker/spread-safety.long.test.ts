/**
 * What keeps `spread` from losing data or reporting a false success: containers' own files, hooks, images, ports, nested
 * mounts, and the way back. Only in the long run.
 */
import { expect, test } from 'vitest';
import { COMPOSE, CURRENT_COMPOSE } from '../support/docker/compose.ts';
import { composeHosts, type GuideHost, ROUTER } from '../support/docker/compose-guide.ts';
import { ENGINES } from '../support/docker/docker-engine.ts';
import { box, readKept, SpreadProject } from '../support/docker/spread-project.ts';
import { allowSsh } from '../support/docker/ssh-logins.ts';
import { until } from '../support/eventually.ts';
import type { Named } from '../support/lab/cluster.ts';
import { useLab } from '../support/lab/use-lab.ts';

const IDLE = 'exec sleep 1d';
const FILL =
  'busybox mkdir -p /home/db/base; echo only-copy >/home/db/rows; busybox head -c 12000000 /dev/zero >/home/db/base/table';

let host: Named<GuideHost>;

useLab(async (lab) => {
  host = await composeHosts(lab, ENGINES.at(-1), ROUTER, true);
  await allowSsh(host);
  await until(
    'all hosts are voters',
    async () => !/learner/.test(await host('b').shell('tsflannel members')),
  );
});

function projectOf(name: string, services: object, compose: string = CURRENT_COMPOSE): SpreadProject {
  const project = new SpreadProject(host, name, compose);
  project.write({ services, volumes: { data: {} } });
  return project;
}

test('a move runs the pre_stop hooks, keeps the own files without secrets, and makes a backup of the old data fail', async () => {
  const hook = { command: ['sh', '-c', 'echo $$NOTE >/data/rows'], environment: { NOTE: 'flushed' } };
  const shop = projectOf('shop', {
    web: box(IDLE),
    db: box(IDLE, { volumes: ['data:/data'], environment: { PASSWORD: 'hunter2' }, pre_stop: [hook] }),
    backup: box('cat /data/rows', { volumes: ['data:/data:ro'], profiles: ['tools'] }),
  });
  await shop.shell('b', 'docker compose up --detach');
  await shop.exec('b', 'db', FILL);
  await shop.exec('b', 'web', FILL);
  expect((await shop.refusal('a', 'a --data-from b')).text).toMatch(
    /shop-web-1 has 12.0 MB.*be lost once you remove/,
  );
  await shop.exec('b', 'web', 'busybox rm -r /home');
  const line = 'b a=db --data-from ssh://root@b:22';
  expect((await shop.refusal('a', line)).text).toMatch(
    /shop-db-1 has 12.0 MB outside its mounts, mostly in \/home \(12.0 MB\)/,
  );
  const output = await shop.shell('a', `tsflannel spread ${line} --yes 2>&1`);
  expect(await shop.exec('a', 'db', 'cat /data/rows')).toBe('flushed\n');

  const image = /in the image (\S+)\./.exec(output)?.[1] ?? '';
  expect(await shop.shell('b', readKept(image, '/home/db/rows'))).toBe('only-copy\n');
  expect(
    await shop.shell('b', `docker save ${image} | grep -ac -e hunter2 -e 'compose.project":"shop' || true`),
  ).toBe('0\n');

  await shop.followAdvice(output);
  // The second `spread` no longer finds the service on this host, nor a placeholder.
  await shop.shell('b', 'tsflannel spread b a=db');
  expect(await shop.shell('b', '! docker compose run --rm backup 2>&1')).toContain('the-data-has-moved-to/a');

  await shop.exec('a', 'db', 'echo older >/data/rows');
  await shop.shell('a', 'tsflannel spread --leave --yes');
  expect(await shop.shell('a', 'docker run --rm -v shop_data:/data busybox cat /data/rows')).toBe(
    'flushed\n',
  );
});

test.each([
  ['notes', COMPOSE],
  ['wiki', CURRENT_COMPOSE],
])('every form asks before it deletes the own files of %s, and only then, with %s', async (name, compose) => {
  const project = projectOf(name, { web: box(IDLE) }, compose);
  await project.shell('a', 'tsflannel spread a');
  await project.exec('a', 'web', FILL);
  await project.shell('a', 'tsflannel spread a');
  const question = { code: 'needs-yes', text: expect.stringMatching(/-web-1 would lose 12.0 MB.* \/home /) };
  expect(await project.refusal('a', '--leave')).toMatchObject(question);
  projectOf(name, { web: box(IDLE, { environment: { MODE: 'new' } }) });
  expect(await project.refusal('a', 'a')).toMatchObject(question);
  expect(await project.refusal('a', '--undo')).toMatchObject(question);
  expect(await project.exec('a', 'web', 'cat /home/db/rows')).toBe('only-copy\n');
});

test('nested mounts and a directory outside the project move, unless a link leads one elsewhere', async () => {
  const volumes = [
    'data:/store',
    '/store/data',
    './files:/files',
    './files/inner:/inner',
    '../outside:/outside',
  ];
  const blog = projectOf('blog', { db: box(IDLE, { volumes, ports: ['5432:80'] }) });
  const targets = ['/store', '/store/data', '/files', '/inner', '/outside'];
  await blog.shell(
    'a',
    'mkdir files ../elsewhere && ln -s ../../elsewhere files/inner && docker compose up --detach',
  );
  const line = 'c --data-from a';
  expect((await blog.refusal('c', line)).text).toContain('a symbolic link leads it out of');
  await blog.shell('a', 'docker compose down && rm files/inner && docker compose up --detach');
  await blog.exec('a', 'db', targets.map((target) => `echo ${target} >${target}/own`).join('; '));

  await blog.shell('c', 'docker run -dit --name other -p 5432:80 busybox');
  expect((await blog.refusal('c', `${line} --yes`)).text).toContain(
    'port 5432/tcp, which container other uses',
  );
  await blog.shell('c', 'docker rm -f other');
  expect((await blog.refusal('c', line)).text).toContain("outside, which is outside the project's directory");
  const { move } = JSON.parse(await blog.shell('c', `tsflannel spread ${line} --yes --json`));
  expect(move.mounts).toHaveLength(4);
  expect(await blog.exec('c', 'db', `cat ${targets.map((target) => `${target}/own`).join(' ')}`)).toBe(
    `${targets.join('\n')}\n`,
  );
});

test.each([
  ['first', 'docker compose up --detach', 'a', COMPOSE],
  ['later', 'tsflannel spread a=web,db b=web', 'ab', CURRENT_COMPOSE],
])(
  'a %s move asks about another image, fails if the service does not run, and its way back works',
  async (name, start, hosts, compose) => {
    const script =
      '[ -e /data/version ] || echo $$MAJOR >/data/version; [ $$(cat /data/version) = $$MAJOR ] && exec sleep 1d; echo incompatible; exit 3';
    const db = box(script, {
      image: `${name}:latest`,
      volumes: ['data:/data', '/anonymous'],
      restart: 'always',
    });
    const store = projectOf(name, { web: box(IDLE), db }, compose);
    const image = (on: string, major: number): Promise<string> =>
      store.shell(on, `docker import -c 'ENV MAJOR=${major}' ../busybox.tar ${name}:latest`);
    await image('a', 17);
    await image('b', 18);
    for (const on of hosts) await store.shell(on, start);
    await store.exec('a', 'db', 'echo newest >/anonymous/rows');

    const line = 'a=web b=web,db --data-from a';
    expect((await store.refusal('b', line)).text).toMatch(
      /runs \w+:latest \(\w{12}, .* on a, but would run \w+:latest/,
    );
    const { text, fix } = await store.refusal('b', `${line} --yes`);
    expect(text).toMatch(/db keeps restarting. Its log ends with:\n +incompatible/);
    expect(fix).toContain('has written here stays behind');
    // A repeat still knows the way back.
    const repeat = await store.refusal('b', `${line} --yes`);
    await store.followAdvice(name === 'later' ? repeat.fix : fix);
    expect(await store.exec('a', 'db', 'cat /data/version /anonymous/rows')).toBe('17\nnewest\n');
    expect(await store.services('b')).toEqual(hosts === 'ab' ? ['web'] : []);
  },
);
