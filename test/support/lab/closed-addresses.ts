/** Waits out the seconds for which a reused address refuses other hosts. */
import { until } from '../eventually.ts';
import type { Namespace } from './namespace.ts';

const CLOSURE = /chain tsf-held \{\s+ip6? daddr .* saddr /;

/** Waits until a host closes none of its addresses. Its agent must already know the addresses' present owners. */
export function addressesOpen(host: Namespace): Promise<void> {
  return until(
    `${host.name} has opened its reused addresses`,
    async () => !CLOSURE.test(await host.run(['nft', 'list ruleset inet'])),
  );
}
