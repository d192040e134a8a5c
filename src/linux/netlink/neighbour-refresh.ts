/**
 * Makes the machines on a link learn this host's new address. If another machine had the address before, their neighbour
 * entries lead there for up to a minute. An ARP request or a neighbour solicitation corrects the entry for its sender, but
 * one that a probe or a container causes names another address of this host. An unsolicited announcement would need a
 * packet socket, which the service may not open.
 */
import { type Family, type Ip, ipFamily } from '../../lib/net/ip.ts';
import type { Request } from './codec.ts';
import { NTF, NUD } from './constants.ts';
import { NetlinkHandle } from './handle.ts';
import { confirmNeighbour, forgetNeighbour } from './requests.ts';

const LEARNED = NUD.reachable | NUD.stale | NUD.delay;

/** Sends an ARP request from the interface's own address to each known neighbour. Rejects with a NetlinkError. */
export function refreshArp(index: number): Promise<void> {
  return changeLearned(index, 4, confirmNeighbour);
}

/**
 * Deletes the learned IPv6 neighbours of an interface, so that the next connection solicits them from its own source
 * address. The kernel would confirm them from the link-local one. Rejects with a NetlinkError.
 */
export function flushIpv6Neighbours(index: number): Promise<void> {
  return changeLearned(index, 6, forgetNeighbour);
}

async function changeLearned(
  index: number,
  family: Family,
  request: (index: number, ip: Ip) => Request,
): Promise<void> {
  const handle = new NetlinkHandle();
  try {
    const requests = (await handle.neighbours(index)).flatMap(({ ip, state, flags }) => {
      // Static entries and those with other flags belong to other programs.
      const isLearned = (state & LEARNED) !== 0 && (flags & ~NTF.router) === 0;
      return isLearned && ip !== null && ipFamily(ip) === family ? [request(index, ip)] : [];
    });
    await handle.change(requests); // a request fails only if its entry has just expired
  } finally {
    handle.close();
  }
}
