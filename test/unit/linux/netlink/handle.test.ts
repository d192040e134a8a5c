import { expect, test } from 'vitest';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { NetlinkHandle } from '../../../../src/linux/netlink/handle.ts';
import { NETLINK_ROUTE } from '../../../../src/linux/netlink/socket.ts';

test('netlink responses are still matched after the sequence number wraps around', async () => {
  const handle = new NetlinkHandle(NETLINK_ROUTE, 2 ** 32 - 2);
  try {
    for (let i = 0; i < 3; i++) {
      expect((await handle.links()).map(({ name }) => name)).toContain('lo');
      expect(await handle.lookup(toIp('127.0.0.1'))).not.toBeNull();
    }
  } finally {
    handle.close();
  }
});
