import { describe, expect, test } from 'vitest';
import { rangesInUseHere } from '../../../src/agent/operations/networks/network-ranges.ts';
import type { RunningAgent } from '../../../src/agent/operations/operation.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { LINUX } from '../../../src/linux/system.ts';
import { kernelOf, loneHost } from '../../support/lab/kernel-hosts.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { useLab } from '../../support/lab/use-lab.ts';

describe('the ranges that a new named network must avoid', () => {
  let host: Namespace;

  useLab(async (lab) => {
    host = await loneHost(await lab.namespace('a'), [
      'route add 198.18.1.0/24 dev eth0',
      'route add 198.19.2.0/24 dev eth0 table 52',
      'route add default dev eth0 table 52',
      'route add throw 198.18.0.0/15 table 52',
    ]);
  });

  test("include the routes in a VPN's own table, but not its default route or its exceptions", async () => {
    await using kernel = kernelOf(host);
    const agent = {
      network: { system: LINUX, kernel },
      extras: { networks: { readExisting: async () => [] } },
    } as unknown as RunningAgent;
    expect(await rangesInUseHere(agent, toCidr('198.18.0.0/15'))).toEqual([
      { range: '198.18.1.0/24', by: 'the route to 198.18.1.0/24 on eth0' },
      { range: '198.19.2.0/24', by: 'the route to 198.19.2.0/24 on eth0' },
    ]);
  });
});
