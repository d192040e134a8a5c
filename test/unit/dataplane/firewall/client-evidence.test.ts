/** Which connection gets a conntrack entry after the rules have dropped its packet, by the sockets of its ends. */
import { expect, test } from 'vitest';
import { neededEntry } from '../../../../src/dataplane/firewall/mid-stream/client-evidence.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { CT_STATUS, IP_PROTOCOL, reversed } from '../../../../src/linux/netlink/conntrack/conntrack.ts';
import { TcpSockets } from '../../../../src/linux/proc/tcp-sockets.ts';

/** Its ports suggest that the sender is the server. */
const packet = {
  protocol: IP_PROTOCOL.tcp,
  src: toIp('10.0.0.1'),
  dst: toIp('10.0.0.2'),
  srcPort: 0x320,
  dstPort: 0xc383,
};
const SENDER = '0100000A:0320';
const RECIPIENT = '0200000A:C383';

function socketsOf(state: string, local: string, remote: string): TcpSockets {
  const sockets = new TcpSockets();
  sockets.add(`   0: ${local} ${remote} ${state === 'connecting' ? '02' : '01'} `);
  if (state === 'listening') sockets.add(`   1: ${local} 00000000:0000 0A `);
  if (state === 'listening on loopback') sockets.add(`   1: 0100007F${local.slice(8)} 00000000:0000 0A `);
  return sockets;
}

test.each([
  ['connected', 'listening', 'sender', 'sender'],
  ['listening on loopback', 'listening', 'sender', 'sender'],
  ['listening', 'connected', 'nobody', 'recipient'],
  ['listening', 'listening', 'nobody', 'nobody'],
  ['connected', 'connected', 'nobody', 'nobody'],
  ['connecting', 'listening', 'nobody', 'nobody'],
  ['connected', 'remote', 'nobody', 'sender'],
  ['remote', 'connected', 'nobody', 'recipient'],
  ['remote', 'listening', 'nobody', 'sender'],
  ['remote', 'remote', 'nobody', 'nobody'],
])(
  'with a sender that is %s and a recipient that is %s, the client is: %s, and under a policy: %s',
  (sender, recipient, ...expected) => {
    const sockets = new Map();
    if (sender !== 'remote') sockets.set(packet.src, socketsOf(sender, SENDER, RECIPIENT));
    if (recipient !== 'remote') sockets.set(packet.dst, socketsOf(recipient, RECIPIENT, SENDER));
    const clients = [false, true].map((isUnderPolicy) => {
      const entry = neededEntry({ packet, isUnderPolicy, opener: null }, null, sockets);
      if (entry === null) return 'nobody';
      return entry.src === packet.src ? 'sender' : 'recipient';
    });
    expect(clients).toEqual(expected);
  },
);

test.each([
  ['is reversed', 0, reversed(packet)],
  ['stays under source NAT, which a new entry would lose', CT_STATUS.srcNat, null],
  ['stays under destination NAT, which a new entry would lose', CT_STATUS.dstNat, null],
])('an entry that has the server as its client %s', (_, status, expected) => {
  const sockets = new Map([
    [packet.src, socketsOf('listening', SENDER, RECIPIENT)],
    [packet.dst, socketsOf('connected', RECIPIENT, SENDER)],
  ]);
  const entry = { original: packet, reply: reversed(packet), status, timeout: 300, tcpState: null };
  expect(neededEntry({ packet, isUnderPolicy: true, opener: null }, entry, sockets)).toEqual(expected);
});
