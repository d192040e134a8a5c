import { expect, onTestFinished, test, vi } from 'vitest';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { NLM_F } from '../../../../src/linux/netlink/constants.ts';
import { NetlinkHandle } from '../../../../src/linux/netlink/handle.ts';
import { NETLINK_ROUTE, NetlinkSocket } from '../../../../src/linux/netlink/socket.ts';
import { becomes } from '../../../support/eventually.ts';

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

test('a list outlasts a burst of changes, and delays no lookup meanwhile', async () => {
  const { receiveAnswer } = NetlinkSocket.prototype;
  const FLAGS_AT = 6;
  let isBusy = true;
  const spy = vi.spyOn(NetlinkSocket.prototype, 'receiveAnswer');
  spy.mockImplementation(function (this: NetlinkSocket, op) {
    const datagram = receiveAnswer.call(this, op);
    if (isBusy) datagram.writeUInt16LE(datagram.readUInt16LE(FLAGS_AT) | NLM_F.dumpInterrupted, FLAGS_AT);
    return datagram;
  });
  const send = vi.spyOn(NetlinkSocket.prototype, 'send');
  const handle = new NetlinkHandle();
  onTestFinished(() => {
    handle.close();
    vi.restoreAllMocks();
  });

  const links = handle.links();
  await becomes('whether it has made eight attempts', () => send.mock.calls.length >= 8, true);
  expect(await handle.lookup(toIp('127.0.0.1'))).not.toBeNull();
  isBusy = false;
  expect((await links).map(({ name }) => name)).toContain('lo');
});
