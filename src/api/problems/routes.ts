/** Problems of this host's routes and network devices. */

import { define, list } from './definition.ts';

/** `destinations` may be empty: `status` only counts routes, and `doctor` names them. */
const ROUTES = { count: 1, desired: 4, destinations: ['10.5.2.0/24'] as readonly string[] };

export const ROUTE_PROBLEMS = {
  'foreign-route': define({
    title: "Foreign route overrides tsflannel's",
    severity: 'error',
    check: 'D01',
    examples: [ROUTES],
    text: ({ count, desired, destinations }) =>
      `Routes of other programs override ${count} of tsflannel's ${desired} routes${named(destinations)}.`,
    fix: () => 'Find them with "tsflannel routes" and remove them; the agent then adds its own at once.',
  }),
  'route-missing': define({
    title: 'Route is missing',
    severity: 'error',
    check: 'D01',
    repair: 'resync',
    examples: [ROUTES],
    text: ({ count, desired, destinations }) =>
      `${count} of ${desired} routes are not in the kernel${named(destinations)}.`,
    fix: () => 'List them with "tsflannel routes". The agent keeps trying, and its log has the reason.',
  }),
};

function named(destinations: readonly string[]): string {
  return destinations.length === 0 ? '' : `: ${list(destinations)}`;
}
