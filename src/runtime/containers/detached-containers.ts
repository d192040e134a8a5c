/**
 * Finds running containers whose veth is no working port of their bridge, as after a network manager has taken the
 * bridge down. The runtime does not notice that. Pure.
 */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import type { Interfaces } from '../../lib/net/bridges.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { BridgePort } from '../../linux/netlink/devices/bridge-ports.ts';
import type { EngineNetwork } from '../engine/engine.ts';
import type { EngineContainer } from './containers.ts';

/** A running container on one bridge, according to its runtime. */
export interface Attachment {
  readonly id: string;
  readonly name: string;
  readonly pid: number;
  readonly address: Ip;
  readonly bridge: string;
  /** Whether the bridge has fewer working ports than containers. */
  readonly lacksPorts: boolean;
  readonly isBridgeDeleted: boolean;
}

/** The attachments that may be broken, and so are worth a query to the kernel. On most hosts `links` rules out all of them. */
export function suspectAttachments(
  containers: readonly EngineContainer[],
  networks: readonly Pick<EngineNetwork, 'id' | 'name' | 'device'>[],
  links: Interfaces['links'],
): readonly Attachment[] {
  const veths = links.filter(({ kind }) => kind === 'veth');
  // Also look for a detached or down veth: an extra port, such as a build's, can hide a missing one from the count.
  const hasLooseVeth = veths.some(({ name, up, master }) => name.startsWith('veth') && (!up || !master));
  const endpoints = containers.flatMap(({ id, name, state, isStopping, details, endpoints }) => {
    if (state === 'stopped' || isStopping || !details?.pid) return [];
    return endpoints.flatMap(({ network, addresses: [address] }) =>
      address === undefined ? [] : { id, name, pid: details.pid, address, network },
    );
  });
  const byNetwork = groupBy(endpoints, ({ network }) => network);

  return networks.flatMap(({ id, name, device }) => {
    const bridge = links.find((link) => link.name === device);
    const isBridgeDeleted = bridge === undefined;
    // Deleting a bridge leaves detached veths. If there are none, a missing bridge is in another network namespace.
    if (device === null || (isBridgeDeleted && !hasLooseVeth)) return [];

    const expected = byNetwork.get(id) ?? byNetwork.get(name) ?? [];
    const lacksPorts =
      veths.filter(({ up, master }) => up && master === bridge?.index).length < expected.length;
    return lacksPorts || hasLooseVeth
      ? expected.map((each) => ({ ...each, bridge: device, lacksPorts, isBridgeDeleted }))
      : [];
  });
}

export function withoutWorkingPort(
  attachments: readonly Attachment[],
  ports: readonly BridgePort[],
  links: Interfaces['links'],
): readonly Attachment[] {
  const down = new Set(links.filter(({ up }) => !up).map(({ index }) => index));
  const working = new Set(ports.filter(({ index }) => !down.has(index)).map(attachmentKey));
  return attachments.filter((attachment) => !working.has(attachmentKey(attachment)));
}

export function attachmentKey({ pid, bridge }: Pick<Attachment, 'pid' | 'bridge'>): string {
  return `${pid} ${bridge}`;
}

export function detachedProblems(
  detached: readonly Attachment[],
  all: readonly EngineContainer[],
): readonly Problem[] {
  if (detached.length === 0) return [];

  // Also list the containers that share a detached one's network namespace: restarting the owner leaves them in the old
  // one.
  const ids = new Set(detached.map(({ id }) => id));
  const sharers = all.filter(({ state, networkOwner }) => state !== 'stopped' && ids.has(networkOwner ?? ''));
  const owners = [...new Set(detached.map(({ name }) => name))].sort();

  const containers = [...owners, ...sharers.map(({ name }) => name)];
  const bridges = [...new Set(detached.map(({ bridge }) => bridge))].sort();
  const isBridgeDeleted = detached.some((each) => each.isBridgeDeleted);
  return [problem('containers-detached', { containers, bridges, isBridgeDeleted })];
}
