/**
 * Makes the machines on a link learn this host's new IPv4 address. If another machine had the address before, their
 * ARP entries point to that machine for up to a minute. An ARP request corrects the receiver's entry for the sender's
 * address, but the requests that probes and containers trigger carry another address of this host. A gratuitous ARP
 * would need a packet socket, which the agent may lack permission to open.
 */
import { ipFamily } from '../../../lib/net/ip.ts';
import { NTF, NUD } from '../constants.ts';
import { NetlinkHandle } from '../handle.ts';
import { confirmNeighbour } from './requests.ts';

const LEARNED = NUD.reachable | NUD.stale | NUD.delay;

/** Sends an ARP request from the interface's own address to each known neighbour. Rejects with a NetlinkError. */
export async function refreshArp(index: number): Promise<void> {
  const handle = new NetlinkHandle();
  try {
    const requests = (await handle.neighbours(index)).flatMap(({ ip, state, flags }) => {
      // Static entries and those with other flags belong to other programs.
      const isLearned = (state & LEARNED) !== 0 && (flags & ~NTF.router) === 0;
      return isLearned && ip !== null && ipFamily(ip) === 4 ? [confirmNeighbour(index, ip)] : [];
    });
    await handle.change(requests); // a request fails only if its entry has just expired
  } finally {
    handle.close();
  }
}
