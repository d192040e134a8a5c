/**
 * Warnings for commands that disconnect containers from those of other hosts. A user at a terminal is asked first; a
 * script is informed afterwards, in the text output and in the JSON field `cutOff`.
 */
import { networkInterfaces } from 'node:os';
import type { PeerStatus } from '../../api/status.ts';
import { isPathUp } from '../../api/status.ts';
import type { Context } from '../context.ts';
import { count } from '../text/format.ts';
import { readLastSubnetEnv } from './subnet-env.ts';

/** The containers of one host. */
export interface Disconnected {
  readonly subnet: string;
  /** The number of containers; null for another host, because only the host itself can count them. */
  readonly containers: number | null;
}

const SHOWN_MAX = 5;

/** Asks at a terminal before containers are disconnected. Throws TsflannelError (exit 9) when a person says no. */
export async function confirmDisconnect(context: Context, affected: readonly Disconnected[]): Promise<void> {
  for (const text of disconnectWarning(affected)) await context.confirmAtTerminal(text);
}

/** The sentence that warns before the command runs; an empty list if no containers are affected. */
export function disconnectWarning(affected: readonly Disconnected[]): readonly string[] {
  return affected.length > 0
    ? [`This disconnects ${list(affected)} from the containers of other hosts.`]
    : [];
}

/** The sentence that is printed after the command has run; an empty list if no containers are affected. */
export function disconnectNotice(affected: readonly Disconnected[]): readonly string[] {
  return affected.length > 0
    ? [`This has disconnected ${list(affected)} from the containers of other hosts.`]
    : [];
}

function list(affected: readonly Disconnected[]): string {
  const shown = affected
    .slice(0, SHOWN_MAX)
    .map(
      ({ subnet, containers }) =>
        `${containers === null ? 'containers' : count(containers, 'container')} on ${subnet}`,
    );
  const others = affected.length - shown.length;
  return [...shown, ...(others > 0 ? [count(others, 'other subnet')] : [])].join(', ');
}

/** The containers in the subnet of this host and on its named networks. Needs no agent. */
export async function ownContainers(context: Context): Promise<readonly Disconnected[]> {
  const [{ leaseContainers, namedNetworkContainers }, { parseSubnetFile }, { text = '' }] = await Promise.all(
    [
      import('../../runtime/containers/lease-containers.ts'),
      import('../../runtime/startup/subnet-file.ts'),
      readLastSubnetEnv(context),
    ],
  );
  const { network, ipv6Network } = parseSubnetFile(text);
  const ranges = [network, ipv6Network].filter((one) => one !== null);
  const interfaces = networkInterfaces();
  const host = { root: '/', networkInterfaces: () => interfaces };
  const inSubnet = await Promise.all(
    Object.keys(interfaces).map((bridge) => leaseContainers(host, ranges, [bridge])),
  );
  // Without subnet.env, skip the named networks: the host has left the cluster, so any that remain are disconnected
  // already.
  const named = network === null ? [] : await namedNetworkContainers(host);
  return [...inSubnet.filter((found) => found !== null), ...named].map(({ subnet, count }) => ({
    subnet,
    containers: count,
  }));
}

/** Other hosts that answer on the container network, and so may run containers, whatever state their agents are in. */
export async function reachablePeers(context: Context): Promise<readonly PeerStatus[]> {
  const { peers } = await context.ask('status', {});
  return peers.filter(({ path }) => isPathUp(path));
}

export function containersOf({ subnet, ipv6Subnet }: PeerStatus): Disconnected {
  return { subnet: subnet ?? ipv6Subnet ?? '', containers: null };
}
