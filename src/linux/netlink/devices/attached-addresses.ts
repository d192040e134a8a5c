/** Reads the addresses of the pods on a bridge from the kernel. That needs neither their runtime nor their processes. */
import { groupBy } from '../../../lib/collections/group-by.ts';
import type { Ip } from '../../../lib/net/ip.ts';
import { IFA, RTM } from '../constants.ts';
import { NetlinkError } from '../errors.ts';
import { NetlinkHandle } from '../handle.ts';
import { ADDRESS_BYTES, decodeAddress, type IndexedAddress } from '../messages.ts';
import { listLinksWithPeers } from './bridge-ports.ts';

/**
 * The errors for a namespace that has just ended, or belongs to a user namespace in which this process has no
 * rights.
 */
const UNREADABLE = ['EINVAL', 'EACCES'];

/**
 * The global addresses of the veths attached to the bridge, as one list for each network namespace. The number of lists
 * is bounded, because a bridge has at most 1,023 ports. Throws a NetlinkError.
 */
export async function readAttachedAddresses(bridge: string): Promise<readonly (readonly Ip[])[]> {
  const handle = new NetlinkHandle();
  try {
    const links = await listLinksWithPeers(handle);
    const bridgeIndex = links.find(({ name }) => name === bridge)?.index;
    const veths = links.filter(({ kind, master }) => kind === 'veth' && master === bridgeIndex);

    const lists: (readonly Ip[])[] = [];
    for (const [namespace, ports] of groupBy(veths, ({ peer }) => peer)) {
      if (namespace === null) continue;
      const attached = (await addressesIn(handle, namespace)).filter(
        ({ scope, index }) => scope === 'global' && ports.some(({ peerIndex }) => peerIndex === index),
      );
      lists.push(attached.map(({ ip }) => ip));
    }
    return lists;
  } finally {
    handle.close();
  }
}

async function addressesIn(handle: NetlinkHandle, namespace: number): Promise<readonly IndexedAddress[]> {
  try {
    return await handle.list({
      op: "list a pod's addresses",
      type: RTM.getAddress,
      answer: RTM.newAddress,
      write: (writer) => {
        writer.zeros(ADDRESS_BYTES);
        writer.attributeU32(IFA.targetNamespace, namespace);
      },
      decode: decodeAddress,
    });
  } catch (error) {
    if (error instanceof NetlinkError && UNREADABLE.includes(error.code)) return [];
    throw error;
  }
}
