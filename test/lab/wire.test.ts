/** The links of a lab bring out what a network card would. If they stopped doing so, no other test would fail. */
import { buffer } from 'node:stream/consumers';
import { expect, test } from 'vitest';
import { connectPair } from '../support/lab/echo.ts';
import { type Host, Lab } from '../support/lab/lab.ts';
import { arrives } from '../support/lab/sockets.ts';

async function twoHosts(lab: Lab): Promise<{ a: Host; b: Host }> {
  const l2 = await lab.l2('lan');
  const a = await lab.host('a', { l2, address: '10.99.1.11/24' });
  const b = await lab.host('b', { l2, address: '10.99.1.12/24' });
  await a.ip('address add 2001:db8::11/64 dev eth0');
  await b.ip('address add 2001:db8::12/64 dev eth0');
  return { a, b };
}

test('a switch cuts a stream into packets that fit the MTU', async () => {
  await using lab = await Lab.create();
  const { a, b } = await twoHosts(lab);
  await b.run([
    'nft',
    'table ip long { chain c { type filter hook input priority 0; meta length > 1500 counter; }; }',
  ]);
  const { client, server } = await connectPair(a, b, b.address);
  client.end(Buffer.alloc(100_000));
  await buffer(server);
  expect(await b.run(['nft', 'list table ip long'])).toContain('counter packets 0 ');
});

test('a wrong checksum loses the packet, and fails the lab when it is removed', async () => {
  await using lab = await Lab.create();
  const { a, b } = await twoHosts(lab);
  const spoil = 'udp dport 7000 @th,48,16 set 1';
  await a.run(['nft', `table inet spoil { chain c { type filter hook output priority 0; ${spoil}; }; }`]);
  for (const destination of [b.address, '2001:db8::12']) {
    expect(await arrives({ from: a, to: b, destination }, true)).toBe(true);
    expect(await arrives({ from: a, to: b, destination, port: 7000 }, false)).toBe(false);
  }
  await expect(lab[Symbol.asyncDispose]()).rejects.toThrow('b: UdpInCsumErrors 1, b: Udp6InCsumErrors 1');
});
