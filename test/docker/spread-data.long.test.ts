/**
 * `spread --data-from` over a real sshd, between Docker 28 on host a, 20.10 on b and 26 on c: what it copies, what it
 * refuses, and what it does when the copy fails. Only in the long run.
 */
import { expect, test } from 'vitest';
import { run } from '../support/command.ts';
import { composeHosts, type GuideHost, ROUTER } from '../support/docker/compose-guide.ts';
import { ENGINES } from '../support/docker/docker-engine.ts';
import { listingOf, MovingStore } from '../support/docker/moving-store.ts';
import { box, client, SpreadProject, server } from '../support/docker/spread-project.ts';
import { allowSsh, loginsAt } from '../support/docker/ssh-logins.ts';
import { becomes, until } from '../support/eventually.ts';
import type { Named } from '../support/lab/cluster.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { unpackReleasedBuild } from '../support/releases/build.ts';
import { OLDEST_SUPPORTED } from '../support/releases/releases.ts';

const TO_B = 'a=web b=db --data-from root@a';
const TO_A = 'a --data-from b';
const IDLE = 'exec sleep 1d';

let host: Named<GuideHost>;
let shop: MovingStore;

useLab(async (lab) => {
  host = await composeHosts(lab, ENGINES.at(-1), ROUTER, true);
  await allowSsh(host);
  shop = new MovingStore(host);
  await shop.shell('a', 'docker compose up --detach');
  await shop.fill('a');
  await until(
    'all hosts are voters',
    async () => !/learner/.test(await host('b').shell('tsflannel members')),
  );
});

const startedAt = (on: string, name = 'shop-db-1'): Promise<string> =>
  host(on).engine.docker(['inspect', '--format={{.State.Status}} {{.State.StartedAt}}', name]);

test('a dry run and a missing --yes show what would move, and change nothing', async () => {
  const before = await startedAt('a');
  const { move, risks } = JSON.parse(await shop.shell('b', `tsflannel spread ${TO_B} --dry-run --json`));
  expect(move.mounts.map(({ kind }: { kind: string }) => kind).toSorted()).toEqual([
    'anonymous',
    'directory',
    'volume',
  ]);
  expect(move).toMatchObject({ from: 'a', services: ['db'] });
  expect(move.mounts).toContainEqual({
    service: 'db',
    target: '/named',
    kind: 'volume',
    origin: 'shop_data',
    destination: 'shop_data',
    bytes: expect.any(Number),
    keptAs: null,
  });
  for (const { bytes } of move.mounts) expect(bytes).toBeGreaterThan(3_000_000);
  expect(move.staying).toEqual([
    { service: 'db', source: expect.stringContaining('db.conf'), reason: 'configuration' },
  ]);
  expect(risks).toEqual([
    expect.stringContaining('be down for the last pass'),
    expect.stringContaining('(web) are cut off from db'),
  ]);
  expect(await shop.refusal('b', TO_B)).toMatchObject({ code: 'needs-yes' });
  expect(await startedAt('a')).toBe(before);
  expect(await shop.shell('b', 'docker volume ls --quiet; ls -A')).toBe('compose.yaml\ndb.conf\n');
});

test.each([
  ['a failed login', 'b', 'true', 'nobody@a', /Permission denied.*ssh -A/s, 'true'],
  ['a host without the container', 'b', 'true', 'c', /c has no container of db/, 'true'],
  [
    'another writer',
    'a',
    'docker run -dit --name other -v shop_data:/d busybox',
    'a',
    /other on a can write/,
    'docker rm -f other',
  ],
  [
    'a writer that reaches the directory through a link',
    'a',
    'ln -s shop ../link && docker run -dit --name other -v $PWD/../link/files:/d busybox',
    'a',
    /other on a can write/,
    'docker rm -f other',
  ],
  [
    'a target in use',
    'b',
    'docker create --name other -v shop_data:/d busybox',
    'a',
    /other on this host uses/,
    'docker rm other && docker volume rm shop_data',
  ],
  [
    'a link to a used directory outside the project',
    'b',
    'mkdir ../out && touch ../out/other && ln -s ../out files',
    'a',
    /outside the project's directory, and this host has files there/,
    'rm files',
  ],
  [
    'an old rsync',
    'a',
    `printf '#!/bin/sh\\necho rsync  version 3.1.2' >../bin/rsync && chmod +x ../bin/rsync`,
    'a',
    /needs rsync 3.1.3 or later on a, which has 3.1.2.*apt-get install rsync/,
    'rm ../bin/rsync',
  ],
  [
    'a missing image',
    'b',
    'docker tag busybox kept && docker rmi busybox',
    'a',
    /compose pull/,
    'docker tag kept busybox',
  ],
])('%s is refused without downtime', async (_, on, setUp, from, message, cleanUp) => {
  const before = await startedAt('a');
  await shop.shell(on, setUp);
  const { text, fix } = await shop.refusal('b', `a=web b=db --yes --data-from ${from}`);
  await shop.shell(on, cleanUp);
  expect(`${text} ${fix}`).toMatch(message);
  expect(await startedAt('a')).toBe(before);
});

test('a mount point, and a disk without enough space, are refused without downtime', async () => {
  const before = await startedAt('a');
  const attempt = `! tsflannel spread ${TO_B} --yes 2>&1`;
  // Each line of the shell has a mount namespace of its own.
  expect(await shop.shell('b', `mkdir files && mount --bind files files && ${attempt}`)).toContain(
    'is a mount point',
  );
  const small = 'cp -a . ../saved && mount -t tmpfs -o size=1m none . && cd "$PWD" && cp -a ../saved/. .';
  expect(await shop.shell('b', `${small} && ${attempt}`)).toMatch(/The copy needs 3.0 MB/);
  expect(await startedAt('a')).toBe(before);
});

test('a project that was never spread moves whole, with one login, and the old host keeps its data', async () => {
  await shop.addRow('a');
  const oldPaths = await shop.paths('a');
  const listing = await listingOf(oldPaths);
  const logins = loginsAt(host('a'));
  const output = await shop.shell('b', `umask 077; tsflannel spread ${TO_B} --yes`);
  expect(loginsAt(host('a'))).toBe(logins + 1);
  expect(await listingOf(await shop.paths('b'))).toEqual(listing);
  expect(await listingOf(oldPaths)).toEqual(listing);
  expect(await shop.services('a')).toEqual(['web']);
  expect(await shop.remnants('b')).toBe('');
  expect(await shop.shell('b', 'docker volume ls --quiet --filter label=backup=daily')).toBe('shop_data\n');
  expect(await shop.shell('b', 'docker compose up --detach 2>&1')).not.toMatch(/warn|Recreate/i);
  expect(output).toMatch(/cut off from db.*"docker compose up" fails there/s);
  await shop.followAdvice(output);
});

test('repeating a finished move changes nothing, and an outdated source replaces nothing', async () => {
  await shop.addRow('b');
  const paths = await shop.paths('b');
  const [before, listing] = [await startedAt('b'), await listingOf(paths)];
  await shop.shell('b', `tsflannel spread ${TO_B}`);
  expect(await startedAt('b')).toBe(before);

  await shop.shell('a', 'docker compose up --no-start --scale db=1 db');
  expect((await shop.refusal('b', `${TO_B} --yes`)).text).toContain('on both a and b');
  expect((await shop.refusal('c', 'a=web c=db --data-from a --yes')).text).toContain('db is placed on b');
  await shop.shell('a', 'docker rm shop-db-1');
  expect(await listingOf(paths)).toEqual(listing);
});

/** Expects that a move to host a fails, and that the database then runs on b as before. */
async function expectRollback(attempt: () => Promise<string>, message: RegExp): Promise<void> {
  const directories = [...shop.directories('a'), ...shop.directories('b')];
  const listings = (): Promise<readonly string[]> =>
    listingOf(directories.filter((path) => !/moving/.test(path)));
  const before = await listings();
  const output = await attempt();
  expect(output).toMatch(message);
  expect(output).toMatch(/shop-db-1 runs on b again/);
  expect(await shop.running()).toEqual(['b']);
  expect(await listings()).toEqual(before);
}

/** A move to host a that fails, with these commands in place of rsync in the last pass. */
function withLastPass(commands: string): () => Promise<string> {
  return () =>
    shop.withProgram('a', 'unshare', shop.inLastPass('b', commands), () =>
      shop.shell('a', `! tsflannel spread ${TO_A} --yes 2>&1`),
    );
}

const RSYNC = '/usr/bin/unshare "$@"';

test('the old container runs again after a full disk', async () => {
  const full = `exec /usr/bin/unshare --mount sh -c 'mount -t tmpfs -o size=1m none . && cd "$PWD" && exec ${RSYNC}' sh "$@"`;
  await expectRollback(withLastPass(full), /No space left/);
});

test('the old container runs again after a lost connection', async () => {
  const sessions = `$(sed 's|[0-9][0-9]*|/proc/&/cmdline|g' /proc/$PPID/task/$PPID/children)`;
  const disconnect = `ssh -o "$(cat ${sessions} | grep -zm1 ControlPath | tr -d '\\0')" -O exit b 2>/dev/null`;
  await expectRollback(
    withLastPass(`${disconnect}; exec ${RSYNC}`),
    /Cannot (reach Docker on|copy .* from) b/,
  );
});

test('the old container runs again after Ctrl-C', async () => {
  // A terminal sends the signal to the command's `ssh` and rsync too.
  await expectRollback(withLastPass('kill -INT $PPID $(cat /proc/$PPID/task/$PPID/children)'), /interrupted/);
});

test('a start of the old container during the last pass voids the copy', async () => {
  const start = `DOCKER_HOST=${host('b').engine.socket} docker start shop-db-1 >/dev/null`;
  await expectRollback(withLastPass(`${RSYNC} && ${start}`), /was started on b during the move/);
});

test('after a failed move, the former placement needs no --yes, and deletes the partial copy', async () => {
  expect(await shop.remnants('a')).toContain('moving');
  await shop.shell('a', 'tsflannel spread a=web b=db');
  expect(await shop.remnants('a')).toBe('');
});

test('within a minute after the new host has vanished in the last pass, nothing of the move runs on the old host', async () => {
  const { host: machine } = host('b').agent;
  const cut = `nft add table inet cut '{ chain out { type filter hook output priority -500; tcp dport 22 drop; }; }'`;
  const processes = (): Promise<string> =>
    run([
      'sh',
      '-c',
      `ps -o args= -p "$(ip netns pids ${machine.netns} | paste -sd,)" | grep -E 'dial-stdio|tsflannel-reader|timeout 40' || true`,
    ]);
  const output = await withLastPass(`${cut}; exec ${RSYNC}`)();
  expect(output).toContain('"docker start shop-db-1" on b ends the downtime');
  await shop.shell('b', 'docker start shop-db-1');
  await becomes('the processes of the move', processes, '');
  expect(
    await shop.shell('b', 'docker ps -aq -f name=tsflannel-reader; docker images -q tsflannel-reader'),
  ).toBe('');
  await shop.shell('a', 'nft delete table inet cut');
});

test('plain spread starts nothing while a move is pending, and another placement gives the move up', async () => {
  await withLastPass('kill -9 $PPID')();
  expect(await shop.running()).toEqual([]);
  expect(await shop.refusal('a', 'a --yes')).toMatchObject({
    fix: expect.stringContaining(`tsflannel spread ${TO_A}`),
  });
  expect(await shop.refusal('a', 'a=web b=db')).toMatchObject({
    code: 'needs-yes',
    text: expect.stringContaining('given up'),
  });
  await shop.shell('a', 'tsflannel spread a=web b=db --yes');
  expect(await shop.remnants('a')).toBe('');
  await shop.shell('b', 'docker compose start');
});

test('a second command is refused during a move, and a move back keeps the older data apart', async () => {
  const older = await listingOf(shop.directories('a'));
  const listing = await listingOf(await shop.paths('b'));
  // rsync does not get the command's variables.
  const withVariables = `xargs -0 sh -c 'exec env "$@" tsflannel spread ${TO_A} --yes' sh </proc/$PPID/environ`;
  const second = `cd ${shop.directory('a')} && ${withVariables} >../second 2>&1`;
  const output = await shop.withProgram(
    'a',
    'unshare',
    `[ -e ${shop.directory('a')}/../second ] || (${second}); exec ${RSYNC}`,
    () => shop.shell('a', `tsflannel spread ${TO_A} --yes 2>&1`),
  );
  expect(await shop.shell('a', 'cat ../second')).toContain('Another "tsflannel spread" is moving data');
  expect(await listingOf(await shop.paths('a'))).toEqual(listing);
  expect(await listingOf(shop.directories('a'))).toEqual(expect.arrayContaining([...older]));
  expect(output).toMatch(/Keeping the older data of the volume shop_data in the volume shop_data_before-\d/);
  expect(output).toContain('on b: tsflannel spread --leave');
  await run(['sh', '-c', 'test -d files.before-*'], { cwd: shop.directory('a') });
});

test('a move that an earlier release has left pending is given up, or completed with its copy or a new one', async () => {
  await using released = await unpackReleasedBuild(OLDEST_SUPPORTED);
  const attempt = (to: string, words: string): Promise<string> =>
    shop.shell(to, `! ${process.execPath} ${released.executable} spread ${words} --yes 2>&1`);
  const killedInCopy = (): Promise<string> =>
    shop.withProgram('b', 'unshare', shop.inLastPass('a', 'kill -9 $PPID'), () => attempt('b', TO_B));
  await shop.shell('b', 'tsflannel spread --leave');
  await killedInCopy();
  await shop.followAdvice((await shop.refusal('b', '--leave')).text);
  await shop.shell('b', 'tsflannel spread --leave --yes');
  expect(await shop.remnants('b')).toBe('');
  expect(await shop.running()).toEqual(['a']);

  await shop.addRow('a');
  const listing = await listingOf(await shop.paths('a'));
  await killedInCopy();
  await shop.followAdvice(await shop.shell('b', `tsflannel spread ${TO_B} --yes`));
  expect(await listingOf(await shop.paths('b'))).toEqual(listing);

  // This attempt ends when the old container is gone, and a part of the data is in place.
  await shop.addRow('b');
  const script = `case "$*" in *'up --no-start'*) exit 1;; esac; exec ${shop.directory('a')}/../docker-client "$@"`;
  await shop.shell('a', 'cp ../bin/docker ../docker-client');
  await shop.withProgram('a', 'docker', script, () => attempt('a', TO_A));
  // 1.3.0 left neither fingerprints nor a placeholder.
  await shop.dropFingerprints('a');
  await shop.shell('b', 'docker rm shop-db-1');
  expect(await shop.shell('a', `tsflannel spread ${TO_A} --yes 2>&1`)).not.toContain('Last pass');
  expect(await shop.exec('a', 'db', 'cat /named/rows /anonymous/rows /directory/rows')).toBe(
    `${shop.rows.join('\n')}\n`.repeat(3),
  );
  expect(await shop.shell('b', '! docker compose up --detach 2>&1')).toContain('already in use');
});

test('a missing external network is refused without downtime, and a copy that a third host has overtaken is not used', async () => {
  const blog = new SpreadProject(host, 'blog');
  blog.write({
    services: { db: box(IDLE, { volumes: ['data:/data'], networks: ['backup'], stop_grace_period: '0s' }) },
    volumes: { data: {} },
    networks: { backup: { external: true } },
  });
  await blog.shell('a', 'docker network create backup && docker compose up --detach');
  const before = await startedAt('a', 'blog-db-1');
  expect((await blog.refusal('b', 'b --data-from a --yes')).text).toContain('lacks the external network');
  expect(await startedAt('a', 'blog-db-1')).toBe(before);
  for (const on of ['b', 'c']) await blog.shell(on, 'docker network create backup');

  // The move to b ends with a complete copy, because the old container cannot be removed.
  const { client: docker } = host('a').engine;
  await shop.withProgram(
    'a',
    'docker',
    `[ $1 = system ] || exec ${docker} "$@"; sed -u 's/^DELETE/PATCH/' | ${docker} "$@"`,
    async () => {
      expect((await blog.refusal('b', 'b --data-from a --yes')).text).toContain('The move has not finished');
    },
  );
  await blog.shell('c', 'tsflannel spread c --data-from a --yes && docker compose down');
  expect((await blog.refusal('b', 'b --data-from a --yes')).text).toContain('db is placed on c');
});

test('a database in a single mounted file is refused without downtime', async () => {
  const notes = new SpreadProject(host, 'notes');
  notes.write({
    services: { db: box(IDLE, { volumes: ['./notes.db:/notes.db'], stop_grace_period: '0s' }) },
  });
  await notes.shell('a', 'echo row >notes.db && docker compose up --detach');
  const before = await startedAt('a', 'notes-db-1');
  expect((await notes.refusal('b', 'b --data-from a --yes')).text).toContain('it is a single file');
  expect(await startedAt('a', 'notes-db-1')).toBe(before);
});

test('services that share a volume move together, once their dependency spans hosts, and a killed one is named', async () => {
  const wiki = new SpreadProject(host, 'wiki');
  wiki.write({
    services: {
      cache: server('hello'),
      app: client('cache', 'service_healthy', {
        volumes: ['pages:/pages'],
        stop_signal: 'SIGHUP',
        stop_grace_period: '1s',
      }),
      proxy: box(IDLE, { volumes: ['pages:/pages:ro'] }),
      worker: box(IDLE),
    },
    volumes: { pages: {} },
  });
  await wiki.shell(
    'a',
    'docker compose up --detach && docker compose exec app sh -c "echo page >/pages/one"',
  );
  const line = 'a=cache c=app,proxy,worker --data-from a --yes';
  const { text, fix } = await wiki.refusal('c', line);
  expect(text).toContain('app would wait for cache on a');
  await wiki.shell('a', `${/"(tsflannel network create.*?)"/.exec(fix)?.[1]} && tsflannel spread a`);

  const output = await wiki.shell('c', `tsflannel spread ${line} 2>&1`);
  expect(output).toContain('wiki-app-1 did not stop within its stop_grace_period');
  expect(await wiki.exec('c', 'proxy', 'cat /pages/one')).toBe('page\n');
  await wiki.followAdvice(output);
  expect(await wiki.services('a')).toEqual(['cache']);
});
