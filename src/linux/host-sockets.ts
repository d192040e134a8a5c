/** Reads on which ports the programs of this host take IPv4 traffic from other machines. */
import { PORT_PROTOCOLS, type PortRange, singlePort } from '../config/ports.ts';
import { ipFamily, isLoopback } from '../lib/net/ip.ts';
import { parseSockets, readSocketTables } from './container-sockets.ts';

/** The row of a connected socket, which belongs to a client. */
const CONNECTED_ROW: RegExp = /^ *\d+: \S+ \S+ 01 .*$/gm;

export function listeningPorts(): readonly PortRange[] {
  return PORT_PROTOCOLS.flatMap((protocol) => {
    const tables = readSocketTables('thread-self', protocol).replace(CONNECTED_ROW, '');
    const exposed = parseSockets(tables, protocol).filter(({ address }) =>
      ipFamily(address) === 4 ? !isLoopback(address) : address === '::',
    );
    return [...new Set(exposed.map(({ port }) => port))].map((port) => singlePort(protocol, port));
  });
}
