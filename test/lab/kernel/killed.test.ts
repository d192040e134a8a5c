import { describe } from 'vitest';
import { killedAnywhere } from '../../support/killed.ts';
import { kernelOf, loneHost } from '../../support/lab/kernel-hosts.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { useLab } from '../../support/lab/use-lab.ts';

describe('an agent that is killed, on the real kernel', () => {
  let host: Namespace;

  useLab(async (lab) => {
    const second = ['address add 10.99.1.77/24 dev eth0', 'address add fd00:99:1::77/64 dev eth0 nodad'];
    host = await loneHost(await lab.namespace('a'), second);
  });

  // Deleting a real device is slow. The unit test kills at every operation, on the kernel in memory.
  killedAnywhere(
    process.env['TSFLANNEL_TEST_LONG'] === '1' ? 'every operation' : 'every kind of operation',
    () => {
      const kernel = kernelOf(host);
      return {
        kernel,
        makeUnmarked: ({ name, mac, mtu, vni, port, local }) =>
          host.ip(
            `link add ${name} address ${mac} mtu ${mtu} type vxlan id ${vni} dstport ${port} local ${local} nolearning`,
          ),
        close: () => kernel.close(),
      };
    },
  );
});
