/**
 * Measures how fast a lease becomes routes on more than three hosts: real agents on one LAN, of which one joins and
 * leaves.
 */
import { freemem } from 'node:os';
import { Agent } from '../support/lab/agent.ts';
import { startVoters } from '../support/lab/cluster.ts';
import { Lab } from '../support/lab/lab.ts';
import { DEBUG, type Joins, measureJoins, PATIENT } from './agents.ts';
import { round } from './statistics.ts';

/** The free memory that is required for each agent. An agent takes half of it; the rest is for other processes. */
const BYTES_PER_AGENT: number = 200 << 20;

const JOINS_AT_ONCE = 6;

export interface Convergence extends Joins {
  readonly agents: number;
  /**
   * The time from `init` on the first host until all hosts but the last have joined. The three voters start one after
   * the other, and the rest join several at a time.
   */
  readonly allJoinedMs: number;
}

/** Measures a cluster of `agents` hosts; null if the machine has too little free memory for them. */
export async function measureConvergence(agents: number, rounds: number): Promise<Convergence | null> {
  if (freemem() < agents * BYTES_PER_AGENT) return null;
  await using lab = await Lab.createPlain();
  const l2 = await lab.l2('x');
  const hosts = [];
  for (let number = 1; number <= agents; number++)
    hosts.push(await lab.host(`h${number}`, { l2, address: `10.99.1.${number}/24` }));
  const last = hosts.pop();
  if (last === undefined) throw new Error('one host joins');
  const start = performance.now();
  const cluster = await startVoters(hosts.slice(0, 3), [], DEBUG);
  const [first] = cluster.agents;
  if (first === undefined) throw new Error('somebody is there before');
  const others = hosts.slice(3).map((host) => new Agent(host));
  for (let joined = 0; joined < others.length; joined += JOINS_AT_ONCE) {
    const some = others.slice(joined, joined + JOINS_AT_ONCE);
    await Promise.all(some.map((other) => other.join(cluster.token, [first.host.address], PATIENT)));
  }
  const allJoinedMs = round(performance.now() - start);
  const whole = { ...cluster, agents: [...cluster.agents, ...others] };
  return { agents, allJoinedMs, ...(await measureJoins(whole, new Agent(last), rounds)) };
}
