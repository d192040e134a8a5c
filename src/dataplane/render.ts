/**
 * Computes the complete desired state of a host from the leases of its cluster: routes, devices and neighbours in the
 * kernel, the rules of the firewall, and subnet.env. The data plane applies the result, and the doctor compares the
 * kernel with it. Pure.
 */
import type { AgentOptions } from '../config/agent-options.ts';
import { type NetworkConfig, subnetRange } from '../config/network-config.ts';
import type { SubnetFile } from '../docker/subnet-file.ts';
import type {
  Clamp,
  FirewallConfig,
  FirewallEngine,
  FirewallFamily,
  PeerSource,
} from '../firewall/firewall.ts';
import { type DesiredState, WIREGUARD_DEVICE, type WireguardDevice } from '../kernel/desired-state.ts';
import { PROBE_MARK_DIRECT, PROBE_MARK_MASK, PROBE_MARK_TUNNEL } from '../kernel/ownership.ts';
import { type Cidr, cidrBase } from '../net/cidr.ts';
import { compareIp, FAMILIES, type Family, type Ip, ipFamily } from '../net/ip.ts';
import type { Mac } from '../net/mac.ts';
import type { HostInterface } from '../path/interface-selection.ts';
import type { ChosenPath } from '../path/path-setup.ts';
import { type Lease, type LeaseSnapshot, leaseSide, subnetOf } from '../state/lease.ts';
import { containerMtu, desired, vxlanInUse } from './backend.ts';
import { vxlanDeviceName } from './vxlan.ts';

/** The input of `render`: the leases, and the current state of this host and of its paths to peers. */
export interface HostState {
  readonly leases: LeaseSnapshot<NetworkConfig>;
  /** This host's own lease. */
  readonly own: Lease;
  readonly host: HostInterface;
  /** The WireGuard key of the own lease with its private key; null if there is none. */
  readonly keyPair: WireguardDevice['keyPair'];
  /** The chosen paths by subnet of the peer. */
  readonly paths: ReadonlyMap<Cidr, ChosenPath>;
  /** The public addresses of the peers on our L2, whether or not the configuration has direct paths. */
  readonly onLink: ReadonlySet<Ip>;
  /** The MACs of peers on the same L2, by public address; null for a peer that is let in by any MAC. */
  readonly macs: ReadonlyMap<Ip, Mac | null>;
  /** The interfaces that the containers of this host are behind, by subnet. */
  readonly bridges: ReadonlyMap<Cidr, string>;
  readonly engine: FirewallEngine | null;
  /** Subnets of peers for which the packets are counted. */
  readonly counted: readonly Cidr[];
  readonly options: Pick<
    AgentOptions,
    'ipMasq' | 'ipMasqFullyRandomDisable' | 'iptablesForwardRules' | 'fastPath'
  >;
}

export interface Rendered {
  readonly kernel: DesiredState;
  /** The firewall's configuration; null with the alloc backend, which has no rules of ours. */
  readonly firewall: FirewallConfig | null;
  readonly subnetFile: SubnetFile;
}

export function render(state: HostState): Rendered {
  const { leases, own, paths, options } = state;
  const { config } = leases;
  const host = withKnownAddresses(state.host, own);
  return {
    kernel: desired(leases, host, paths, state.keyPair),
    firewall: config.Backend.Type === 'alloc' ? null : firewallConfig({ ...state, host }),
    subnetFile: {
      config,
      subnet: own.subnet,
      ipv6Subnet: own.ipv6Subnet,
      mtu: containerMtu(config, host.mtu),
      ipMasq: options.ipMasq,
    },
  };
}

/**
 * Fills in the addresses that an interface has lost for now, such as its IPv6 ones after the link was down. Peers still
 * send to those addresses, so the devices and rules that contain them have to stay.
 */
export function withKnownAddresses(host: HostInterface, { attributes }: Lease): HostInterface {
  const { publicIp, publicIpv6, interfaceIp } = attributes;
  return {
    ...host,
    address: host.address ?? interfaceIp ?? publicIp,
    address6: host.address6 ?? publicIpv6,
  };
}

function firewallConfig(state: HostState): FirewallConfig {
  const { host, engine, counted, options } = state;
  return {
    families: FAMILIES.flatMap((family) => firewallFamily(state, family) ?? []),
    iface: host.iface,
    peers: FAMILIES.flatMap((family) => peerSources(state, family)),
    clamps: clamps(state),
    counted,
    probes: { directMark: PROBE_MARK_DIRECT, tunnelMark: PROBE_MARK_TUNNEL, mask: PROBE_MARK_MASK },
    engine,
    ipMasq: options.ipMasq,
    randomFully: !options.ipMasqFullyRandomDisable,
    forwardRules: options.iptablesForwardRules,
    ...(options.fastPath && { fastPath: true }),
  };
}

/** The firewall's configuration for one address family; null if this host has no subnet of the family. */
function firewallFamily({ leases, own, bridges, onLink }: HostState, family: Family): FirewallFamily | null {
  const subnet = subnetOf(own, family);
  if (subnet === null) return null;
  const { config, draining = [], memberIps } = leases;
  const left = draining.flatMap((lease) => subnetOf(lease, family) ?? []);
  const bridge = bridges.get(subnet);
  return {
    network: subnetRange(config, family)?.network ?? subnet,
    subnet,
    ...(left.length > 0 && { draining: left }),
    ...(bridge !== undefined && { bridge }),
    base: cidrBase(subnet),
    memberIps,
    vxlan: vxlanOf(config, family),
    ...(config.Encryption && {
      wireguard: {
        device: WIREGUARD_DEVICE,
        directPeers:
          config.Encryption === 'sites'
            ? [...onLink].filter((ip) => ipFamily(ip) === family).sort(compareIp)
            : [],
      },
    }),
  };
}

function vxlanOf(config: NetworkConfig, family: Family): FirewallFamily['vxlan'] {
  const backend = vxlanInUse(config);
  if (backend === null) return null;
  const { VNI: vni, Port: port } = backend;
  return { device: vxlanDeviceName(vni, family), vni, port };
}

/**
 * The interfaces and MACs from which the firewall accepts each peer's packets. Both paths are accepted, because the
 * peer may switch before this host does. The L2 is accepted even if the configuration sends everything through the
 * tunnel, because a peer whose agent is busy or down still follows the previous configuration. Only a network that
 * encrypts everything accepts nothing from the L2.
 */
function peerSources({ leases, host, onLink, macs }: HostState, family: Family): readonly PeerSource[] {
  const tunnel = vxlanOf(leases.config, family);
  const { Encryption: encryption } = leases.config;
  return leases.peers.flatMap((peer) => {
    const side = leaseSide(peer, family);
    if (side === null) return [];
    const { subnet, publicIp } = side;
    const mac = side.vxlan?.VtepMAC;
    const links =
      onLink.has(publicIp) && encryption !== 'wireguard' ? [host.iface, ...(host.siblings ?? [])] : [];
    return [
      ...links.map((iface) => ({ subnet, iface, mac: macs.get(publicIp) ?? null })),
      ...(tunnel !== null && mac !== undefined ? [{ subnet, iface: tunnel.device, mac }] : []),
      ...(encryption === undefined ? [] : [{ subnet, iface: WIREGUARD_DEVICE, mac: null }]),
    ];
  });
}

/**
 * The MSS clamps: one for each peer whose path has a smaller MTU than our containers. A provisional path gets none,
 * because it is replaced in a moment; meanwhile the kernel tells senders the MTU by ICMP.
 */
function clamps({ leases, host, paths }: HostState): readonly Clamp[] {
  const full = containerMtu(leases.config, host.mtu);
  return [...paths].flatMap(([subnet, { kind, mtus, isProvisional }]) => {
    const mtu = kind === null || isProvisional === true ? null : mtus[kind];
    return mtu === null || mtu >= full ? [] : [{ subnet, mtu }];
  });
}
