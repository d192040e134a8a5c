/**
 * Measures what one open tab of the web UI costs the agents of three hosts with real Docker. Each host has a replica and a
 * client of one service, and short jobs come and go. The tab is open and closed in turns, and is the page's two long polls.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { SERVICE_LABEL } from '../../src/config/domain.ts';
import { Agent, executable } from '../lab/agent.ts';
import { Lab } from '../lab/lab.ts';
import { ENGINES, type Engine, startEngine } from '../support/docker-engine.ts';
import { usageMeter } from './agent-usage.ts';
import { PATIENT } from './agents.ts';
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

/** The CPU time of one agent and its tools, in percent of a core. Each is the median of the turns. */
export interface WebUiRow {
  readonly setup: string;
  readonly host: string;
  readonly closed: number;
  readonly open: number;
}

interface UiHost {
  readonly agent: Agent;
  readonly engine: Engine;
}

/** The first host serves the web UI. */
type Hosts = readonly [UiHost, ...UiHost[]];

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

async function measureTab(setup: string, hosts: Hosts, rounds: number): Promise<readonly WebUiRow[]> {
  const [{ agent }] = hosts;
  const server = agent.host.start([process.execPath, agent.executable, 'ui'], { env: agent.env });
  const url = /http\S+/.exec(await server.line(/http/))?.[0] ?? '';
  const openTurn = async (): Promise<readonly number[]> => {
    const tab = agent.host.start([process.execPath, '--eval', TAB, url]);
    await tab.line(/applications/);
    const usage = await runJobs(hosts);
    if (!tab.running) throw new Error('the web UI has failed');
    await tab.stop();
    return usage;
  };
  for (let done = 0; done < WARM_UP_TURNS; done++) await openTurn();

  const turns: Record<'closed' | 'open', (readonly number[])[]> = { closed: [], open: [] };
  for (const state of turnOrder(['open', 'closed'] as const, rounds))
    turns[state].push(state === 'open' ? await openTurn() : await runJobs(hosts));
  return hosts.map((_, index) => ({
    setup,
    host: index === 0 ? 'serves the UI' : `other ${index}`,
    closed: round(median(turns.closed.map((usage) => usage[index] ?? Number.NaN))),
    open: round(median(turns.open.map((usage) => usage[index] ?? Number.NaN))),
  }));
}

/** Returns each agent's CPU time meanwhile, in percent of a core. */
async function runJobs(hosts: Hosts): Promise<readonly number[]> {
  const meters = hosts.map(({ agent }) => usageMeter(agent));
  const startMs = performance.now();
  for (const { engine } of hosts) {
    const job = engine.docker(['run', '--rm', ...ON_NETWORK, 'busybox', 'sh', '-c', `sleep 1; ${REQUEST}`]);
    await Promise.all([job, delay(JOB_EVERY_MS)]);
  }
  return meters.map((usage) => (100 * usage().cpuMs) / (performance.now() - startMs));
}

async function startHosts(lab: Lab, prefix: string, file: string): Promise<Hosts> {
  const l2 = await lab.l2(`${prefix}x`);
  const startHost = async (number: number): Promise<UiHost> => {
    const address = `10.99.1.1${number}/24`;
    const host = await lab.host(`${prefix}${number}`, { l2, address, gateway: '10.99.1.1' });
    host.resolvConf('nameserver 10.99.1.1\n');
    const engine = await startEngine(host.netns, host.directory, [], ENGINES.at(-1));
    return { engine, agent: new Agent(host, file) };
  };
  const hosts = [await startHost(1), await startHost(2), await startHost(3)] as const;
  const [{ agent: first }, ...others] = hosts;
  const { token } = await first.init();
  for (const { agent } of others) await agent.join(token, [first.host.address]);
  for (const { agent } of hosts) await agent.json(['docker-opts', '--apply']);
  await first.json(['network', 'create', 'shop', ...PATIENT]);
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
