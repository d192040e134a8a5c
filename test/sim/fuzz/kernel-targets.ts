/** Fuzz targets for netlink and raw sockets. Their bytes come from the kernel, but others can choose many of them. */

import {
  decodeProbe,
  encodeProbe,
  PROBE_BYTES,
  signProbe,
} from '../../../src/dataplane/endpoints/probe-codec.ts';
import { decodeAgentProbe, encodeAgentProbe } from '../../../src/dataplane/paths/agent-probe-codec.ts';
import { readDatagram as readUdp, writeDatagram } from '../../../src/lib/net/datagram.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { localMac } from '../../../src/lib/net/mac.ts';
import { decodeReply, encodeRequest } from '../../../src/linux/icmp/echo.ts';
import type { Op } from '../../../src/linux/kernel.ts';
import { decodeError, MessageWriter } from '../../../src/linux/netlink/codec.ts';
import {
  decodeAddress,
  decodeLink,
  decodeNeighbour,
  decodeRoute,
  decodeRule,
} from '../../../src/linux/netlink/messages.ts';
import { requestsOf } from '../../../src/linux/netlink/routing/requests.ts';
import { parseMessages } from '../../../src/linux/netlink/structs.ts';
import { readQuestion, reverseAddress, writeAnswer } from '../../../src/services/dns/resolve/message.ts';
import { isLengthError } from '../../support/netlink-errors.ts';
import { query } from '../../support/samples/dns-query.ts';
import { type Target, throwing } from './target.ts';

const device = {
  name: 'flannel.1',
  vni: 77,
  port: 4789,
  local: toIp('10.99.1.11'),
  mtu: 1450,
  mac: localMac(Uint8Array.of(2, 1, 2, 3, 4, 5)),
  learning: true,
  gbp: true,
};
const OPS: readonly Op[] = [
  { kind: 'device-create', device, alias: 'tsflannel:x' },
  { kind: 'device-change', device, alias: 'x', setMac: true },
];

const datagrams = OPS.map((op) => {
  const writer = new MessageWriter();
  for (const { type, flags, write } of requestsOf(op, () => 7) ?? []) {
    writer.begin(type, flags, 1);
    write(writer);
    writer.end();
  }
  return Buffer.from(writer.bytes());
});

const QUERIES = ['web', 'web.host-b', '2.2.5.10.in-addr.arpa'].map((name) =>
  writeDatagram({
    from: toIp('10.5.1.2'),
    fromPort: 4_000,
    to: toIp('10.99.1.1'),
    toPort: 53,
    payload: query(name, name.endsWith('arpa') ? 12 : 1, { ednsBytes: 1_232 }),
  }),
);

const PROBE_KEY = { id: '0123456789abcdef', secret: Buffer.alloc(32, 7) };
const PROBES = [null, { ip: toIp('203.0.113.1'), port: 51_820 }, { ip: toIp('2001:db8::1'), port: 9 }].map(
  (endpoint) => encodeProbe({ type: endpoint ? 'reply' : 'probe', id: 2 ** 50, endpoint }, PROBE_KEY),
);

/** Gives every message to every decoder, because a message's type can be wrong as well. */
function readDatagram(datagram: Buffer): void {
  for (const message of parseMessages(datagram)) {
    for (const decode of [decodeLink, decodeAddress, decodeRoute, decodeRule, decodeNeighbour]) {
      try {
        decode(message.data);
      } catch (error) {
        if (!isLengthError(error)) throw error;
      }
    }
    decodeError(message);
  }
}

export const KERNEL_TARGETS: readonly Target[] = [
  {
    name: 'netlink datagram',
    corpus: datagrams,
    run: (input) => {
      try {
        readDatagram(input);
      } catch (error) {
        if (!isLengthError(error)) throw error;
      }
    },
  },
  throwing('endpoint probe', PROBES, (input) => decodeProbe(input, PROBE_KEY.secret), [], {
    encode: (message) => (message === null ? Buffer.alloc(0) : encodeProbe(message, PROBE_KEY)),
    repair: (input) =>
      input.length === PROBE_BYTES ? signProbe(Buffer.from(input), PROBE_KEY.secret) : input,
  }),
  throwing(
    'agent probe',
    [encodeAgentProbe(4, { type: 'request', sequence: 3, nonce: Buffer.alloc(16, 9), length: 84 })],
    (input) => decodeAgentProbe(4, input),
    [],
  ),
  throwing('DNS query in a logged packet', QUERIES, answerPacket, []),
  ...([4, 6] as const).map((family) =>
    throwing(
      `echo reply, IPv${family}`,
      [
        Buffer.concat([
          Buffer.alloc(family === 4 ? 20 : 0, 0x45),
          reply(
            encodeRequest(family, { identifier: 7, sequence: 3, nonce: Buffer.alloc(16, 9), length: 84 }),
            family,
          ),
        ]),
      ],
      (input) => decodeReply(family, input),
      [],
    ),
  ),
];

function answerPacket(packet: Buffer): void {
  const datagram = readUdp(packet);
  const question = datagram && readQuestion(datagram.payload);
  if (datagram === null || question === null) return;
  const addresses = [reverseAddress(question.name) ?? datagram.from];
  writeAnswer(datagram.payload, question, { kind: 'addresses', addresses });
}

function reply(request: Buffer, family: 4 | 6): Buffer {
  request[0] = family === 4 ? 0 : 129;
  return request;
}
