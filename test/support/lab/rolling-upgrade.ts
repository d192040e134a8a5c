/** The steps of a rolling upgrade. */
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect } from 'vitest';
import type { RunResult } from '../command.ts';
import { becomes, until } from '../eventually.ts';
import { repository } from '../repository.ts';
import type { Agent } from './agent.ts';
import { leaderOf } from './cluster.ts';
import { pathIn } from './namespace.ts';

/** Restarts an agent with the program at `path`, as a package manager does. */
export async function exchange(agent: Agent, path: string): Promise<void> {
  expect(await agent.stop()).toBe(0);
  agent.executable = path;
  await agent.agent();
}

/** Commits an entry and waits until every host has applied it, whichever build leads. */
export async function commits(agents: readonly Agent[]): Promise<void> {
  const leader = await leaderOf(agents);
  await leader.createToken();
  const committed = (await leader.status()).raft.commitIndex ?? Number.POSITIVE_INFINITY;
  for (const agent of agents)
    await until(
      `entry ${committed} on ${agent.host.name}`,
      async () => ((await agent.status()).raft.appliedIndex ?? 0) >= committed,
    );
}

/** Waits until the metrics on port 9100 count a snapshot from the leader. */
export async function hasInstalledSnapshot({ host }: Agent): Promise<void> {
  const metrics = (): Promise<string> =>
    host.run(['curl', '-s', '--noproxy', '*', 'http://127.0.0.1:9100/metrics']);
  await becomes(
    `the metrics of ${host.name}`,
    metrics,
    /^tsflannel_raft_snapshots_total\{origin="leader"\} [1-9]/m,
  );
}

/** The commands of a labelled block in the manual. `page` is a path from docs/. */
export function documented(page: string, label: string): string {
  const document = readFileSync(join(repository, 'docs', page), 'utf8');
  const line = document.split(`\`\`\`sh ${label}\n`)[1]?.split('\n```')[0];
  if (line === undefined) throw new Error(`docs/${page} has no block "sh ${label}"`);
  return line;
}

/** Runs a script in which `tsflannel` is the program that the host has installed. */
export function runScript(agent: Agent, script: string): Promise<RunResult> {
  const bin = join(agent.host.directory, 'bin');
  mkdirSync(bin, { recursive: true });
  writeFileSync(join(bin, 'tsflannel'), `#!/bin/sh\nexec ${agent.commandLine([]).join(' ')} "$@"\n`, {
    mode: 0o755,
  });
  return agent.host.tryRun(['sh', '-c', script], {
    env: { ...agent.env, PATH: `${bin}:${pathIn(agent.host.netns)}` },
  });
}
