/**
 * Changes of encryption: the checks before a host or the whole network takes WireGuard, and `rekey`. A host whose agent
 * misses such a change is cut off until the agent is back, so every host is asked before anything changes.
 */
import { createSocket } from 'node:dgram';
import { isDeepStrictEqual } from 'node:util';
import type { Replica } from '../cluster/replica.ts';
import type { NetworkConfig } from '../config/network-config.ts';
import { accepts, nullable, oneOf, shape } from '../config/strict-json.ts';
import type { Call } from '../control/protocol.ts';
import { deadline } from '../deadline.ts';
import { EXIT, type Refusal, refuse, shortList, TsflannelError } from '../errors.ts';
import { WIREGUARD_DEVICE } from '../kernel/desired-state.ts';
import { isAdoptableWireguard } from '../kernel/ownership.ts';
import { WIREGUARD_OBSTACLES, type WireguardObstacle, wireguardProblem } from '../kernel/problems.ts';
import type { NetlinkKernel } from '../netlink/kernel.ts';
import type { NodeId } from '../state/lease.ts';
import { type ClusterState, ownLease } from '../state/state.ts';
import { change, newestState } from './cluster-change.ts';
import { type FactSources, nodeRef } from './gather-facts.ts';
import { hostStatus } from './host-status.ts';

/** The time for a host to answer. It may have to load a kernel module first. */
const ASK_MS = 5_000;
const NAMED_MAX = 10;

/** Whether a host can have the WireGuard device: it can if there is no obstacle. */
export interface WireguardCheck {
  readonly obstacle: WireguardObstacle | null;
}
const wireguardCheck = shape<WireguardCheck>({ obstacle: nullable(oneOf(...WIREGUARD_OBSTACLES)) });

/** Checks this host. Loads the kernel module, and changes nothing else. */
export async function checkWireguard(kernel: NetlinkKernel, port: number): Promise<WireguardCheck> {
  const { links, wireguard } = await kernel.read();
  const holder = links.find(({ name }) => name === WIREGUARD_DEVICE);
  if (holder !== undefined && !isAdoptableWireguard(holder, wireguard)) return { obstacle: 'name-in-use' };
  if (wireguard?.port !== port && ((await isPortInUse('udp4', port)) || (await isPortInUse('udp6', port))))
    return { obstacle: 'port-in-use' };
  return { obstacle: (await kernel.supportsWireguard()) ? null : 'no-module' };
}

function isPortInUse(type: 'udp4' | 'udp6', port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = createSocket(type);
    const end = (isInUse: boolean): void => void socket.close(() => resolve(isInUse));
    socket.once('error', (error: NodeJS.ErrnoException) => end(error.code === 'EADDRINUSE'));
    socket.bind(port, () => end(false));
  });
}

/** Throws TsflannelError (exit 7) if the network is encrypted and this host cannot take part. */
export async function requireWireguard(
  kernel: NetlinkKernel,
  { WireGuard: wireguard }: NetworkConfig,
): Promise<void> {
  if (wireguard === undefined) return;
  const { obstacle } = await checkWireguard(kernel, wireguard.ListenPort);
  if (obstacle !== null) throw new TsflannelError(unavailable(obstacle, 'this host', wireguard.ListenPort));
}

/** A change that a person asks this host for. */
interface Change {
  readonly sources: FactSources;
  readonly replica: Replica;
  /** The person accepts that hosts which do not answer are cut off. */
  readonly yes: boolean;
  readonly call: Call;
}

/**
 * Asks all hosts before a configuration changes how packets are encrypted. Throws TsflannelError with the names of the hosts
 * that cannot have WireGuard (exit 7), or that do not answer (exit 9).
 */
export async function checkEncryptionChange(
  wish: Change,
  state: ClusterState,
  config: NetworkConfig,
): Promise<void> {
  const { Encryption: scope, WireGuard: wireguard } = config;
  if (scope === state.config.Encryption && isDeepStrictEqual(wireguard, state.config.WireGuard)) return;
  if (wireguard === undefined) return await requireAllAgents(wish, state);
  const port = wireguard.ListenPort;
  const hosts = leaseHolders(state);
  const checks = await Promise.all(hosts.map((host) => askForCheck(wish, state, host, port)));
  for (const obstacle of WIREGUARD_OBSTACLES) {
    const unable = hosts.filter((_, place) => checks[place]?.obstacle === obstacle);
    if (unable.length > 0) throw new TsflannelError(unavailable(obstacle, namesOf(wish, unable), port));
  }
  refuseSilent(
    wish,
    hosts.filter((_, place) => checks[place] === null),
  );
}

/** Asks one host whether it can use WireGuard; null if it does not answer, or does not know the request. */
async function askForCheck(
  { sources, replica, call }: Change,
  { members }: ClusterState,
  host: NodeId,
  port: number,
): Promise<WireguardCheck | null> {
  if (host === sources.nodeId) return await checkWireguard(sources.kernel, port);
  const member = members.get(host);
  const answer =
    member &&
    (await replica.ask(member.replicaId, { method: 'wireguard-check', port }, deadline(ASK_MS, call.signal)));
  return answer?.kind === 'host-view' && accepts(wireguardCheck, answer.view) ? answer.view : null;
}

/** Replaces the WireGuard key of this host, and resolves with the new public key. Throws TsflannelError. */
export async function rekey(wish: Change): Promise<string> {
  const { sources, replica, call } = wish;
  const { nodeId, keys } = sources;
  const state = await newestState(replica, call);
  const attributes = ownLease(state, nodeId)?.attributes;
  if (attributes?.wireguard === undefined) throw new TsflannelError(noKey());
  await requireAllAgents(wish, state);
  const wireguard = keys.create();
  await change(
    replica,
    { kind: 'update-attributes', nodeId, attributes: { ...attributes, wireguard } },
    'attributes-updated',
    call,
  );
  return wireguard.publicKey;
}

async function requireAllAgents(wish: Change, state: ClusterState): Promise<void> {
  if (wish.yes) return;
  const hosts = leaseHolders(state);
  const answers = await Promise.all(hosts.map((host) => hostStatus(wish.sources, host, wish.call.signal)));
  refuseSilent(
    wish,
    hosts.filter((_, place) => answers[place]?.status === null),
  );
}

/**
 * All hosts with a lease. Includes hosts that were removed or still run flannel: their containers are reached, and they
 * follow no change.
 */
function leaseHolders({ leases }: ClusterState): readonly NodeId[] {
  return [...new Set([...leases.values()].map(({ nodeId }) => nodeId))];
}

function refuseSilent(wish: Change, silent: readonly NodeId[]): void {
  if (silent.length === 0 || wish.yes) return;
  throw new TsflannelError(
    refuse(
      'hosts-would-miss-change',
      EXIT.unsafe,
      `No agent of this version answers on ${namesOf(wish, silent)}, so a change of encryption would cut off the containers there.`,
      'Start or upgrade the agents there first. With --yes those hosts go on as before, also in clear text, and the others do not talk to them until their agents are back.',
    ),
  );
}

function namesOf({ replica }: Change, hosts: readonly NodeId[]): string {
  const names = hosts.map((host) => nodeRef(replica, host).name).sort();
  return shortList(names, NAMED_MAX);
}

function unavailable(obstacle: WireguardObstacle, hosts: string, port: number): Refusal {
  const { code, text, fix } = wireguardProblem(obstacle, hosts, port);
  return refuse(code, EXIT.conflict, text, fix);
}

function noKey(): Refusal {
  return refuse(
    'no-wireguard-key',
    EXIT.failed,
    'This host has no WireGuard key to replace.',
    'Hosts get their keys when "tsflannel config set" switches "Encryption" on.',
  );
}
