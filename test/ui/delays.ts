/**
 * `npm run bench:ui`: measures how long the web UI takes to show a change, in Chromium, for the application of the Compose
 * guide. Each time runs from the start of the command that makes the change until the page has the element.
 */
import { setTimeout as delay } from 'node:timers/promises';
import type { Locator, Page } from 'playwright-core';
import { ownCpuMs } from '../bench/cpu-time.ts';
import { memoryMb } from '../bench/memory.ts';
import { round, type Summary, summary } from '../bench/statistics.ts';
import { openUi, unfold } from '../support/browser.ts';
import { followComposeGuide, type GuideHost, ROUTER } from '../support/docker/compose-guide.ts';
import { ENGINES } from '../support/docker/docker-engine.ts';
import type { Named } from '../support/lab/cluster.ts';
import { Lab } from '../support/lab/lab.ts';

const ROUNDS = 7;
const POLL_MS = 40;
const TIMEOUT_MS = 60_000;
/** The page and the probes both have periods of half a second. Random pauses up to this long sample all their phases. */
const PAUSE_MS_MAX = 1_000;
/** The large conntrack table has an entry for each pair of these source and destination ports. */
const LARGE = { sources: 25_000, destinations: 10 } as const;

interface Figures {
  readonly delayMs: Summary | null;
  /** The load on the agents of host a, which serves the web UI, and of host b, meanwhile. */
  readonly cpuPercent: readonly number[];
  readonly rssMb: readonly number[];
}

async function main(): Promise<void> {
  await using lab = await Lab.createPlain();
  const host = await followComposeGuide(lab, ENGINES.at(-1), ROUTER);
  const { browser, page } = await openUi(host('a').agent);
  await using _ = browser;
  const pids = ['a', 'b'].map((name) => host(name).agent.program.pid);
  const changes = new Changes(host, page);
  await changes.prepare();
  const figures = {
    newConnection: await rounds(pids, () => changes.newConnection()),
    drop: await rounds(pids, () => changes.drop()),
    stoppedContainer: await rounds(pids, () => changes.stoppedContainer()),
    closedTunnelPort: await rounds(pids, () => changes.closedTunnelPort()),
    largeTableEntries: await changes.fillConntrack(),
    newConnectionWithLargeTable: await rounds(pids, () => changes.newConnection()),
  };
  process.stdout.write(`${JSON.stringify(figures, null, 2)}\n`);
}

async function rounds(pids: readonly number[], measure: () => Promise<number>): Promise<Figures> {
  const [before, startMs] = [pids.map(ownCpuMs), performance.now()];
  const samples: number[] = [];
  while (samples.length < ROUNDS) samples.push(await measure());
  const [after, tookMs] = [pids.map(ownCpuMs), performance.now() - startMs];
  return {
    delayMs: summary(samples),
    cpuPercent: after.map((cpuMs, at) => round((100 * (cpuMs - (before[at] ?? 0))) / tookMs)),
    rssMb: pids.map((pid) => Math.round(memoryMb(pid, 'resident'))),
  };
}

/** The changes, each of which returns its delay. The client is on host b, so that every report crosses the network. */
class Changes {
  readonly #host: Named<GuideHost>;
  readonly #page: Page;
  /** Each connection uses another port, and so is new to the page. */
  #port = 6_000;

  constructor(host: Named<GuideHost>, page: Page) {
    this.#host = host;
    this.#page = page;
  }

  async prepare(): Promise<void> {
    await this.#host('b').shell('STAGE=production docker compose up -d --no-deps --scale web=1 web');
    for (const name of ['production', 'staging']) await unfold(this.#page, name);
  }

  async newConnection(): Promise<number> {
    const port = this.#port++;
    await this.#host('c').shell(`docker exec -d production-db-1 nc -l -p ${port} -e true`);
    // Further ports of a server share one line, but its label names them all.
    const flow = this.#page.locator(`.port[title*="db:${port}, established"]`);
    return await delayOf(flow, () => this.#connect('db', port));
  }

  async drop(): Promise<number> {
    const port = this.#port++;
    const [record] = await this.#host('a').agent.ask('names', { name: 'web.staging' });
    const failure = this.#page.locator('.failure', { hasText: new RegExp(`[:,]${port}dropped`) });
    return await delayOf(failure, () => this.#connect(record?.addresses[0] ?? '', port));
  }

  async stoppedContainer(): Promise<number> {
    const { shell } = this.#host('b');
    const row = this.#page.locator('[aria-label=staging] tr', { hasText: 'stopped' });
    const ms = await delayOf(row, () => shell('docker kill staging-db-1'));
    await shell('docker start staging-db-1');
    return ms;
  }

  async closedTunnelPort(): Promise<number> {
    const { shell } = this.#host('c');
    const chain = 'chain input { type filter hook input priority 0; udp dport 8472 drop; }';
    const fault = this.#page.locator('.fault.bad', { hasText: 'No path between' });
    const ms = await delayOf(fault, () => shell(`nft add table inet closed "{ ${chain}; }"`));
    await shell('nft delete table inet closed');
    return ms;
  }

  /** Sends datagrams from the client to its gateway, and returns the number of entries that host b then has. */
  async fillConntrack(): Promise<number> {
    const { agent, shell } = this.#host('b');
    await agent.host.run(['sysctl', 'net.netfilter.nf_conntrack_udp_timeout=600']);
    const format = '{{.State.Pid}} {{.NetworkSettings.Networks.production.Gateway}}';
    const [pid, gateway] = (await shell(`docker inspect --format '${format}' production-web-1`)).split(/\s/);
    const script = `
      for (let source = 0; source < ${LARGE.sources}; source++) {
        const socket = dgram.createSocket('udp4').bind(1024 + source);
        for (let port = 1; port <= ${LARGE.destinations}; port++)
          await new Promise((sent) => socket.send('', port, '${gateway}', sent));
        socket.close();
      }`;
    const node = [process.execPath, '--eval', `(async () => {${script}})()`];
    await agent.host.run(['nsenter', `--target=${pid}`, '--net', ...node]);
    return Number(await agent.host.run(['sysctl', '--values', 'net.netfilter.nf_conntrack_count']));
  }

  #connect(to: string, port: number): Promise<string> {
    return this.#host('b').shell(`docker exec production-web-1 nc -w 1 ${to} ${port} || true`);
  }
}

/** Waits until the page has no such element, makes the change, and returns the time until it has one. */
async function delayOf(element: Locator, change: () => Promise<unknown>): Promise<number> {
  await element.first().waitFor({ state: 'detached' });
  await delay(Math.random() * PAUSE_MS_MAX);
  const startMs = performance.now();
  const [shownMs] = await Promise.all([appearance(element), change()]);
  return shownMs - startMs;
}

/** The time at which the page has the element. Playwright's own waiting polls too rarely. */
async function appearance(element: Locator): Promise<number> {
  for (const untilMs = performance.now() + TIMEOUT_MS; performance.now() < untilMs; await delay(POLL_MS))
    if ((await element.count()) > 0) return performance.now();
  throw new Error(`the web UI did not show ${element}`);
}

await main();
