/**
 * Measures what one change costs a host that has nothing to do with it: the CPU time of its agent and of the agent's tools,
 * beyond idling. Also measures how soon a new name resolves there while a replica keeps crashing. Each build has a cluster
 * of its own, and both are measured at the same time, half a turn apart.
 */
import { randomBytes } from 'node:crypto';
import { setTimeout as delay } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { Cleanup } from '../../src/lib/async/cleanup.ts';
import { executable } from '../support/lab/agent.ts';
import { type Container, Lab } from '../support/lab/lab.ts';
import { CrowdedCluster } from './crowded-cluster.ts';
import { choose } from './packet-plan.ts';
import { measureWork } from './process-work.ts';
import { middleMean, ratio, round, type Summary, summary } from './statistics.ts';
import { markdownTable } from './table.ts';

const DNS_CLIENT = fileURLToPath(new URL('../support/dns-client.js', import.meta.url));
/** Nothing listens there. The kernel hands a query to the agent whichever resolver it is for. */
const RESOLVER = '10.99.1.1';
const POLICIES = ['open', 'enforced'] as const;
const SIZES = [200, 1_800, 10_000];
/** The size with the crash loop, and the largest at which the other build is measured. */
const MIDDLE_SIZE = 1_800;
/** Each round makes each change, and undoes it. */
const ROUNDS = 3;
/** An agent may put work off for two seconds. */
const TURN_MS = 2_500;
/** After a foreign change, an agent examines the rules at its next periodic pass. */
const FOREIGN_TURN_MS = 6_500;
const FOREIGN = 'foreign nft change';
const SETTLE_MS = 10_000;
const CRASH_MS = 1_000;
const NEW_NAMES = 5;
const QUERY_EVERY_MS = 25;
const QUERIES = 160;

/** Each resolves to a function that makes the change at its first call, and undoes it at its second. */
const CHANGES: Readonly<Record<string, (cluster: CrowdedCluster) => Promise<() => unknown>>> = {
  'plain container': (cluster) => toggler(cluster, 'jobs', 'x'),
  replica: (cluster) => toggler(cluster, 'web', 'x'),
  'compose run': (cluster) => toggler(cluster, 'api', `run-${randomBytes(6).toString('hex')}`),
  [FOREIGN]: async ({ observed }) => {
    const verbs = ['add', 'delete'];
    return () => observed.agent.host.run(['nft', `${verbs.shift()} table inet foreign`]);
  },
};

export interface ChangesOptions {
  /** Leaves out the largest size. */
  readonly short?: boolean | undefined;
  /** `open` or `enforced`; both by default. */
  readonly rows?: string | undefined;
  /** The executable of another build. */
  readonly against?: string | undefined;
}

export interface ChangesRow {
  readonly networks: (typeof POLICIES)[number];
  readonly containers: number;
  readonly thisBuild: Figures;
  readonly otherBuild: Figures | undefined;
}

interface Figures {
  /** By change: the typical cost of a turn, less that of a turn without a change. */
  readonly cpuMs: Readonly<Record<string, number>>;
  /** From Docker's event until a container gets the address. A name that takes longer than the queries counts as infinite. */
  readonly newNameMs?: Summary | null;
}

interface Subject {
  readonly cluster: CrowdedCluster;
  readonly client: Container;
}

export async function measureChanges(
  options: ChangesOptions,
  progress: (text: string) => void,
): Promise<readonly ChangesRow[]> {
  const rows: ChangesRow[] = [];
  const builds = options.against === undefined ? [executable()] : [executable(), options.against];
  const sizes = SIZES.filter((size) => options.short !== true || size <= MIDDLE_SIZE);
  for (const networks of options.rows === undefined ? POLICIES : choose('--rows', options.rows, POLICIES)) {
    const cleanup = new Cleanup();
    try {
      const subjects: Subject[] = [];
      for (const file of builds) {
        const lab = cleanup.add(await Lab.createPlain());
        const cluster = cleanup.add(
          await CrowdedCluster.start({ lab, executable: file, isEnforced: networks === 'enforced' }),
        );
        subjects.push({ cluster, client: await cluster.startClient() });
      }
      for (const containers of sizes) {
        progress(`changes among ${containers} containers on ${networks} networks`);
        const [thisBuild, otherBuild] = await measureAt(
          containers,
          containers > MIDDLE_SIZE ? subjects.slice(0, 1) : subjects,
        );
        if (thisBuild !== undefined) rows.push({ networks, containers, thisBuild, otherBuild });
        progress(JSON.stringify(rows.at(-1)));
      }
    } finally {
      await cleanup.run();
    }
  }
  return rows;
}

async function measureAt(containers: number, subjects: readonly Subject[]): Promise<readonly Figures[]> {
  await Promise.all(subjects.map(({ cluster }) => cluster.growTo(containers)));
  const costs = await Promise.all(
    subjects.map(async (subject, place) => {
      await measureWork(
        subject.cluster.observed.agent.program.pid,
        SETTLE_MS + (place * TURN_MS) / subjects.length,
      );
      return { subject, cpuMs: await measureCosts(subject.cluster) };
    }),
  );
  const figures: Figures[] = [];
  for (const { subject, cpuMs } of costs)
    figures.push(containers === MIDDLE_SIZE ? { cpuMs, newNameMs: await timeNewNames(subject) } : { cpuMs });
  return figures;
}

async function measureCosts(cluster: CrowdedCluster): Promise<Figures['cpuMs']> {
  const { pid } = cluster.observed.agent.program;
  const idleShares: number[] = [];
  for (let done = 0; done < 2 * ROUNDS; done++) {
    const { cpuMs, elapsedMs } = await measureWork(pid, TURN_MS);
    idleShares.push(cpuMs / elapsedMs);
  }
  const idleShare = middleMean(idleShares);
  const costs: Record<string, number> = {};
  for (const [name, prepare] of Object.entries(CHANGES)) {
    const samples: number[] = [];
    for (let done = 0; done < ROUNDS; done++) {
      const change = await prepare(cluster);
      for (const step of [change, change]) {
        const { cpuMs, elapsedMs } = await measureWork(
          pid,
          name === FOREIGN ? FOREIGN_TURN_MS : TURN_MS,
          step,
        );
        samples.push(cpuMs - idleShare * elapsedMs);
      }
    }
    costs[name] = round(middleMean(samples));
  }
  return costs;
}

async function toggler(cluster: CrowdedCluster, role: string, suffix: string): Promise<() => void> {
  const container = await cluster.describe(role, suffix);
  return () => cluster.toggle(container);
}

async function timeNewNames(subject: Subject): Promise<Summary | null> {
  const crashLoop = setInterval(await toggler(subject.cluster, 'web', 'crashing'), CRASH_MS);
  try {
    await delay(TURN_MS);
    const times: number[] = [];
    for (let done = 0; done < NEW_NAMES; done++) times.push(await timeNewName(subject, `new${done}`));
    return summary(times);
  } finally {
    clearInterval(crashLoop);
  }
}

async function timeNewName({ cluster, client }: Subject, suffix: string): Promise<number> {
  const container = await cluster.describe('jobs', suffix);
  const name = container.Names.join().slice('/'.length);
  const program = client.start([
    process.execPath,
    DNS_CLIENT,
    RESOLVER,
    name,
    `${QUERIES}`,
    `${QUERY_EVERY_MS}`,
  ]);
  await program.line(/asking/);
  const startedAt = Date.now();
  cluster.toggle(container);
  const result: { answers: unknown[]; askedAt: number[]; times: number[] } = JSON.parse(
    await program.line(/^\{/),
  );
  cluster.toggle(container);
  const first = result.answers.indexOf(container.address);
  return (result.askedAt[first] ?? Number.POSITIVE_INFINITY) + (result.times[first] ?? 0) - startedAt;
}

/** Brackets give the other build's figure, and the ratio of the two. */
export function changesTable(rows: readonly ChangesRow[]): string {
  const names = Object.keys(rows[0]?.thisBuild.cpuMs ?? {});
  const cell = (own: number | undefined, other: number | undefined): string => {
    if (own === undefined) return '';
    return other === undefined
      ? own.toFixed(0)
      : `${own.toFixed(0)} (${other.toFixed(0)}; ${ratio(own, other)})`;
  };
  return markdownTable(
    ['networks', 'containers', ...names.map((name) => `${name}, CPU ms`), 'slowest new name, ms'],
    rows.map(({ networks, containers, thisBuild, otherBuild }) => [
      networks,
      `${containers}`,
      ...names.map((name) => cell(thisBuild.cpuMs[name], otherBuild?.cpuMs[name])),
      cell(thisBuild.newNameMs?.max, otherBuild?.newNameMs?.max),
    ]),
  );
}
