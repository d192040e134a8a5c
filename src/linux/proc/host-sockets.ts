/** Finds out which ports the programs of this host use. */
import { createSocket } from 'node:dgram';
import { PORT_PROTOCOLS, type PortRange, singlePort } from '../../config/ports.ts';
import { isSystemError } from '../../lib/errors.ts';
import { ipFamily, isLoopback } from '../../lib/net/ip.ts';
import { parseSockets, readSocketTables } from './container-sockets.ts';

/** The row of a connected socket, which belongs to a client. */
const CONNECTED_ROW: RegExp = /^ *\d+: \S+ \S+ 01 .*$/gm;

/** The ports on which this host's programs accept IPv4 traffic from other machines. */
export function listeningPorts(): readonly PortRange[] {
  return PORT_PROTOCOLS.flatMap((protocol) => {
    const tables = readSocketTables('thread-self', protocol).replace(CONNECTED_ROW, '');
    const exposed = parseSockets(tables, protocol).filter(({ address }) =>
      ipFamily(address) === 4 ? !isLoopback(address) : address === '::',
    );
    return [...new Set(exposed.map(({ port }) => port))].map((port) => singlePort(protocol, port));
  });
}

/** Whether a UDP port is in use. It binds the port for a moment, in each address family. */
export async function isUdpPortInUse(port: number): Promise<boolean> {
  return (await isBound('udp4', port)) || (await isBound('udp6', port));
}

function isBound(type: 'udp4' | 'udp6', port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = createSocket(type);
    const end = (isInUse: boolean): void => void socket.close(() => resolve(isInUse));
    socket.once('error', (error: unknown) => end(isSystemError(error, 'EADDRINUSE')));
    socket.bind(port, () => end(false));
  });
}
