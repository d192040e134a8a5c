import { describe, expect, test } from 'vitest';
import { run } from '../../support/command.ts';
import { kernelContract } from '../../support/kernel-contract.ts';
import { kernelOf, loneHost } from '../../support/lab/kernel-hosts.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { addressOf } from '../../support/samples/dual-stack.ts';

describe.each([4, 6] as const)('the real kernel, IPv%i', (family) => {
  let lab: Lab;
  let hosts = 0;

  useLab(async (made) => {
    lab = made;
  });

  test('a host that never had a route lists no routes', async () => {
    const bare = await lab.namespace('bare');
    const holder = bare.start(['unshare', '--net', 'sh', '-c', 'echo made; exec sleep infinity']);
    await holder.until(() => holder.stdout || undefined, 'it had a namespace');
    // This namespace takes the place of the lab's, whose loopback is up and has routes.
    await run(['ip', 'netns', 'delete', bare.netns]);
    await run(['ip', 'netns', 'attach', bare.netns, `${holder.pid}`]);
    await using kernel = kernelOf(bare);
    expect(await kernel.defaultRoutes()).toEqual([]);
  });

  kernelContract(family, async () => {
    const host = await loneHost(await lab.namespace(`h${hosts++}`));
    const kernel = kernelOf(host);
    return {
      kernel,
      setDown: (iface) => host.ip(`link set ${iface} down`),
      deleteLink: (iface) => host.ip(`link delete ${iface}`),
      addForeignRoute: (dst, metric) =>
        host.ip(`route add ${dst} via ${addressOf(family, 99)} metric ${metric}`),
      deleteRoute: (dst, metric) => host.ip(`route delete ${dst} metric ${metric}`),
      deleteAddress: (iface, address) => host.ip(`address delete ${address} dev ${iface}`),
      close: () => kernel.close(),
    };
  });
});
