/** Reading logged packets on the real kernel. */
import { expect, test } from 'vitest';
import { toIp } from '../../src/lib/net/ip.ts';
import { PacketLog } from '../../src/linux/netlink/firewall/packet-log.ts';
import * as libc from '../../src/linux/syscalls/libc.ts';
import { ADDRESS_FAMILY, SOCK_DGRAM, Socket, socketAddress } from '../../src/linux/syscalls/socket.ts';
import { until } from '../support/eventually.ts';
import { inNamespace } from '../support/lab/in-namespace.ts';
import type { Namespace } from '../support/lab/namespace.ts';
import { useLab } from '../support/lab/use-lab.ts';

const GROUP = 7;
const FLOOD_PACKETS = 2_000;

let namespace: Namespace;
useLab(async (lab) => {
  namespace = await lab.namespace('a');
  const chain = `chain logged { type filter hook input priority 0; udp dport 9 log group ${GROUP} drop; }`;
  await namespace.run(['nft', `table ip test { ${chain}; }`]);
});

test('packets still arrive after a flood has overflowed the socket', async ({ onTestFinished }) => {
  const lastBytes: (number | undefined)[] = [];
  const log = inNamespace(
    namespace.netns,
    () => new PacketLog(GROUP, ({ bytes }) => lastBytes.push(bytes.at(-1)), null),
  );
  const sender = inNamespace(namespace.netns, () => Socket.open(ADDRESS_FAMILY[4], 0, SOCK_DGRAM));
  if (sender === null) throw new Error('no socket');
  onTestFinished(() => {
    log.close();
    sender.close();
  });
  sender.connect(socketAddress(toIp('127.0.0.1'), 9));
  const send = (data: Buffer): number => libc.send(sender.fd, data, data.length, 0);

  for (let count = 0; count < FLOOD_PACKETS; count++) send(Buffer.alloc(15_000));
  await until('a later packet arrives', () => {
    send(Buffer.of(1));
    return lastBytes.includes(1);
  });
  expect(lastBytes.indexOf(1)).toSatisfy((kept: number) => kept > 0 && kept < FLOOD_PACKETS);
});
