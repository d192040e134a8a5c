import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { Op } from '../../../../src/linux/kernel.ts';
import {
  decodeError,
  type Message,
  MessageWriter,
  type Request,
} from '../../../../src/linux/netlink/codec.ts';
import {
  ADDRESS_BYTES,
  decodeAddress,
  decodeLink,
  decodeNeighbour,
  decodeRoute,
  LINK_BYTES,
  NEIGHBOUR_BYTES,
  ROUTE_BYTES,
} from '../../../../src/linux/netlink/messages.ts';
import { requestsOf } from '../../../../src/linux/netlink/routing/requests.ts';
import { parseMessages } from '../../../../src/linux/netlink/structs.ts';
import { isLengthError } from '../../../support/netlink-errors.ts';
import { route, vxlanDevice } from '../../../support/samples/kernel.ts';
import { bytesUpTo } from '../../../support/samples/random-bytes.ts';

const device = vxlanDevice({ vni: 77, port: 4789, learning: true, gbp: true });
const fullRoute = route('10.5.2.0/24', '10.5.2.0', { onlink: true, src: toIp('10.5.1.0'), mtu: 1400 });

/** Writes a message and reads it back. */
function message(request: Request | undefined): Message {
  const writer = new MessageWriter();
  if (request !== undefined) writer.request(request, 1);
  const [read] = parseMessages(writer.bytes());
  if (read === undefined) throw new Error('no message');
  return read;
}

/** The payload of one of the messages of an operation. */
function payloadOf(op: Op, place = 0): Buffer {
  return message(requestsOf(op, () => 7)?.[place]).data;
}

describe('netlink messages encode and decode', () => {
  test('a device that is created, then marked and brought up', () => {
    const op: Op = { kind: 'device-create', device, alias: 'tsflannel:x' };
    const [made, setUp] = [payloadOf(op, 0), payloadOf(op, 1)];
    const { name, vni, port, local, mtu, mac, learning, gbp } = device;
    const vxlan = { vni, port, local, learning, gbp, lower: null, plain: true };
    expect(decodeLink(made)).toMatchObject({ name, mtu, mac, kind: 'vxlan', up: false, alias: null, vxlan });
    expect(decodeLink(setUp)).toMatchObject({
      name,
      mtu,
      mac: null,
      kind: null,
      up: true,
      alias: 'tsflannel:x',
    });
  });

  test('a VXLAN update without the attributes that the kernel cannot change', () => {
    const changed = payloadOf({ kind: 'device-change', device, alias: 'x', setMac: false });
    expect(decodeLink(changed).vxlan).toMatchObject({ port: 0, gbp: false, vni: 77 });
  });

  test('an address with its label', () => {
    const address = { iface: 'lo', address: toCidr('10.5.1.0/32') };
    expect(decodeAddress(payloadOf({ kind: 'address-add', address, marked: true }))).toMatchObject({
      index: 7,
      ip: '10.5.1.0',
      prefixLength: 32,
      label: 'lo:tsflannel',
      scope: 'global',
    });
  });

  test('a route with all attributes', () => {
    expect(decodeRoute(payloadOf({ kind: 'route-add', route: fullRoute }))).toEqual({
      family: 4,
      table: 254,
      protocol: 139,
      type: 1,
      flags: 4,
      dst: '10.5.2.0/24',
      gateway: '10.5.2.0',
      index: 7,
      src: '10.5.1.0',
      tos: 0,
      metric: 6473,
      mtu: 1400,
      plain: true,
    });
  });

  test('a neighbour and an FDB entry', () => {
    const neighbour = { iface: 'flannel.1', ip: toIp('10.5.2.0'), mac: device.mac };
    expect(decodeNeighbour(payloadOf({ kind: 'neighbour-set', neighbour }))).toMatchObject({
      family: 2,
      index: 7,
      state: 0x80,
      ip: '10.5.2.0',
      mac: device.mac,
      plain: true,
    });
    const entry = { iface: 'flannel.1', dst: toIp('10.99.2.14'), mac: device.mac };
    expect(decodeNeighbour(payloadOf({ kind: 'fdb-set', entry }))).toMatchObject({
      family: 7,
      index: 7,
      state: 0x80,
      flags: 2,
      ip: '10.99.2.14',
      mac: device.mac,
    });
  });

  test('no message for an operation on a missing interface', () => {
    const neighbour = { iface: 'gone0', ip: toIp('10.5.2.0'), mac: device.mac };
    expect(requestsOf({ kind: 'neighbour-set', neighbour }, () => undefined)).toBeNull();
  });
});

describe('unexpected netlink input', () => {
  const neighbour = { iface: 'flannel.1', ip: toIp('10.5.2.0'), mac: device.mac };
  const address = { iface: 'lo', address: toCidr('10.5.1.0/32') };

  /** The decoded value, or `rejected` for an error about a length. Any other error fails the test. */
  function outcome(decode: (data: Buffer) => unknown, data: Buffer): unknown {
    try {
      return decode(data);
    } catch (error) {
      if (isLengthError(error)) return 'rejected';
      throw error;
    }
  }

  /** Whether the message ends within its header or within an attribute. */
  function isTruncated(data: Buffer, headerBytes: number): boolean {
    let end = headerBytes;
    for (let at = end; at < data.length; at = (end + 3) & ~3)
      end = at + (at + 4 > data.length ? 4 : Math.max(4, data.readUInt16LE(at)));
    return end > data.length;
  }

  test.each([
    ['link', decodeLink, LINK_BYTES, { kind: 'device-create', device, alias: 'x' }],
    ['address', decodeAddress, ADDRESS_BYTES, { kind: 'address-add', address, marked: true }],
    ['route', decodeRoute, ROUTE_BYTES, { kind: 'route-add', route: fullRoute }],
    ['neighbour', decodeNeighbour, NEIGHBOUR_BYTES, { kind: 'neighbour-set', neighbour }],
  ] as const)(
    'a damaged %s is decoded or rejected, and never read past its end',
    async (_, decode, headerBytes, op) => {
      const whole = payloadOf(op);
      // The first byte is the address family: with another one, a message is ignored unread.
      const changes = fc.array(fc.tuple(fc.integer({ min: 1, max: whole.length - 1 }), fc.nat(255)), {
        maxLength: 3,
      });
      const length = fc.oneof(fc.constant(whole.length), fc.nat(whole.length));
      const seen = new Set<boolean>();
      await fc.assert(
        fc.property(changes, length, (changed, end) => {
          const damaged = Buffer.from(whole);
          for (const [at, value] of changed) damaged[at] = value;
          // Messages are views of one receive buffer, so the bytes behind a message exist, and must not matter.
          const followedBy = (fill: number): Buffer =>
            Buffer.alloc(whole.length + 64, fill)
              .fill(damaged, 0, end)
              .subarray(0, end);
          const result = outcome(decode, followedBy(0));
          expect(outcome(decode, followedBy(0xff))).toEqual(result);
          if (end > headerBytes && isTruncated(followedBy(0), headerBytes)) expect(result).toBe('rejected');
          seen.add(result === 'rejected');
        }),
        { numRuns: 1_000 },
      );
      expect(seen).toEqual(new Set([true, false]));
    },
  );

  test('a route truncated at any byte never gives a wrong destination', () => {
    const whole = payloadOf({ kind: 'route-add', route: fullRoute });
    // The destination is the second attribute and ends at byte 28. Whatever follows it may be missing.
    for (let length = 21; length < 28; length++)
      expect(() => decodeRoute(whole.subarray(0, length))).toThrow(/not an attribute/);
    expect(decodeRoute(whole.subarray(0, 28))?.dst).toBe('10.5.2.0/24');
  });

  test('a known link attribute of the wrong length is rejected, and an unknown one is skipped', () => {
    const link = (type: number, bytes: number): Buffer => {
      const write = (writer: MessageWriter): void => {
        writer.zeros(16);
        writer.attribute(type, new Uint8Array(bytes));
      };
      return message({ type: 16, flags: 0, write }).data;
    };
    expect(() => decodeLink(link(4, 8))).toThrow(/length/);
    expect(decodeLink(link(23, 500))).toMatchObject({ name: '', mtu: 0 });
    expect(decodeLink(link(1, 20))).toMatchObject({ mac: null });
  });

  test.each([
    // One `struct rtnexthop`: its length, its flags and its interface.
    ['several next hops', 9, Uint32Array.of(8, 1)],
    ['an encapsulation', 22, Uint32Array.of(1)],
    ['a next hop object', 30, Uint32Array.of(1)],
  ])('a route with %s is not classified as a plain route', (_, type, value) => {
    const write = (writer: MessageWriter): void => {
      writer.u8x4(2, 0, 0, 0);
      writer.u8x4(254, 139, 0, 1);
      writer.u32(0);
      writer.attribute(type, new Uint8Array(value.buffer));
    };
    expect(decodeRoute(message({ type: 24, flags: 0, write }).data)).toMatchObject({
      dst: '0.0.0.0/0',
      plain: false,
    });
  });
});

describe('a netlink error message', () => {
  function answer(flags: number, echoed: number, writeRest: Request['write']): Message {
    const write = (writer: MessageWriter): void => {
      writer.u32(0x1_0000_0000 - 101);
      writer.u32(16 + echoed);
      writer.zeros(12);
      writeRest(writer);
    };
    return message({ type: 2, flags, write });
  }

  test('has its error number and, if present, its text', () => {
    expect(decodeError(answer(0, 0, () => undefined))).toEqual({ errno: 101, text: null });
    const capped = answer(0x300, 40, (writer) => writer.attributeText(1, 'Nexthop has invalid gateway'));
    expect(decodeError(capped)).toEqual({ errno: 101, text: 'Nexthop has invalid gateway' });
  });

  test('is found after a fully echoed request', () => {
    const whole = answer(0x200, 40, (writer) => {
      writer.zeros(40);
      writer.attributeText(1, 'no');
    });
    expect(decodeError(whole)).toEqual({ errno: 101, text: 'no' });
  });

  test('is rejected if truncated', () => {
    expect(() => decodeError({ type: 2, flags: 0, seq: 1, port: 0, data: Buffer.alloc(10) })).toThrow(
      /message length/,
    );
  });
});

test('a batch of netlink messages is decoded message by message', async () => {
  await fc.assert(
    fc.property(fc.array(bytesUpTo(600), { maxLength: 60 }), (payloads) => {
      const writer = new MessageWriter();
      for (const [seq, payload] of payloads.entries()) {
        writer.begin(24, 1, seq);
        writer.attribute(5, payload);
        writer.end();
      }
      const read = parseMessages(writer.bytes());
      expect(read.map(({ seq }) => seq)).toEqual(payloads.map((_, seq) => seq));
      expect(read.map(({ data }) => [...data.subarray(4, 4 + data.readUInt16LE(0) - 4)])).toEqual(
        payloads.map((payload) => [...payload]),
      );
    }),
  );
});

test('a netlink attribute stays intact when the buffer has to grow, as with hundreds of IPv6 routes', () => {
  const writer = new MessageWriter();
  for (let count = 1; count <= 4_000; count++) {
    const address = Buffer.alloc(16, count);
    writer.attribute(1, address);
    expect(writer.bytes().subarray(-16).equals(address)).toBe(true);
  }
});
