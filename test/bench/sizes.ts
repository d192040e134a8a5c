/**
 * Measures commands at a usual size and at ten times that, to find work that grows faster than its input. Each figure is
 * the CPU time of the command and its programs, and of this host's agent meanwhile. One host has real Docker.
 */
import { mkdirSync, symlinkSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { COMPOSE } from '../support/docker/compose.ts';
import { type Agent, executable } from '../support/lab/agent.ts';
import { Lab } from '../support/lab/lab.ts';
import { usageMeter } from './agent-usage.ts';
import { commandCpuMs } from './cpu-time.ts';
import { type ShopHost, startShopPair } from './shop-hosts.ts';
import { median } from './statistics.ts';
import { markdownTable } from './table.ts';

const SERVICES = [10, 100, 1_000];
const NETWORKS = [10, 100];
const METRICS_PORT = 9_100;
const RUNS = 3;
/** The agent checks the rules of other programs five seconds after a change. */
const SETTLE_MS = 6_000;
const NETWORK_MS_MAX = 300_000;

/** Hides what `uninstall` would remove from this machine, whose files the lab's hosts share. `$0` is a spare directory. */
const IN_PRIVATE = `mkdir "$0" "$0/upper" "$0/work"
  mount -t overlay -o "lowerdir=/etc,upperdir=$0/upper,workdir=$0/work" none /etc
  for directory in /run /var/lib; do mount -t tmpfs none $directory; done
  exec "$@"`;

export interface SizeRow {
  readonly what: string;
  readonly size: number;
  readonly commandMs: number;
  readonly agentMs: number | null;
}

export async function measureSizes(progress: (text: string) => void): Promise<readonly SizeRow[]> {
  await using lab = await Lab.createPlain();
  const [first, second] = await startShopPair(lab, 't', executable(), [`--healthz-port=${METRICS_PORT}`]);
  const { agent } = first;
  const rows: SizeRow[] = [];
  const add = (row: SizeRow): void => {
    rows.push(row);
    progress(JSON.stringify(row));
  };

  for (const size of SERVICES)
    add({
      what: 'spread --dry-run, services',
      size,
      ...(await costOf(agent, spreadCommand(first, second, size))),
    });

  let networks = 1;
  for (const size of NETWORKS) {
    for (const names = Array.from({ length: size - networks }, () => `n${networks++}`); names.length > 0;)
      await Promise.all(names.splice(0, 10).map((name) => createNetwork(agent, name)));
    await delay(SETTLE_MS);
    const commands = {
      status: agent.commandLine(['status']),
      doctor: agent.commandLine(['doctor']),
      'a scrape': ['busybox', 'wget', '-qO/dev/null', `http://127.0.0.1:${METRICS_PORT}/metrics`],
    };
    for (const [name, command] of Object.entries(commands))
      add({ what: `${name}, networks`, size, ...(await costOf(agent, command)) });
    // The second host leaves at the first size, and the first deletes the cluster at the last.
    const leaving = size === NETWORKS.at(-1) ? agent : second.agent;
    add({ what: 'uninstall, networks', size, commandMs: await uninstall(leaving), agentMs: null });
  }
  return rows;
}

async function costOf(
  agent: Agent,
  command: readonly string[],
): Promise<Pick<SizeRow, 'commandMs' | 'agentMs'>> {
  const [commandMs, agentMs]: [number[], number[]] = [[], []];
  while (commandMs.length < RUNS) {
    const usage = usageMeter(agent);
    commandMs.push(await commandCpuMs(agent, command));
    agentMs.push(Math.round(usage().cpuMs));
  }
  return { commandMs: median(commandMs), agentMs: median(agentMs) };
}

/** Writes a project whose services have a directory each and depend on the first. The other host gets every second one. */
function spreadCommand({ agent, engine }: ShopHost, other: ShopHost, services: number): readonly string[] {
  const directory = join(agent.host.directory, `project${services}`);
  mkdirSync(join(directory, 'cli-plugins'), { recursive: true });
  symlinkSync(COMPOSE, join(directory, 'cli-plugins/docker-compose'));
  const names = Array.from({ length: services }, (_, number) => `s${number}`);
  const serviceOf = (name: string): object => ({
    image: 'busybox',
    volumes: [`./${name}:/data`],
    depends_on: name === 's0' ? [] : ['s0'],
  });
  const project = { services: Object.fromEntries(names.map((name) => [name, serviceOf(name)])) };
  writeFileSync(join(directory, 'compose.yaml'), JSON.stringify(project));

  const remote = `${other.agent.host.name}=${names.filter((_, number) => number % 2 === 1)}`;
  const variables = [`DOCKER_CONFIG=${directory}`, `PATH=${dirname(engine.client)}:${process.env['PATH']}`];
  const spread = agent.commandLine(['spread', agent.host.name, remote, '--dry-run']);
  return ['env', `--chdir=${directory}`, ...variables, ...spread];
}

function createNetwork(agent: Agent, name: string): Promise<unknown> {
  return agent.ask('networkCreate', { name, subnet: null, internal: false }, NETWORK_MS_MAX);
}

function uninstall(agent: Agent): Promise<number> {
  const inPrivate = [
    'unshare',
    '--mount',
    'sh',
    '-ec',
    IN_PRIVATE,
    join(agent.host.directory, 'etc-overlay'),
  ];
  return commandCpuMs(agent, [...inPrivate, ...agent.commandLine(['uninstall', '--yes', '--timeout=5m'])]);
}

export function sizesTable(rows: readonly SizeRow[]): string {
  return markdownTable(
    ['what', 'size', 'command, CPU ms', 'agent'],
    rows.map(({ what, size, commandMs, agentMs }) => [what, size, commandMs, agentMs ?? ''].map(String)),
  );
}
