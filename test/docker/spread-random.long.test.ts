/**
 * A careless user runs random steps on two hosts, and after each step every running database takes a record. No record may be
 * destroyed, and no empty or older database may take one unless the user has said `--yes` or `status` warns. A start without
 * the placement must run no database that `spread` has placed elsewhere, unless the user has removed the reservation.
 * Host a has the current Compose, and host b the oldest. Only in the long run.
 */
import { describe, expect, test } from 'vitest';
import { Random } from '../../raft/sim/random.ts';
import type { UserError } from '../../src/lib/errors.ts';
import { COMPOSE, CURRENT_COMPOSE } from '../support/docker/compose.ts';
import { composeHosts, type GuideHost, ROUTER } from '../support/docker/compose-guide.ts';
import { ENGINES } from '../support/docker/docker-engine.ts';
import {
  append,
  createStoreImage,
  databasesOn,
  shopWith,
  storedRecords,
} from '../support/docker/record-store.ts';
import { SpreadProject } from '../support/docker/spread-project.ts';
import { allowSsh } from '../support/docker/ssh-logins.ts';
import { until } from '../support/eventually.ts';
import type { Named } from '../support/lab/cluster.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { SEED } from '../support/seed.ts';

const STEPS = Number(process.env['TSFLANNEL_TEST_STEPS'] ?? 200);
const HOSTS = ['a', 'b'];

const random = new Random(SEED);
let host: Named<GuideHost>;
/** The database's name in the file, and its host in the user's usual line. */
let database = 'db';
let home = 'b';
const acknowledged: string[] = [];
/** The records of the last database that took a write without a warning. */
let current: readonly string[] = [];
/** Set from a `--yes` outside a move until the next such write. */
let hasConsent = false;
/** The hosts whose last `spread` has placed the database elsewhere, and whose reservation the user has left alone. */
const protectedHosts = new Set<string>();
const events: string[] = [];
const counts: Record<string, number> = {};

const other = (on: string): string => (on === 'a' ? 'b' : 'a');
const shopOn = (on: string): SpreadProject =>
  new SpreadProject(host, 'shop', on === 'a' ? CURRENT_COMPOSE : COMPOSE);

function note(event: string, details: string): void {
  counts[event] = (counts[event] ?? 0) + 1;
  events.push(`${event}: ${details}`);
}

async function succeeds(on: string, line: string): Promise<boolean> {
  return (await shopOn(on).shell(on, `(${line}) >&2; echo $?`)) === '0\n';
}

async function spread(on: string, dbHost: string, option = ''): Promise<UserError | undefined> {
  const line = `tsflannel spread ${dbHost}=web,${database} ${other(dbHost)}=web ${option}`;
  const { error } = JSON.parse(await shopOn(on).shell(on, `${line} --json || true`));
  note(error?.code ?? 'started', `${line} on ${on} ${error?.text ?? ''}`);
  expect([undefined, 'needs-yes', 'cannot-spread']).toContain(error?.code);
  if (error !== undefined) return error;
  const databases = await databasesOn(host(on));
  expect(databases).toEqual(
    on === dbHost ? [`shop-${database}-1`] : expect.not.arrayContaining([`shop-${database}-1`]),
  );
  // A running orphan may still occupy the original network.
  if (databases.length === 0) protectedHosts.add(on);
  else protectedHosts.delete(on);
  return undefined;
}

async function startWithoutPlacement(on: string, line: string): Promise<void> {
  const hasStarted = await succeeds(on, line);
  if (!protectedHosts.has(on)) return;
  expect(hasStarted).toBe(false);
  expect(await databasesOn(host(on))).toEqual([]);
  note('blocked start', `on ${on}`);
}

async function overrideReservation(on: string): Promise<void> {
  protectedHosts.delete(on);
  await succeeds(on, 'docker network rm shop_default; docker compose -f compose.yaml up -d');
}

/** Pastes the commands that a refusal prints, and sometimes confirms what `spread` asks. */
async function spreadWithAdvice(on: string, dbHost: string): Promise<void> {
  let error = await spread(on, dbHost);
  if (error?.code === 'cannot-spread') {
    for (const [, command = '', where = on] of error.fix.matchAll(/"(docker stop .*?)"(?: on (\w))?/g))
      await succeeds(where, command);
    error = await spread(on, dbHost);
  }
  if (error?.code === 'needs-yes' && random.chance(0.4)) {
    hasConsent = true;
    error = await spread(on, dbHost, '--yes');
  }
  if (error === undefined) home = dbHost;
}

/** The `--yes` of a move, and that on the old host, excuse nothing. */
async function move(): Promise<void> {
  const [from, to] = [home, other(home)];
  if ((await databasesOn(host(from))).join() !== `shop-${database}-1` || (await warns(from))) return;
  if ((await spread(to, to, `--data-from ${from} --yes`)) !== undefined) return;
  await spread(from, to, '--yes');
  home = to;
  note('moved', `to ${to}`);
}

async function copyDirectory(to: string): Promise<void> {
  const from = other(to);
  const archive = `${shopOn(from).directory(from)}.tar`;
  await shopOn(from).shell(
    from,
    `tar --create ${random.chance(0.5) ? '--dereference' : ''} --file ${archive} .`,
  );
  await shopOn(to).shell(
    to,
    `mkdir ../copy && tar -xf ${archive} -C ../copy && cp -a ../copy/. . && rm -r ../copy`,
  );
}

/** Moves in whatever direction, so only the command's own checks protect the target. */
async function moveOverDatabase(to: string): Promise<void> {
  const found = await Promise.all(HOSTS.map((on) => databasesOn(host(on))));
  if (!found.every((names) => names.includes(`shop-${database}-1`))) return;
  expect((await spread(to, to, `--data-from ${other(to)} --yes`))?.code).toBe('cannot-spread');
}

async function spreadEverywhere(first: string): Promise<void> {
  for (const on of [first, other(first)]) await spreadWithAdvice(on, home);
}

async function missFreshPlacement(first: string): Promise<void> {
  await spreadEverywhere(first);
  await startWithoutPlacement(other(home), 'docker compose -f compose.yaml up -d');
}

function rename(on: string): void {
  database = database === 'db' ? 'postgres' : 'db';
  shopOn(on).write(shopWith(database));
}

const ACTIONS: readonly (readonly [name: string, weight: number, run: (on: string) => unknown])[] = [
  ['usual line', 5, spreadEverywhere],
  ['other line', 2, (on) => spreadWithAdvice(on, other(home))],
  ['up', 3, (on) => succeeds(on, 'docker compose up -d')],
  ['up with -f', 1, (on) => succeeds(on, 'docker compose -f compose.yaml -f compose.spread.yaml up -d')],
  ['up without the placement', 1, (on) => startWithoutPlacement(on, 'docker compose -f compose.yaml up -d')],
  ['down', 2, (on) => succeeds(on, 'docker compose down')],
  ['copy the directory', 2, copyDirectory],
  ['move over a database', 1, moveOverDatabase],
  ['revert .env and up', 1, (on) => startWithoutPlacement(on, ': >.env; docker compose up -d')],
  ['remove the reservation and up', 1, overrideReservation],
  ['usual line, then up without the placement', 2, missFreshPlacement],
  ['rename', 1, rename],
  ['move', 3, move],
];

async function warns(on: string): Promise<boolean> {
  return (await host(on).shell('tsflannel status --json || true')).includes('service-data-split');
}

async function write(on: string, container: string): Promise<void> {
  const record = `record-${acknowledged.length}`;
  const records = await append(host(on), container, record);
  acknowledged.push(record);
  const isCurrent = current.every((each) => records.includes(each));
  if (!isCurrent && !hasConsent) {
    await until(`status on ${on} warns of the outdated ${container}`, () => warns(on));
    return note('outdated write with a warning', `${container} on ${on}`);
  }
  if (await warns(on)) return note('other write with a warning', `${container} on ${on}`);
  note(isCurrent ? 'current write' : 'outdated write after --yes', `${container} on ${on}`);
  current = records;
  hasConsent = false;
}

describe(`random steps, TSFLANNEL_TEST_SEED=${SEED}`, () => {
  useLab(async (lab) => {
    host = await composeHosts(lab, ENGINES.at(-1), ROUTER, true);
    await Promise.all(HOSTS.map((on) => createStoreImage(host(on))));
    await allowSsh(host);
    shopOn('a').write(shopWith(database));
    await spreadEverywhere('a');
  });

  test(`${STEPS} steps destroy no record, and no outdated database takes a write unnoticed`, {
    timeout: 3_000_000,
  }, async ({ onTestFailed }) => {
    onTestFailed(() => void process.stderr.write(`${events.join('\n')}\n`));
    const weighted = ACTIONS.flatMap((action) => Array.from({ length: action[1] }, () => action));
    const steps = Array.from({ length: STEPS }).flatMap(() => random.sample(weighted, 1));
    for (const [name, , run] of steps) {
      const chosen = random.chance(0.5) ? 'a' : 'b';
      note(name, `on ${chosen}`);
      await run(chosen);
      for (const on of HOSTS) for (const container of await databasesOn(host(on))) await write(on, container);
      const stored = new Set(HOSTS.flatMap((on) => storedRecords(host(on))));
      expect(acknowledged.filter((record) => !stored.has(record))).toEqual([]);
    }
    process.stdout.write(`${acknowledged.length} records; ${JSON.stringify(counts)}\n`);
    expect(Object.keys(counts)).toEqual(
      expect.arrayContaining(['moved', 'cannot-spread', 'blocked start', 'current write']),
    );
  });
});
