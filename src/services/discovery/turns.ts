/** Lets the clients of all discovery sockets take turns: one for each pass of the event loop, within a share of a core. */
import { setTimeout as delay, setImmediate } from 'node:timers/promises';
import { CpuBudget } from '../../lib/cpu-budget.ts';

/** The burst lets Traefik inspect 2,000 containers without a pause. */
const budget = new CpuBudget({ share: 0.25, burstMs: 1_000 });
let previous: Promise<unknown> = Promise.resolve();

/** Resolves when a short piece of work may be done for this client. One that has gone costs no turn. */
export function takeTurn(client: { readonly destroyed: boolean }): Promise<unknown> {
  const begun = previous.then(() => (budget.waitMs > 0 && !client.destroyed ? delay(budget.waitMs) : null));
  previous = begun.then(() => (client.destroyed ? null : budget.charge(() => setImmediate())));
  return begun;
}
