/** Builds a host's interfaces from short descriptions. */
import type { Link, LinkAddress } from '../../../../../src/lib/net/link.ts';
import { address, link } from '../../../../support/samples/kernel.ts';

/** Each line is `NAME KIND [ADDRESS/LENGTH [PORT...]]`. A port is a veth if its name says so, and otherwise a tap. */
export function interfacesOf(lines: readonly string[]): { links: Link[]; addresses: LinkAddress[] } {
  const links: Link[] = [];
  const addresses: LinkAddress[] = [];

  for (const line of lines) {
    const [name = '', kind = null, prefix, ...ports] = line.split(' ');
    const master = links.length + 1;
    links.push(link(name, master, { kind }));
    for (const port of ports)
      links.push(link(port, links.length + 1, { kind: port.startsWith('veth') ? 'veth' : 'tun', master }));

    const [ip, length] = prefix?.split('/') ?? [];
    if (ip !== undefined) addresses.push(address(name, ip, { prefixLength: Number(length) }));
  }
  return { links, addresses };
}
