/** The steps of a rolling upgrade. */
import { expect } from 'vitest';
import type { Agent } from '../lab/agent.ts';
import { leaderOf } from '../lab/cluster.ts';
import { until } from '../lab/eventually.ts';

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
