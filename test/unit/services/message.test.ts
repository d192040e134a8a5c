import { createSocket } from 'node:dgram';
import { Resolver } from 'node:dns/promises';
import { once } from 'node:events';
import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { readDatagram, writeDatagram } from '../../../src/lib/net/datagram.ts';
import { ipAdd, parseIp, toIp } from '../../../src/lib/net/ip.ts';
import { parseResolverSettings } from '../../../src/runtime/containers/resolver-settings.ts';
import {
  type Answer,
  readQuestion,
  reverseAddress,
  reverseName,
  writeAnswer,
} from '../../../src/services/dns/resolve/message.ts';
import { query } from '../../support/samples/dns-query.ts';

const WEB: Answer = { kind: 'addresses', addresses: ['10.2.1.2', 'fd00:2::2', '10.2.2.2'].map(toIp) };
const MANY: Answer = {
  kind: 'addresses',
  addresses: Array.from({ length: 400 }, (_, n) => ipAdd(toIp('10.2.0.0'), n)),
};
const ip = fc.oneof(fc.ipV4(), fc.ipV6()).map((text) => parseIp(text) ?? toIp('::'));

function respond(message: Buffer, answer: Answer): Buffer {
  const question = readQuestion(message);
  return question === null ? Buffer.alloc(0) : writeAnswer(message, question, answer);
}

/** Sends queries with c-ares to a server that always gives `answer`. */
async function ask<T>(answer: Answer, send: (resolver: Resolver) => Promise<T>): Promise<T> {
  const server = createSocket('udp4');
  server.on('message', (message, client) =>
    server.send(respond(message, answer), client.port, client.address),
  );
  server.bind(0, '127.0.0.1');
  await once(server, 'listening');
  try {
    const resolver = new Resolver({ timeout: 2_000, tries: 1 });
    resolver.setServers([`127.0.0.1:${server.address().port}`]);
    return await send(resolver);
  } finally {
    server.close();
  }
}

describe('DNS responses', () => {
  test('are understood by a resolver library', async () => {
    expect(await ask(WEB, (dns) => dns.resolve4('web', { ttl: true }))).toEqual([
      { address: '10.2.1.2', ttl: 1 },
      { address: '10.2.2.2', ttl: 1 },
    ]);
    expect(await ask(WEB, (dns) => dns.resolve6('WEB'))).toEqual(['fd00:2::2']);
    const name = 'web.a.tsflannel.internal';
    expect(await ask({ kind: 'name', name }, (dns) => dns.reverse('10.2.1.2'))).toEqual([name]);
  });

  test.each<[Answer, string]>([
    [WEB, 'ENODATA'],
    [{ kind: 'no such name' }, 'ENOTFOUND'],
    [{ kind: 'failure' }, 'ESERVFAIL'],
  ])(
    'without records distinguish a missing type, a missing name and a server failure',
    async (answer, code) => {
      await expect(ask(answer, (dns) => dns.resolveMx('web'))).rejects.toMatchObject({ code });
    },
  );

  test.each([
    ['db', '\0'],
    ['db.tsflannel.internal', '\ttsflannel\binternal\0'],
  ])('that deny %s have a SOA record which limits caching to a second', (name, owner) => {
    const asked = query(name, 1);
    const response = respond(asked, { kind: 'no such name' });
    const record = response.subarray(asked.length + owner.length);
    expect([
      response.readUInt16BE(8),
      response.toString('latin1', asked.length, asked.length + owner.length),
    ]).toEqual([1, owner]);
    const [type, ttl, length, minimum] = [
      record.readUInt16BE(0),
      record.readUInt32BE(4),
      record.readUInt16BE(8),
      record.readUInt32BE(record.length - 4),
    ];
    expect({ type, ttl, length, minimum }).toEqual({
      type: 6,
      ttl: 1,
      length: record.length - 10,
      minimum: 1,
    });
  });

  test("echo the query's id and letter case, and have an EDNS record only if the query has one", () => {
    const asked = query('WeB', 1, { id: 0xabcd, ednsBytes: 1_232 });
    const response = respond(asked, WEB);
    expect(response.subarray(0, 2)).toEqual(asked.subarray(0, 2));
    expect(response.subarray(12, 21)).toEqual(asked.subarray(12, 21));
    expect([response.readUInt16BE(10), response.at(-9)]).toEqual([1, 41]);
    expect(respond(query('web', 1), WEB).readUInt16BE(10)).toBe(0);
  });

  const [CLIENT, SERVER] = ['c1'.repeat(8), '5e'.repeat(16)];
  const withOptions = (hex: string): Buffer => {
    const options = Buffer.from(hex.replaceAll(' ', ''), 'hex');
    const plain = query('web', 1, { ednsBytes: 512 });
    return Buffer.concat([plain.subarray(0, -1), Buffer.of(options.length), options]);
  };

  test.each([
    ['a client cookie', `000a 0008 ${CLIENT}`, `000c000a0008${CLIENT}`],
    [
      'a whole cookie after another option',
      `000c 0001 00 000a 0018 ${CLIENT}${SERVER}`,
      `001c000a0018${CLIENT}${SERVER}`,
    ],
    ['no cookie that is cut short', `000a 0018 ${CLIENT}`, '0000'],
    ['no cookie that is too long', `000a 0038 ${CLIENT}${SERVER.repeat(3)}`, '0000'],
    ['no other option', `000c 0008 ${CLIENT}`, '0000'],
  ])('return %s', (_, options, returned) => {
    for (const answer of [MANY, { kind: 'no such name' }, { kind: 'failure' }] as const) {
      const response = respond(withOptions(options), answer);
      expect(response.toString('hex')).toMatch(new RegExp(`00002904d000000000${returned}$`));
      expect(response.length).toBeLessThanOrEqual(512);
    }
  });

  test.each([
    [null, 512],
    [100, 512],
    [1_232, 1_232],
    [65_535, 4_096],
  ])(
    'to a client with the EDNS size %s fill %i bytes, and are not marked as truncated',
    (ednsBytes, bytes) => {
      const response = respond(query('x', 1, { ednsBytes }), MANY);
      expect(bytes - response.length).toBeGreaterThanOrEqual(0);
      expect(bytes - response.length).toBeLessThan(16);
      expect(response.readUInt8(2) & 0x02).toBe(0);
    },
  );

  test('echo the question section of any parsable query', async () => {
    const mutated = fc
      .tuple(fc.nat(40), fc.nat(255))
      .map(([at, byte]) =>
        query('web.b', 1, { ednsBytes: 512 }).fill(byte, Math.min(at, 33), Math.min(at, 33) + 1),
      );
    await fc.assert(
      fc.property(mutated, (asked) => {
        const { end = 0 } = readQuestion(asked) ?? {};
        expect(respond(asked, MANY).subarray(12, end)).toEqual(asked.subarray(12, end));
      }),
    );
  });
});

test('reverse names are those of RFC 1035 and RFC 3596', async () => {
  expect(reverseAddress('2.1.2.10.in-addr.arpa')).toBe('10.2.1.2');
  expect(reverseAddress(`2.${'0.'.repeat(23)}2.0.0.0.0.0.d.f.ip6.arpa`)).toBe('fd00:2::2');
  expect(reverseAddress('300.1.2.10.in-addr.arpa')).toBeNull();
  await fc.assert(fc.property(ip, (address) => reverseAddress(reverseName(address)) === address));
});

describe('UDP datagrams', () => {
  const port = fc.integer({ min: 0, max: 0xffff });

  test('are read as they were written', async () => {
    await fc.assert(
      fc.property(
        ip,
        ip,
        port,
        port,
        fc.uint8Array({ maxLength: 99, size: 'max' }),
        (from, to, fromPort, toPort, bytes) => {
          fc.pre(from.includes(':') === to.includes(':'));
          const datagram = { from, to, fromPort, toPort, payload: Buffer.from(bytes) };
          expect(readDatagram(writeDatagram(datagram))).toEqual(datagram);
        },
      ),
    );
  });

  test('decode to null when truncated', () => {
    const [from, to] = [toIp('10.0.0.1'), toIp('10.0.0.2')];
    const whole = writeDatagram({ from, to, fromPort: 1, toPort: 2, payload: Buffer.from('abc') });
    for (let length = 0; length < whole.length; length++)
      expect(readDatagram(whole.subarray(0, length))).toBeNull();
  });
});

describe('resolver settings', () => {
  const conf =
    '# ndots:9\r\nnameserver 192.0.2.53\r\n nameserver fe80::1%eth0\ndomain old\nsearch LAN. corp.example . ; x\noptions edns0 ndots:2\n';

  test('are read from resolv.conf, whose last search line counts', () => {
    expect(parseResolverSettings(conf, 'damaged')).toEqual({
      resolvers: ['192.0.2.53', 'fe80::1'],
      searchDomains: ['lan', 'corp.example'],
      ndots: { option: 'ndots:2', file: '/etc/resolv.conf' },
    });
  });

  test('of daemon.json replace those of the host', () => {
    expect(parseResolverSettings(conf, '{"dns-opts": ["edns0"], "dns-search": ["."]}')).toMatchObject({
      searchDomains: [],
      ndots: null,
    });
  });
});
