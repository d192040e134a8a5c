/**
 * Tells when a network sysctl of this namespace changes: any in `conf/all`, such as the reverse path filter, or
 * forwarding or proxy ARP of a single interface. It does not say what the setting is now.
 */

import { attributes, type Message } from '../codec.ts';
import { NETLINK_ROUTE, NetlinkSocket } from '../socket.ts';
import { readU32 } from '../structs.ts';

export const RTNLGRP_IPV4_NETCONF = 24;
const RTNLGRP_IPV6_NETCONF = 25;
const RTM_NEWNETCONF = 80;
const NETCONFMSG_BYTES = 4;
const NETCONFA_IFINDEX = 1;
const NETCONFA_FORWARDING = 2;
const NETCONFA_PROXY_NEIGH = 5;
/** The index -1, which stands for all interfaces. */
const IFINDEX_ALL = 0xffff_ffff;

export class SettingEvents {
  readonly #socket: NetlinkSocket;
  #changed = false;

  private constructor(onChange: () => void) {
    this.#socket = new NetlinkSocket(NETLINK_ROUTE, (socket) =>
      socket.listen([RTNLGRP_IPV4_NETCONF, RTNLGRP_IPV6_NETCONF], () => {
        if (!socket.takeEvents(isRelevant)) return;
        this.#changed = true;
        onChange();
      }),
    );
  }

  /** Opens a socket in the network namespace of the calling thread. Throws a NetlinkError. */
  static open(onChange: () => void): SettingEvents {
    return new SettingEvents(onChange);
  }

  /** Whether a setting has changed since the last call. */
  take(): boolean {
    const changed = this.#socket.takeEvents(isRelevant) || this.#changed;
    this.#changed = false;
    return changed;
  }

  close(): void {
    this.#socket.close();
  }
}

function isRelevant({ type, data }: Message): boolean {
  if (type !== RTM_NEWNETCONF) return false;
  const found = attributes(data, NETCONFMSG_BYTES);
  const index = found.get(NETCONFA_IFINDEX);
  if (index?.length === 4 && readU32.call(index, 0) === IFINDEX_ALL) return true;

  // A real change names one setting. Ignore the event for a new interface, such as a container's, which names them all.
  return found.has(NETCONFA_FORWARDING) !== found.has(NETCONFA_PROXY_NEIGH);
}
