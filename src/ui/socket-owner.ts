/** Finds the user at the other end of a TCP connection on loopback, from the kernel's socket tables (proc_net(5)). */
import { readFile } from 'node:fs/promises';
import type { Socket } from 'node:net';
import { endianness } from 'node:os';
import { ipBits, ipFamily, ipToBigInt, parseIp } from '../lib/net/ip.ts';

const ESTABLISHED = '01';
/** The first 96 bits of an IPv4 address as an IPv6 socket has it. */
const IPV4_MAPPED = '00000000000000000000ffff';

/** The id of the user whose process has connected to `socket`; null if that process has closed its end. */
export async function peerUid(socket: Socket): Promise<number | null> {
  const peer = endpointForms(socket.remoteAddress, socket.remotePort);
  const own = endpointForms(socket.localAddress, socket.localPort);
  for (const table of ['tcp', 'tcp6']) {
    // A kernel without IPv6 has no tcp6.
    const text = await readFile(`/proc/net/${table}`, 'latin1').catch(() => '');
    for (const line of text.split('\n')) {
      const [, local = '', remote = '', state, , , , uid, , inode] = line.trim().split(/\s+/);
      // A closed socket stays in the table for a while, without an inode and with root as its owner.
      if (peer.includes(local) && own.includes(remote) && state === ESTABLISHED && inode !== '0')
        return Number(uid);
    }
  }
  return null;
}

/** An address and port as the tables write them: hexadecimal, with each 32 bits of the address in host byte order. */
function endpointForms(address = '', port = 0): readonly string[] {
  const ip = parseIp(address);
  if (ip === undefined) return [];
  const hex = ipToBigInt(ip)
    .toString(16)
    .padStart(ipBits(ipFamily(ip)) / 4, '0');
  return (ipFamily(ip) === 4 ? [hex, `${IPV4_MAPPED}${hex}`] : [hex]).map((form) => {
    const bytes = Buffer.from(form, 'hex');
    const words = (endianness() === 'LE' ? bytes.swap32() : bytes).toString('hex');
    return `${words}:${port.toString(16).padStart(4, '0')}`.toUpperCase();
  });
}
