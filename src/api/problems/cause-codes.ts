/** The code of each cause that `tsflannel why` can report, with its meaning for the generated reference. */
export const CAUSE_CODES = {
  outside:
    'the address is not in the container network, or is multicast; the text says whether `AllowedSources` lets a host connect to containers',
  'no-lease': 'its subnet is not assigned to any host',
  'networks-isolated':
    '`--from` and the target have no network in common, or the target is on no network of the cluster',
  'network-internal': '`--from` is on an internal network, and the address is outside it',
  'network-unavailable': 'the address is in a named network that is not set up on this host',
  'policy-denied': "the network's policy does not permit the connection; the missing entry is shown",
  'egress-denied':
    '`--from` sends through a network with `--egress internet`, and the address is private or nearby',
  'container-unconfirmed':
    'a container on an enforced network has a new address, which the host of the other end has not confirmed',
  'container-outside-slice':
    "a container's fixed address is outside its host's slice of the network; a free one is shown",
  'no-replica': 'the address belongs to a service without a usable replica',
  'port-not-served':
    'a forwarded port has no reachable target host with a healthy container, or its entry host keeps it',
  'link-down-here': "this host's interface to the other hosts is down",
  'wrong-address':
    'a host announces one address and is seen at another: public and private addresses are mixed, or NAT translates it',
  'no-way':
    'no path is possible: there is a router between the hosts but no tunnel, or the other host has not announced its address or key',
  'network-drops':
    "both hosts are up, but the tunnel's port or container addresses are blocked between them, or NAT does not forward the port",
  'no-relay': 'both hosts are behind NAT and cannot connect directly, and no other host relays between them',
  'peer-silent': "neither the other host's subnet nor its agent responds",
  'firewall-here': 'a rule on this host drops the packets, the replies or the tunnel; the rule is shown',
  'firewall-there': 'the same on the other host',
  'conntrack-full': "a host's conntrack table is full, so its kernel drops new connections",
  'no-bridge-here':
    'no bridge on this host uses its subnet: Docker uses another one or is not running, or the bridge is down or has lost its address',
  'no-bridge-there': 'the same on the other host',
  'forwarding-here': 'IP forwarding is off for an interface of this host',
  'forwarding-there': 'the same on the other host',
  'reverse-path':
    'a host or the container drops the packets because its return route uses another interface (rp_filter)',
  'foreign-route':
    "another program's route diverts the packets, such as that of a Docker network in the same range",
  'no-route-here': 'this host, or the container of `--from`, has no route for the packets',
  'no-route-there':
    'the other host or its container has no route for the replies, or the default route leads them elsewhere',
  'nobody-here': 'no container on this host has the address',
  'nobody-there': 'no container on the other host has it',
  'name-unresolved': 'the client cannot resolve the name; the text says why, if that is known',
  'name-outdated':
    'the name or service leads to an address that another container has taken, or `/etc/hosts` has a wrong one',
  'address-closed':
    'the address has changed hands, and refuses new connections from hosts that may still know its last owner; or it is bound to a bridge port that no longer exists',
  'container-stopped': 'the container has exited, has run out of memory, or was never started',
  'container-restarting': 'the container is in a crash loop',
  'container-removed': 'the container was removed',
  'container-paused': 'the container is paused',
  'container-unhealthy': 'the container fails its health check; `why` only adds that to another conclusion',
  'container-detached':
    'the container is running, but its interface is detached from the bridge, is down, or has lost its address; or a sidecar has lost its network',
  'container-mac-shared':
    'the container, or that of `--from`, has the same MAC address as another on its bridge',
  'container-silent': 'the container exists, but does not reply to pings from its own host',
  'port-closed': 'the container or host refuses the connection',
  'port-filtered':
    'the container replies to pings but not on the port, and no forwarding rule of the hosts drops it',
} as const;

export type CauseCode = keyof typeof CAUSE_CODES;
