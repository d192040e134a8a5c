import { createSocket } from 'node:dgram';
import { Resolver } from 'node:dns/promises';
import { once } from 'node:events';
import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import {
  readQuestion,
  replyTo,
  saysNameExists,
  writeAnswer,
  writeQuery,
} from '../../../src/names/message.ts';
import {
  fullNameOf,
  hostNames,
  lookUpName,
  type NamedHost,
  reverseAddress,
  toLabel,
} from '../../../src/names/names.ts';
import { readDatagram, writeDatagram } from '../../../src/names/packet.ts';
import { resolversOf } from '../../../src/names/resolvers.ts';
import { parseIp, toIp } from '../../../src/net/ip.ts';
import { query } from './query.ts';

const ips = (...addresses: string[]) => addresses.map(toIp);
const hosts: readonly NamedHost[] = [
  {
    names: hostNames('A'),
    addresses: ips('192.0.2.1'),
    containers: [
      { names: ['web', 'www'], addresses: ips('10.2.1.2', 'fd00:2::2') },
      { names: ['a'], addresses: ips('10.2.1.3') },
    ],
  },
  {
    names: hostNames('b.example.org'),
    addresses: ips('192.0.2.2'),
    containers: [{ names: ['web'], addresses: ips('10.2.2.2') }],
  },
];

describe('what a name means', () => {
  test.each([
    ['web', ['10.2.1.2', 'fd00:2::2', '10.2.2.2'], false],
    ['www', ['10.2.1.2', 'fd00:2::2'], false],
    ['b', ['192.0.2.2'], false],
    ['web.b', ['10.2.2.2'], true],
    ['web.b.example.org', ['10.2.2.2'], true],
    ['b.example.org', ['192.0.2.2'], true],
    ['web.a.tsflannel.internal', ['10.2.1.2', 'fd00:2::2'], false],
    ['b.tsflannel.internal', ['192.0.2.2'], false],
    ['nobody.tsflannel.internal', [], false],
    ['tsflannel.internal', [], false],
  ])('%s', (name, addresses, mayBePublic) => {
    expect(lookUpName(hosts, name)).toEqual({ addresses, mayBePublic });
  });

  test('a container comes before the host of the same name', () => {
    expect(lookUpName(hosts, 'a')?.addresses).toEqual(['10.2.1.3']);
  });

  test.each(['example.org', 'www.example.org', 'a.b.c', 'webb', 'internal', ''])(
    '"%s" is not ours',
    (name) => {
      expect(lookUpName(hosts, name)).toBeNull();
    },
  );

  test('an address has the full name of its container or host', () => {
    expect(fullNameOf(hosts, toIp('10.2.2.2'))).toBe('web.b.tsflannel.internal');
    expect(fullNameOf(hosts, toIp('192.0.2.1'))).toBe('a.tsflannel.internal');
    expect(fullNameOf(hosts, toIp('10.2.2.9'))).toBeNull();
  });

  test('reverse names are those of RFC 1035 and RFC 3596', () => {
    expect(reverseAddress('2.1.2.10.in-addr.arpa')).toBe('10.2.1.2');
    expect(reverseAddress(`2.${'0.'.repeat(23)}2.0.0.0.0.0.d.f.ip6.arpa`)).toBe('fd00:2::2');
    expect(reverseAddress('300.1.2.10.in-addr.arpa')).toBeNull();
  });

  test('labels are what DNS and Docker both take', () => {
    expect(['My_App-1', '_x', 'a'.repeat(63)].map(toLabel)).toEqual(['my_app-1', '_x', 'a'.repeat(63)]);
    expect(['', '-a', 'a-', 'a.b', 'ü', 'a\n', 'a'.repeat(64)].map(toLabel)).toEqual(Array(7).fill(null));
  });
});

describe('messages', () => {
  /** Asks as a program does that uses c-ares, through a server that answers as we do. */
  async function ask<T>(question: (resolver: Resolver) => Promise<T>): Promise<T> {
    const server = createSocket('udp4');
    server.on('message', (message, client) => {
      const reply = replyTo(hosts, message);
      if (reply !== null) server.send(reply.message, client.port, client.address);
    });
    server.bind(0, '127.0.0.1');
    await once(server, 'listening');
    try {
      const resolver = new Resolver({ timeout: 2_000, tries: 1 });
      resolver.setServers([`127.0.0.1:${server.address().port}`]);
      return await question(resolver);
    } finally {
      server.close();
    }
  }

  test('a resolver library understands the answers', async () => {
    expect(await ask((dns) => dns.resolve4('web', { ttl: true }))).toEqual([
      { address: '10.2.1.2', ttl: 5 },
      { address: '10.2.2.2', ttl: 5 },
    ]);
    expect(await ask((dns) => dns.resolve6('WEB'))).toEqual(['fd00:2::2']);
    expect(await ask((dns) => dns.reverse('10.2.1.2'))).toEqual(['web.a.tsflannel.internal']);
  });

  test('a name without such an address exists all the same', async () => {
    await expect(ask((dns) => dns.resolve6('b'))).rejects.toMatchObject({ code: 'ENODATA' });
    await expect(ask((dns) => dns.resolveMx('web'))).rejects.toMatchObject({ code: 'ENODATA' });
    await expect(ask((dns) => dns.resolve4('no.tsflannel.internal'))).rejects.toMatchObject({
      code: 'ENOTFOUND',
    });
  });

  test('an answer repeats the id and the question as it was written, and has an EDNS record only if the query has one', () => {
    const asked = query('WeB', 1, { id: 0xabcd, edns: true });
    const reply = replyTo(hosts, asked)?.message ?? Buffer.alloc(0);
    expect(reply.subarray(0, 2)).toEqual(asked.subarray(0, 2));
    expect(reply.subarray(12, 21)).toEqual(asked.subarray(12, 21));
    expect([reply.readUInt16BE(10), reply.at(-9)]).toEqual([1, 41]);
    expect(replyTo(hosts, query('web', 1))?.message.readUInt16BE(10)).toBe(0);
  });

  test('an answer never needs TCP, however many containers have the name', () => {
    const containers = Array.from({ length: 200 }, (_, n) => ({
      names: ['x'],
      addresses: ips(`10.2.3.${n}`),
    }));
    const reply = replyTo([{ names: ['h'], addresses: [], containers }], query('x', 1, { edns: true }));
    expect(reply?.message.length).toBeLessThanOrEqual(512);
    expect(reply?.message.readUInt16BE(6)).toBeGreaterThan(20);
  });

  test('whatever a container sends, it is an answer of at most 512 bytes to this question, or is left alone', () => {
    const bytes = fc.oneof(
      fc.uint8Array({ maxLength: 600 }),
      fc
        .tuple(
          fc.constantFrom('web', 'web.b', '2.1.2.10.in-addr.arpa'),
          fc.nat(300),
          fc.uint8Array({ maxLength: 40 }),
        )
        .map(([name, type, rest]) => Buffer.concat([query(name, type), rest])),
    );
    fc.assert(
      fc.property(bytes, (message) => {
        const asked = Buffer.from(message);
        const reply = replyTo(hosts, asked);
        if (reply === null) return;
        expect(reply.message.length).toBeLessThanOrEqual(512);
        const { end = 0 } = readQuestion(asked) ?? {};
        expect(reply.message.subarray(12, end)).toEqual(asked.subarray(12, end));
      }),
    );
  });
});

describe('datagrams', () => {
  const ip = fc.oneof(fc.ipV4(), fc.ipV6()).map((text) => parseIp(text) ?? toIp('::'));
  const port = fc.integer({ min: 0, max: 0xffff });

  test('are read as they were written', () => {
    fc.assert(
      fc.property(
        ip,
        ip,
        port,
        port,
        fc.uint8Array({ maxLength: 99 }),
        (from, to, fromPort, toPort, bytes) => {
          fc.pre(from.includes(':') === to.includes(':'));
          const datagram = { from, to, fromPort, toPort, payload: Buffer.from(bytes) };
          expect(readDatagram(writeDatagram(datagram))).toEqual(datagram);
        },
      ),
    );
  });

  test('that are cut or damaged are no datagrams, and never an error', () => {
    fc.assert(
      fc.property(fc.uint8Array({ maxLength: 80 }), (bytes) => void readDatagram(Buffer.from(bytes))),
    );
    const whole = writeDatagram({
      from: toIp('10.0.0.1'),
      to: toIp('10.0.0.2'),
      fromPort: 1,
      toPort: 2,
      payload: Buffer.from('abc'),
    });
    for (let length = 0; length < whole.length; length++)
      expect(readDatagram(whole.subarray(0, length))).toBeNull();
  });
});

describe('the resolvers that containers ask', () => {
  test('are those of the host, and those that Docker was told', () => {
    const conf = '# x\nnameserver 192.0.2.53\n nameserver fe80::1%eth0\nsearch lan\nnameserver 127.0.0.53\n';
    expect(resolversOf(conf, '{"dns": ["192.0.2.54", 5], "mtu": 1}')).toEqual([
      '192.0.2.53',
      'fe80::1',
      '127.0.0.53',
      '192.0.2.54',
    ]);
  });

  test("are Google's, as Docker has it, where the host has only its own", () => {
    expect(resolversOf('nameserver 127.0.0.1', '')).toEqual(expect.arrayContaining(['127.0.0.1', '8.8.8.8']));
    expect(resolversOf('', 'damaged')).toContain('8.8.4.4');
  });
});

test('a name is a public one if the resolver answers our own query without an error, even with no address', () => {
  const asked = writeQuery(Buffer.of(1, 2), 'web.app');
  const question = readQuestion(asked);
  if (question === null) throw new Error('the query is none');
  expect(question).toMatchObject({ name: 'web.app', type: 1 });
  const empty = writeAnswer(asked, question, { kind: 'addresses', addresses: [] });
  expect(saysNameExists(empty, asked)).toBe(true);
  expect(saysNameExists(writeAnswer(asked, question, { kind: 'no such name' }), asked)).toBe(false);
  expect(saysNameExists(empty, writeQuery(Buffer.of(1, 3), 'web.app'))).toBe(false);
  expect(saysNameExists(Buffer.of(1), asked)).toBe(false);
});
