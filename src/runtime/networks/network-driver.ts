/** Creates and removes the bridge network that stands for a named network on this host. */

import { bridgeOf, gatewayOf, type NamedNetwork } from '../../cluster/state/networks/named-network.ts';
import { type Cidr, cidrBase } from '../../lib/net/cidr.ts';
import type { EngineInfo, EngineNetwork } from '../engine/engine.ts';
import type { EngineClient } from '../engine/engine-client.ts';
import type { NetworkRequest } from '../runtime.ts';
import { runtimeOf } from '../runtimes.ts';
import { bridgeOptions } from './bridge-options.ts';

/** A named network with the settings that it has on this host. */
export interface BridgeNetwork {
  readonly network: NamedNetwork;
  readonly clusterId: string;
  readonly slice: Cidr;
  readonly mtu: number;
}

/** The operations of a container runtime. Each throws EngineError. A created network must have the labels of `labelsOf`. */
export interface NetworkDriver {
  create(spec: BridgeNetwork): Promise<void>;
  remove(network: EngineNetwork): Promise<void>;
}

/** The labels by which the agent recognises its networks and their settings, whichever runtime has them. */
export const LABELS = {
  cluster: 'io.tsflannel.cluster',
  network: 'io.tsflannel.network',
  slice: 'io.tsflannel.slice',
  mtu: 'io.tsflannel.mtu',
} as const;

export function labelsOf({
  network,
  clusterId,
  slice,
  mtu,
}: BridgeNetwork): Readonly<Record<string, string>> {
  return {
    [LABELS.cluster]: clusterId,
    [LABELS.network]: network.id,
    [LABELS.slice]: slice,
    [LABELS.mtu]: String(mtu),
  };
}

/**
 * Whether a network needs the gateway mode `nat-unprotected`, in which Docker accepts any sender. Docker's nftables
 * backend otherwise drops packets from other hosts, and no rule in another table can override that drop.
 */
export function mustBeOpen({ internal }: NamedNetwork, backend: EngineInfo['firewallBackend']): boolean {
  return backend === 'nftables' && !internal;
}

/** The driver for the runtime that `client` is connected to. */
export function networkDriver(client: EngineClient, engine: EngineInfo): NetworkDriver {
  return {
    create: (spec) => runtimeOf(engine).createNetwork(client, dockerRequest(spec, engine)),
    remove: ({ id }) => client.delete(`/networks/${encodeURIComponent(id)}`),
  };
}

/**
 * The Docker API request that creates a named network. The subnet is the network's whole range, so that a container on
 * several networks replies to other hosts through the right network. Docker assigns addresses from this host's slice
 * only.
 */
function dockerRequest(spec: BridgeNetwork, { firewallBackend }: EngineInfo): NetworkRequest {
  const { network, slice, mtu } = spec;
  return {
    Name: network.name,
    Driver: 'bridge',
    // Without this flag, Docker before 25 allows two networks with one name.
    CheckDuplicate: true,
    Internal: network.internal,
    EnableIPv4: true,
    EnableIPv6: false,
    IPAM: {
      Driver: 'default',
      Config: [
        {
          Subnet: network.range,
          IPRange: slice,
          Gateway: gatewayOf(slice),
          // Reserve the slice's first address, which Docker would otherwise assign to a container.
          AuxiliaryAddresses: { reserved: cidrBase(slice) },
        },
      ],
    },
    Options: bridgeOptions({
      device: bridgeOf(network),
      mtu,
      masquerade: true,
      open: mustBeOpen(network, firewallBackend) ? [4] : [],
    }),
    Labels: labelsOf(spec),
  };
}
