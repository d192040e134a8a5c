/**
 * Measures the data plane: programming and repair of routes, convergence of many agents, and the cost of
 * idling.
 */
import { type Convergence, measureConvergence } from './convergence.ts';
import { type IdleAgent, measureIdleAgent } from './idle-agent.ts';
import { type FirewallRepair, measureFirewallRepair, measureRepair, type Repair } from './repair.ts';
import { measureRouteProgramming, type RouteProgramming } from './route-programming.ts';

/** The durations and repetitions of the data plane's measurements. */
export interface DataPlanePlan {
  readonly programmingRounds: number;
  /** How often each kind of damage is done and repaired; there are some fifty kinds. */
  readonly repairRounds: number;
  readonly flushes: number;
  readonly agents: readonly number[];
  readonly joins: number;
  readonly settleMs: number;
  readonly idleMs: number;
}

export const WHOLE_DATA_PLANE: DataPlanePlan = {
  programmingRounds: 5,
  repairRounds: 3,
  flushes: 5,
  agents: [10],
  joins: 3,
  settleMs: 15_000,
  idleMs: 10_000,
};
export const SHORT_DATA_PLANE: DataPlanePlan = {
  programmingRounds: 3,
  repairRounds: 1,
  flushes: 3,
  agents: [3],
  joins: 3,
  settleMs: 5_000,
  idleMs: 10_000,
};

export interface DataPlaneFigures {
  readonly routeProgramming: Part<RouteProgramming>;
  readonly repair: Part<Repair>;
  readonly firewallRepair: Part<FirewallRepair>;
  readonly idle: readonly Part<IdleAgent>[];
  readonly convergence: readonly Part<Convergence | null>[];
}

/**
 * The figures of one part, or its error. After an error the other parts still run, and the benchmark exits with code 1.
 */
export type Part<T> = T | { readonly error: string };

export async function measureDataPlane(
  plan: DataPlanePlan,
  progress: (text: string) => void,
): Promise<DataPlaneFigures> {
  // Each part's figures are also printed at once, because the last part takes long and may overload the machine.
  const measure = async <T>(what: string, figures: () => Promise<T>): Promise<Part<T>> => {
    progress(what);
    const part = await figures().catch((error: unknown): Part<T> => {
      process.exitCode = 1;
      return { error: error instanceof Error ? error.message : String(error) };
    });
    progress(JSON.stringify(part));
    return part;
  };
  const idle = (peers: number): Promise<Part<IdleAgent>> =>
    measure(`an idle agent with ${peers} peers`, () => measureIdleAgent(peers, plan.settleMs, plan.idleMs));
  return {
    routeProgramming: await measure('10,000 routes', () => measureRouteProgramming(plan.programmingRounds)),
    repair: await measure('damages', () => measureRepair(plan.repairRounds)),
    firewallRepair: await measure('a flushed firewall', () => measureFirewallRepair(plan.flushes)),
    idle: [await idle(1_000)],
    convergence: await inTurn(plan.agents, (agents) =>
      measure(`convergence of ${agents} agents`, () => measureConvergence(agents, plan.joins)),
    ),
  };
}

async function inTurn<T, R>(items: readonly T[], work: (item: T) => Promise<R>): Promise<readonly R[]> {
  const results: R[] = [];
  for (const item of items) results.push(await work(item));
  return results;
}
