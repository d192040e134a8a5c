/** Works out the annotations and the lease that this node should have, from its Node object and its interface. Pure. */
import { type Lease, leaseSide } from '../../cluster/state/leases/lease.ts';
import type { NodeLease, NodeLeases } from '../../cluster/state/leases/node-record.ts';
import { vtepMac } from '../../cluster/state/leases/vtep-mac.ts';
import { type NetworkConfig, networkFamilies } from '../../config/network-config.ts';
import {
  hostAddress,
  type InterfaceSelection,
  ownAddress,
} from '../../dataplane/interface/interface-selection.ts';
import type { Family, Ip } from '../../lib/net/ip.ts';
import type { Link } from '../../lib/net/link.ts';
import type { Mac } from '../../lib/net/mac.ts';
import { DecodeError } from '../../lib/text/strict-json.ts';
import {
  ADDRESS_KEYS,
  annotatedMac,
  nodeIdOfName,
  readAddress,
  readLease,
  withAnnouncement,
} from './annotations.ts';
import type { Annotations, KubeNode } from './node-object.ts';

export interface OwnFacts {
  readonly node: KubeNode;
  readonly config: NetworkConfig;
  readonly selection: InterfaceSelection;
  /** The addresses of all interfaces. */
  readonly localIps?: readonly Ip[];
  readonly publicKey: string | null;
  /** The VXLAN devices that flannel has left in the kernel. */
  readonly flannelDevices: ReadonlyMap<Family, Link>;
  readonly lastLease: Lease | null;
}

export interface OwnDescription {
  readonly annotations: Annotations;
  readonly own: NodeLease;
}

/** The addresses that take the place of `--public-ip` and `--public-ipv6`. Throws DecodeError. */
export function annotatedPublicIps({ annotations }: KubeNode): NodeLeases['publicIps'] {
  return {
    publicIp: readAddress(annotations, 'node-public-ip', 4),
    publicIpv6: readAddress(annotations, 'node-public-ipv6', 6),
  };
}

/** The annotations and the lease that this node should have. Throws DecodeError if other nodes would skip this node. */
export function describeOwnNode(facts: OwnFacts): OwnDescription {
  const { node, config, publicKey } = facts;
  const { host } = facts.selection;
  const announcement = {
    addressOf: (family: Family) => announcedAddress(facts, family),
    macOf: (family: Family) => announcedMac(facts, family),
    linkMtu: host.mtu,
    publicKey,
    bondMacs: host.bondMacs ?? [],
    sourceIps: sourceIps(facts),
    isBehindNat: networkFamilies(config).some(
      (family) => !facts.localIps?.includes(announcedAddress(facts, family)),
    ),
  };
  const annotations = withAnnouncement(node.annotations, announcement, config);
  const { lease, ...rest } = readLease({ ...node, annotations }, config);
  const { publicIp } = lease.attributes;
  const attributes = { ...lease.attributes, interfaceIp: publicIp && (host.address ?? publicIp) };
  return { annotations, own: { ...rest, lease: { ...lease, attributes } } };
}

/**
 * The address to announce in a family. If the interface has no address, the previous address stays announced,
 * because a link loses its IPv6 addresses while it is down.
 */
function announcedAddress({ node, selection, lastLease }: OwnFacts, family: Family): Ip {
  const overwrite = readAddress(node.annotations, `${ADDRESS_KEYS[family]}-overwrite`, family);
  const last = lastLease && leaseSide(lastLease, family);
  const address = overwrite ?? ownAddress(selection, family)?.announced ?? last?.publicIp;
  if (address === undefined)
    throw new DecodeError(`the interface ${selection.host.iface} has no IPv${family} address`);
  return address;
}

/**
 * The source addresses of this node's packets, where they differ from the announced ones, as with a floating IP. None
 * with WireGuard, which knows its peers by their keys.
 */
function sourceIps(facts: OwnFacts): readonly Ip[] {
  if (facts.config.Encryption !== undefined) return [];
  return networkFamilies(facts.config).flatMap((family) => {
    const source = hostAddress(facts.selection.host, family);
    return source === null || source === announcedAddress(facts, family) ? [] : [source];
  });
}

/** The MAC to announce. Prefers the MAC that is in use, so that neither a takeover nor a recreated Node loses a packet. */
function announcedMac({ node, flannelDevices, lastLease }: OwnFacts, family: Family): Mac {
  const last = lastLease && leaseSide(lastLease, family);
  return (
    flannelDevices.get(family)?.mac ??
    last?.vxlan?.VtepMAC ??
    annotatedMac(node.annotations, family) ??
    vtepMac(nodeIdOfName(node.name), family)
  );
}
