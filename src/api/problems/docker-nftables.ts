/** The options with which Docker's nftables backend passes traffic from other hosts, and the advice to set them. */

/** The settings for daemon.json. The mark is `MARKS.dockerAccepts`. */
export const ACCEPT_MARK_OPTION = '"bridge-accept-fwmark": "0x40000000/0x40000000"';
export const DIRECT_ROUTING_OPTION = '"allow-direct-routing": true';

export const DIRECT_ROUTING_RISK =
  "Whenever tsflannel's firewall rules are missing, direct routing lets external hosts reach the published ports of all containers, even those published on 127.0.0.1.";
