/**
 * Tells when a setting for all interfaces of this network namespace changes, such as forwarding or the reverse path
 * filter. It does not say what the setting is now. Settings of single interfaces are ignored, because those of
 * containers come and go all the time.
 */

import { attributes, type Message } from '../codec.ts';
import { NETLINK_ROUTE, NetlinkSocket } from '../socket.ts';
import { readU32 } from '../structs.ts';

const RTNLGRP_IPV4_NETCONF = 24;
const RTNLGRP_IPV6_NETCONF = 25;
const RTM_NEWNETCONF = 80;
const NETCONFMSG_BYTES = 4;
const NETCONFA_IFINDEX = 1;
/** The index -1, which stands for all interfaces. */
const IFINDEX_ALL = 0xffff_ffff;

export class SettingEvents {
  readonly #socket: NetlinkSocket;
  #changed = false;

  private constructor(onChange: () => void) {
    this.#socket = new NetlinkSocket(NETLINK_ROUTE, (socket) =>
      socket.listen([RTNLGRP_IPV4_NETCONF, RTNLGRP_IPV6_NETCONF], () => {
        if (!socket.takeEvents(isAboutAll)) return;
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
    const changed = this.#socket.takeEvents(isAboutAll) || this.#changed;
    this.#changed = false;
    return changed;
  }

  close(): void {
    this.#socket.close();
  }
}

function isAboutAll({ type, data }: Message): boolean {
  if (type !== RTM_NEWNETCONF) return false;
  const index = attributes(data, NETCONFMSG_BYTES).get(NETCONFA_IFINDEX);
  return index?.length === 4 && readU32.call(index, 0) === IFINDEX_ALL;
}
