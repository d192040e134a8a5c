import { describe } from 'vitest';
import { cidrBase } from '../../../../src/lib/net/cidr.ts';
import { FAMILIES } from '../../../../src/lib/net/ip.ts';
import { FakeKernel } from '../../../support/fakes/fake-kernel.ts';
import { kernelContract } from '../../../support/kernel-contract.ts';
import { killedAnywhere } from '../../../support/killed.ts';
import { addressOf } from '../../../support/samples/dual-stack.ts';
import { foreignRoute } from '../../../support/samples/kernel.ts';

describe.each(FAMILIES)('the in-memory kernel, IPv%i', (family) => {
  kernelContract(family, async () => {
    const kernel = new FakeKernel();
    return {
      kernel,
      setDown: async (iface) => {
        kernel.setUp(iface, false);
        kernel.emit({ kind: 'link', vxlan: false, iface });
      },
      deleteLink: async (iface) => kernel.removeLink(iface),
      addForeignRoute: async (dst, metric) =>
        kernel.addRoute(foreignRoute(dst, { via: addressOf(family, 99), metric })),
      deleteRoute: async (dst, metric) => {
        kernel.routes = kernel.routes.filter((route) => route.dst !== dst || route.metric !== metric);
      },
      deleteAddress: async (iface, address) => kernel.removeAddress(iface, cidrBase(address)),
    };
  });
});

describe('an agent that is killed, on the in-memory kernel', () => {
  killedAnywhere('every operation', () => {
    const kernel = new FakeKernel();
    for (const family of FAMILIES) kernel.addAddress('eth0', addressOf(family, 77), family === 4 ? 24 : 64);
    return {
      kernel,
      makeUnmarked: (device) => {
        kernel.addVxlan(device, null);
        kernel.setUp(device.name, false);
      },
    };
  });
});
