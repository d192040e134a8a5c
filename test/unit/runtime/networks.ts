/** Networks of a Docker engine for unit tests. */

import { toCidr } from '../../../src/lib/net/cidr.ts';
import type { EngineNetwork } from '../../../src/runtime/engine/engine.ts';

/** A bridge network of an engine, without options, labels or containers unless `more` has some. */
export function network(
  name: string,
  subnets: readonly string[],
  more: Partial<EngineNetwork> = {},
): EngineNetwork {
  return {
    id: `id-of-${name}`,
    name,
    driver: 'bridge',
    device: `br-${name}`,
    subnets: subnets.map(toCidr),
    ipv6: false,
    options: {},
    labels: {},
    containers: [],
    ...more,
  };
}
