/** The documents of the Docker Engine API for one named network, built from what the hosts share. Pure. */

import type { LabelGroup } from '../../cluster/state/containers/shared-labels.ts';
import type { NamedNetwork } from '../../cluster/state/networks/named-network.ts';
import { cidrLength } from '../../lib/net/cidr.ts';
import * as empty from './empty-fields.ts';

export type Container = LabelGroup['containers'][number] & Omit<LabelGroup, 'containers'>;

export const VERSION = {
  ...empty.VERSION,
  Version: '28.3.0',
  ApiVersion: '1.52',
  MinAPIVersion: '1.24',
  Os: 'linux',
};

export const INFO = {
  ...empty.INFO,
  Name: 'tsflannel',
  OSType: 'linux',
  ServerVersion: VERSION.Version,
  Swarm: { ...empty.SWARM, LocalNodeState: 'inactive' },
};

const STATUS_BY_HEALTH = {
  none: 'Up',
  starting: 'Up (health: starting)',
  healthy: 'Up (healthy)',
  unhealthy: 'Up (unhealthy)',
} as const;

export function containersOf(groups: readonly LabelGroup[], host: string): readonly Container[] {
  return groups.flatMap(({ containers, ...group }) => {
    const labels = { ...group.labels, 'io.tsflannel.host': host };
    return containers.map((container) => ({ ...container, ...group, labels }));
  });
}

/**
 * The id under which clients see a network. Docker's own id differs on each host, but clients need a single id to match
 * containers to networks.
 */
export function dockerNetworkId(network: NamedNetwork): string {
  return network.id.padEnd(64, '0');
}

/** An entry of /networks, and the response to /networks/ID. */
export function networkOf(network: NamedNetwork): object {
  return {
    ...empty.NETWORK,
    Id: dockerNetworkId(network),
    Name: network.name,
    Driver: 'bridge',
    Scope: 'local',
    EnableIPv4: true,
    Internal: network.internal,
    IPAM: { Driver: 'default', Options: {}, Config: [{ Subnet: network.range }] },
  };
}

/** An entry of /containers/json. */
export function summaryOf(container: Container, network: NamedNetwork): object {
  const health = container.health ?? 'none';
  return {
    Id: container.id,
    Names: [`/${container.name}`],
    Labels: container.labels,
    Ports: container.ports.map(listedPort),
    State: 'running',
    Status: STATUS_BY_HEALTH[health],
    Health: { Status: health, FailingStreak: 0 },
    HostConfig: { NetworkMode: network.name },
    NetworkSettings: networkSettingsOf(container, network),
    ...empty.SUMMARY,
  };
}

/** The response to /containers/ID/json. */
export function detailsOf(container: Container, network: NamedNetwork): object {
  return {
    Id: container.id,
    Name: `/${container.name}`,
    State: stateOf(container),
    Config: {
      Labels: container.labels,
      ExposedPorts: Object.fromEntries(container.ports.map((port) => [port, {}])),
      ...empty.CONFIG,
    },
    HostConfig: { NetworkMode: network.name, ...empty.HOST_CONFIG },
    NetworkSettings: { ...networkSettingsOf(container, network), ...empty.NETWORK_SETTINGS },
    Platform: 'linux',
    ...empty.DETAILS,
  };
}

/** A line of /events. */
export function eventOf(action: string, container: Container, atMs: number): object {
  return {
    Type: 'container',
    Action: action,
    Actor: {
      ID: container.id,
      Attributes: { ...container.labels, image: '', name: container.name },
    },
    scope: 'local',
    time: Math.floor(atMs / 1_000),
    timeNano: atMs * 1e6,
    // Clients before API 1.52 read these.
    status: action,
    id: container.id,
    from: '',
  };
}

function listedPort(port: string): object {
  const [number, protocol] = port.split('/');
  return { PrivatePort: Number(number), Type: protocol };
}

function stateOf({ health }: Container): object {
  const state = { Status: 'running', Running: true, ...empty.STATE };
  if (health === null) return state;
  return { ...state, Health: { Status: health, FailingStreak: 0, Log: [] } };
}

function networkSettingsOf(container: Container, network: NamedNetwork): object {
  const endpoint = {
    NetworkID: dockerNetworkId(network),
    IPAddress: container.address,
    IPPrefixLen: cidrLength(network.range),
    ...empty.ENDPOINT,
  };
  return {
    Networks: { [network.name]: endpoint },
    // Null means that a port is exposed but not published.
    Ports: Object.fromEntries(container.ports.map((port) => [port, null])),
  };
}
