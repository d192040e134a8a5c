/**
 * The differences between container runtimes. All other code is written for Docker's API and in Docker's terms, and
 * consults a `Runtime` wherever another runtime behaves differently.
 */

import type { RuntimeTerms } from '../api/problems/runtime-terms.ts';
import type { Cidr } from '../lib/net/cidr.ts';
import type { Ip } from '../lib/net/ip.ts';
import type { EngineClient } from './engine/engine-client.ts';

/** The body of Docker's call that creates a bridge network. */
export interface NetworkRequest {
  readonly Name: string;
  readonly Driver: 'bridge';
  readonly CheckDuplicate: true;
  readonly Internal?: boolean;
  readonly EnableIPv4: boolean;
  readonly EnableIPv6: boolean;
  readonly IPAM: {
    readonly Driver: 'default';
    readonly Config: readonly {
      readonly Subnet: Cidr;
      readonly Gateway: Ip;
      readonly IPRange?: Cidr;
      readonly AuxiliaryAddresses?: Readonly<Record<string, Ip>>;
    }[];
  };
  readonly Options: Readonly<Record<string, string>>;
  readonly Labels: Readonly<Record<string, string>>;
}

/** The fields of a network in which runtimes differ. */
export interface NetworkDescription {
  readonly name: string;
  readonly device: string | null;
  readonly options: Readonly<Record<string, string>>;
  readonly labels: Readonly<Record<string, string>>;
}

export interface Runtime extends RuntimeTerms {
  /** The oldest version that is tested. */
  readonly oldest: readonly [major: number, minor: number];
  /** The ranges from which the runtime takes the subnets of new networks, unless it reports others. */
  readonly addressPools: readonly Cidr[];
  /**
   * Whether the runtime's API is a service that starts on demand and has no bearing on containers. Then it is harmless
   * to connect again, whereas a connection would restart a Docker that the administrator has stopped.
   */
  readonly startsOnDemand: boolean;
  /** The runtime's systemd unit that starts at boot before any of its containers. */
  readonly bootUnit: `${string}.${'service' | 'socket'}`;
  /** The runtime's names for events, where they are not Docker's. */
  readonly eventNames: readonly string[];
  /** Whether the runtime's events distinguish a pruned network from one that was removed deliberately. */
  readonly announcesPrune: boolean;
  /** Whether an event tells of a container's stop signal. Otherwise the list of containers shows the state `stopping`. */
  readonly announcesStop: boolean;
  /** A directory whose contents change when the runtime's networks do; null if every such change has an event. */
  readonly networksDirectory: string | null;
  /** The name of the default network, which has no DNS server. */
  readonly defaultNetwork: string;
  /** Whether the runtime's DNS server listens on each network's gateway address, rather than inside each container. */
  readonly hasDnsOnBridges: boolean;
  /**
   * The bridges of tsflannel's networks, if the runtime creates a bridge only while a container runs on it. Needs no
   * connection.
   */
  transientBridges(): Promise<readonly string[]>;
  /** Creates a network. Throws EngineError. */
  createNetwork(client: EngineClient, request: NetworkRequest): Promise<void>;
  /** Corrects the runtime's description of a network to what Docker would say of the same network. */
  describeNetwork<T extends NetworkDescription>(network: T): T;
}
