/**
 * Schedules the work for the clients of all discovery sockets. It shares the event loop with the rest of the agent, so
 * clients take turns: one for each pass of the loop, within a share of a core.
 */
import { setTimeout as delay, setImmediate } from 'node:timers/promises';
import { CpuBudget } from '../../lib/async/cpu-budget.ts';

interface Client {
  readonly destroyed: boolean;
}

/** The CPU budget of all clients. The burst lets Traefik inspect 2,000 containers without a pause. */
const budget = new CpuBudget({ share: 0.25, burstMs: 1_000 });
let lastTurnEnded: Promise<void> = Promise.resolve();

/**
 * Resolves when a short piece of work may be done for this client. A client that has disconnected needs no work, and so
 * uses no turn.
 */
export function takeTurn(client: Client): Promise<void> {
  const begun = lastTurnEnded.then(() => waitForBudget(client));
  lastTurnEnded = begun.then(() => chargeTurn(client));
  return begun;
}

async function waitForBudget(client: Client): Promise<void> {
  if (client.destroyed) return;
  if (budget.waitMs > 0) await delay(budget.waitMs);
}

/** Charges a client's work to the budget. That work runs between now and the next pass of the event loop. */
async function chargeTurn(client: Client): Promise<void> {
  if (client.destroyed) return;
  await budget.charge(() => setImmediate());
}
