/**
 * Measures what one open tab of the web UI costs the agents of three hosts with real Docker. Each host has a replica and a
 * client of one service, and short jobs come and go. The tab is open and closed in turns, and is the page's two long polls.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { SERVICE_LABEL } from '../../src/config/domain.ts';
import { executable } from '../support/lab/agent.ts';
import { Lab } from '../support/lab/lab.ts';
import { usageMeter } from './agent-usage.ts';
import { processMicroseconds } from './cpu-time.ts';
import { type ShopHosts, startShopHosts } from './shop-hosts.ts';
import { median, round, turnOrder } from './statistics.ts';
import { markdownTable } from './table.ts';

/** In each turn, each host runs one job. */
const JOB_EVERY_MS = 4_000;
const WARM_UP_TURNS = 3;
const ON_NETWORK = ['--network', 'shop'];
const REQUEST = 'wget -qO- http://backend/etc/hostname';
const TAB = `
  for (const name of ['view', 'applications']) (async () => {
    for (let after = ''; ; ) {
      const response = await fetch(process.argv[1] + name + '?after=' + after);
      if (!response.ok) throw new Error(await response.text());
      if (response.status === 200) after = (await response.json()).version;
      console.log(name);
    }
  })();`;

export interface WebUiOptions {
  readonly short?: boolean | undefined;
  /** The executable of another build, whose cluster runs at the same time. */
  readonly against?: string | undefined;
}

/** The CPU time of one agent and its tools, or of the process `tsflannel ui`, in percent of a core. Each is the median of the turns. */
export interface WebUiRow {
  readonly setup: string;
  readonly host: string;
  readonly closed: number;
  readonly open: number;
}

export async function measureWebUi(
  { short, against }: WebUiOptions,
  progress: (text: string) => void,
): Promise<readonly WebUiRow[]> {
  progress('the web UI');
  await using lab = await Lab.createPlain();
  const setups = new Map([['this build', await startHosts(lab, 't', executable())]]);
  if (against !== undefined) setups.set('other build', await startHosts(lab, 'o', against));
  const rows = [...setups].map(([setup, hosts]) => measureTab(setup, hosts, short === true ? 3 : 7));
  return (await Promise.all(rows)).flat();
}

/** The first host serves the web UI. */
async function measureTab(setup: string, hosts: ShopHosts, rounds: number): Promise<readonly WebUiRow[]> {
  const [{ agent }] = hosts;
  const server = agent.host.start([process.execPath, agent.executable, 'ui'], { env: agent.env });
  const url = /http\S+/.exec(await server.line(/http/))?.[0] ?? '';
  const openTurn = async (): Promise<readonly number[]> => {
    const tab = agent.host.start([process.execPath, '--eval', TAB, url]);
    await tab.line(/applications/);
    const usage = await runJobs(hosts, server.pid);
    if (!tab.running) throw new Error('the web UI has failed');
    await tab.stop();
    return usage;
  };
  for (let done = 0; done < WARM_UP_TURNS; done++) await openTurn();

  const turns: Record<'closed' | 'open', (readonly number[])[]> = { closed: [], open: [] };
  for (const state of turnOrder(['open', 'closed'] as const, rounds))
    turns[state].push(state === 'open' ? await openTurn() : await runJobs(hosts, server.pid));
  return ['serves the UI', 'other 1', 'other 2', 'the ui process'].map((host, index) => ({
    setup,
    host,
    closed: round(median(turns.closed.map((usage) => usage[index] ?? Number.NaN))),
    open: round(median(turns.open.map((usage) => usage[index] ?? Number.NaN))),
  }));
}

/** Returns the CPU time of each agent meanwhile, and then that of the UI's server, in percent of a core. */
async function runJobs(hosts: ShopHosts, serverPid: number): Promise<readonly number[]> {
  const serverBefore = processMicroseconds(serverPid);
  const meters = hosts.map(({ agent }) => usageMeter(agent));
  const startMs = performance.now();
  for (const { engine } of hosts) {
    const job = engine.docker(['run', '--rm', ...ON_NETWORK, 'busybox', 'sh', '-c', `sleep 1; ${REQUEST}`]);
    await Promise.all([job, delay(JOB_EVERY_MS)]);
  }
  const cpuMs = [
    ...meters.map((usage) => usage().cpuMs),
    (processMicroseconds(serverPid) - serverBefore) / 1_000,
  ];
  return cpuMs.map((ms) => (100 * ms) / (performance.now() - startMs));
}

async function startHosts(lab: Lab, prefix: string, file: string): Promise<ShopHosts> {
  const hosts = await startShopHosts(lab, prefix, file);
  for (const { agent, engine } of hosts) {
    const { name } = agent.host;
    await engine.runContainer(
      `api-${name}`,
      [...ON_NETWORK, `--label=${SERVICE_LABEL}=backend`],
      ['httpd', '-f'],
    );
    await engine.runContainer(`client-${name}`, ON_NETWORK, [
      'sh',
      '-c',
      `while sleep 1; do ${REQUEST}; done`,
    ]);
  }
  return hosts;
}

export function webUiTable(rows: readonly WebUiRow[]): string {
  return markdownTable(
    ['web UI', 'host', 'closed, % of a core', 'open', 'difference'],
    rows.map(({ setup, host, closed, open }) =>
      [setup, host, closed, open, round(open - closed)].map(String),
    ),
  );
}
