/** The documents of the Docker Engine API for one named network, built only from what the hosts have shared. Pure. */
import type { NamedNetwork } from '../../cluster/state/named-network.ts';
import type { LabelGroup } from '../../cluster/state/shared-labels.ts';
import type { Facts } from './filters.ts';

export type Container = LabelGroup['containers'][number] & Omit<LabelGroup, 'containers'>;

export const VERSION = { Version: '28.3.0', ApiVersion: '1.52', MinAPIVersion: '1.24', Os: 'linux' };
export const INFO = { Name: 'tsflannel', OSType: 'linux', Swarm: { LocalNodeState: 'inactive' } };

export function containersOf(groups: readonly LabelGroup[], host: string): readonly Container[] {
  return groups.flatMap(({ containers, ...group }) => {
    const labels = { ...group.labels, 'io.tsflannel.host': host };
    return containers.map((container) => ({ ...container, ...group, labels }));
  });
}

/** Docker gives a network another id on each host, but clients join containers and networks by it. */
const idOf = ({ id }: Pick<NamedNetwork, 'id'>): string => id.padEnd(64, '0');

export function networkOf(network: NamedNetwork): Readonly<Record<string, string | object>> {
  return { Id: idOf(network), Name: network.name, Driver: 'bridge', Scope: 'local', Labels: {} };
}

export function networkFacts({ name, id }: NamedNetwork): Facts {
  return { id: [idOf({ id })], name: [name], driver: ['bridge'], scope: ['local'], type: ['custom'] };
}

export function containerFacts({ id, name, labels, health, ports }: Container, network: NamedNetwork): Facts {
  const label = Object.entries(labels).flatMap(([key, value]) => [key, `${key}=${value}`]);
  const expose = ports.flatMap((port) => [port, port.replace('/tcp', '')]);
  const identity = { id: [id], name: [name, `/${name}`], container: [id, name], type: ['container'] };
  const place = { network: [idOf(network), network.name], scope: ['local'] };
  return { ...identity, ...place, label, expose, status: ['running'], health: [health ?? 'none'] };
}

function commonOf({ id, address, ports }: Container, network: NamedNetwork): object {
  const Networks = { [network.name]: { NetworkID: idOf(network), IPAddress: address } };
  const NetworkSettings = { Networks, Ports: Object.fromEntries(ports.map((port) => [port, null])) };
  return { Id: id, Image: '', Mounts: [], HostConfig: { NetworkMode: network.name }, NetworkSettings };
}

export function summaryOf(container: Container, network: NamedNetwork): object {
  const { name, health, labels: Labels, ports } = container;
  const Status = health === null ? 'Up' : `Up (${health === 'starting' ? 'health: ' : ''}${health})`;
  const Ports = ports.map((port) => ({ PrivatePort: Number.parseInt(port, 10), Type: port.split('/')[1] }));
  const state = { Created: 0, State: 'running', Status, Health: { Status: health ?? 'none' } };
  return Object.assign(commonOf(container, network), state, { Names: [`/${name}`], Labels, Ports });
}

export function detailsOf(container: Container, network: NamedNetwork): object {
  const { name, health, labels: Labels, ports } = container;
  const Config = { Env: [], Labels, ExposedPorts: Object.fromEntries(ports.map((port) => [port, {}])) };
  const State = { Status: 'running', Running: true, ...(health && { Health: { Status: health } }) };
  return { ...commonOf(container, network), Name: `/${name}`, Config, State };
}

/** Clients before API 1.52 read `status` and `id`. */
export function eventOf(Action: string, { id, name, labels }: Container, atMs: number): object {
  const times = { time: Math.floor(atMs / 1_000), timeNano: atMs * 1e6 };
  const Actor = { ID: id, Attributes: { ...labels, name } };
  return { Type: 'container', Action, Actor, scope: 'local', ...times, status: Action, id };
}
