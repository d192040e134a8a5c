/** Reports changes of what forwards a packet: interfaces, qdiscs, tc filters, routing rules and tsflannel's routes. */
import { ROUTE_PROTOCOL } from '../../ownership.ts';
import type { Message } from '../codec.ts';
import { RTM, RTNLGRP } from '../constants.ts';
import { interfaceOf, RTM_TC, RTNLGRP_TC } from '../devices/traffic-control.ts';
import { eventProgram } from '../event-filter.ts';
import { NETLINK_ROUTE, NetlinkSocket } from '../socket.ts';

const { link, ipv4Route, ipv6Route, ipv4Rule, ipv6Rule } = RTNLGRP;
const GROUPS = [link, RTNLGRP_TC, ipv4Route, ipv6Route, ipv4Rule, ipv6Rule];
const TC_TYPES: readonly number[] = Object.values(RTM_TC);

/** What has changed. If no field names anything, it was a routing rule. */
export interface ForwardingChange {
  readonly hasLinkChanged: boolean;
  readonly hasRouteChanged: boolean;
  /** The interfaces whose qdiscs or filters have changed; `all` if events were lost. */
  readonly trafficControlOf: readonly number[] | 'all';
}

/**
 * Calls `listener` on forwarding changes until the returned socket is closed. Changes made through the netlink port
 * `ownPort` are left out. Throws a NetlinkError.
 */
export function watchForwarding(
  ownPort: number,
  listener: (change: ForwardingChange) => void,
): NetlinkSocket {
  return new NetlinkSocket(NETLINK_ROUTE, (socket) => {
    socket.setFilter(eventProgram({ ownPort, protocol: ROUTE_PROTOCOL, neighboursOn: [], routesIn: [] }));
    socket.listen(GROUPS, () => {
      const trafficControlOf: number[] = [];
      let hasLinkChanged = false;
      let hasRouteChanged = false;
      let hasEvent = false;
      const note = ({ type, data }: Message): boolean => {
        hasEvent = true;
        hasLinkChanged ||= type === RTM.newLink || type === RTM.delLink;
        hasRouteChanged ||= type === RTM.newRoute || type === RTM.delRoute;
        if (TC_TYPES.includes(type)) trafficControlOf.push(interfaceOf(data));
        return false;
      };
      const wereLost = socket.takeEvents(note);
      if (wereLost) listener({ hasLinkChanged: true, hasRouteChanged: true, trafficControlOf: 'all' });
      else if (hasEvent) listener({ hasLinkChanged, hasRouteChanged, trafficControlOf });
    });
  });
}
