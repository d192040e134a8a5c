/**
 * A DNS server for labs, run as a program of its own: `node dns-server.js [ADDRESS [NAME...]]`. The NAMEs and everything
 * below `example.org` are 192.0.2.1, an argument `NAME=IP` gives a name another address, and nothing else
 * exists. Names below `empty.example` get NOERROR without records, and those below `silent.example` no response.
 * Answers by UDP and TCP and repeats an EDNS record, as a resolver of the public DNS
 * would. Prints `listening`, then a line for each query: name, type, and the address that asked.
 */
import { createSocket } from 'node:dgram';
import { createServer } from 'node:net';
import { toIp } from '../../src/lib/net/ip.ts';
import { readQuestion, writeAnswer } from '../../src/services/dns/resolve/message.ts';

const PORT = 53;
const [, , address = '0.0.0.0', ...names] = process.argv;

function answer(query: Buffer, client: string | undefined): Buffer {
  const question = readQuestion(query);
  if (question === null) return Buffer.alloc(0);
  const { name, type } = question;
  process.stdout.write(`${name} ${type} ${client}\n`);
  if (name.endsWith('.silent.example')) return Buffer.alloc(0);
  if (name.endsWith('.empty.example'))
    return writeAnswer(query, question, { kind: 'addresses', addresses: [] });
  const given = names.find((one) => one.startsWith(`${name}=`))?.slice(name.length + 1);
  const isKnown =
    given !== undefined || names.includes(name) || name === 'example.org' || name.endsWith('.example.org');
  return writeAnswer(
    query,
    question,
    isKnown ? { kind: 'addresses', addresses: [toIp(given ?? '192.0.2.1')] } : { kind: 'no such name' },
  );
}

const udp = createSocket(address.includes(':') ? 'udp6' : 'udp4');
udp.on('message', (query, client) => {
  const response = answer(query, client.address);
  if (response.length > 0) udp.send(response, client.port, client.address);
});
udp.bind(PORT, address, () => {
  const tcp = createServer((socket) => {
    socket.on('error', () => undefined);
    socket.once('data', (data: Buffer) => {
      const message = answer(data.subarray(2), socket.remoteAddress);
      socket.end(Buffer.concat([Buffer.of(message.length >> 8, message.length & 0xff), message]));
    });
  });
  tcp.listen(PORT, address, () => process.stdout.write('listening\n'));
});
