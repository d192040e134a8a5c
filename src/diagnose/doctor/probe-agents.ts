/**
 * Probes the agents of other hosts over TCP: whether they answer, what time it is there and which feature level they know.
 * All are probed at once, each for one second. The probe sends nothing secret, and an answer counts only if it comes from
 * the holder of that node's key.
 */
import { connect } from 'node:net';
import type { Member } from '../../api/answers.ts';
import type { KnownMember } from '../../cluster/cluster-file.ts';
import { knownEndpoints } from '../../cluster/peers/member-endpoints.ts';
import { probe } from '../../cluster/rpc/probe.ts';
import { isPlaceholder } from '../../cluster/state/members/address-claims.ts';
import { nodeIdOf } from '../../cluster/state/members/member.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { type Ip, parseIp } from '../../lib/net/ip.ts';
import { CONTACTS_MAX, type Contact } from './host-record.ts';

const CONTACT_MS = 1_000;

type Target = Pick<Contact, 'nodeId' | 'name' | 'ip' | 'port'>;

interface ProbingHost {
  readonly nodeId: string | null;
  /** The port of this host's agent, which is also assumed for a member whose port is unknown. */
  readonly port: number;
  readonly addresses: readonly (Ip | null)[];
}

/** Probes the members in cluster.json (`known`) and those that the agent lists. */
export async function probeAgents(
  own: ProbingHost,
  known: readonly KnownMember[],
  members: readonly Member[],
): Promise<readonly Contact[]> {
  const listed = members
    .filter(({ id, gone }) => !gone && known.every(({ nodeId }) => nodeId !== id))
    .map(({ id, publicIp, publicIpv6, localAddress, port = own.port }) => ({
      nodeId: id,
      endpoint: { host: publicIp ?? publicIpv6 ?? '', port },
      localAddress: parseIp(localAddress ?? ''),
    }));
  const hosts = [...known, ...listed].flatMap((host) => {
    const { nodeId } = host;
    const name = members.find(({ id }) => id === nodeId)?.name ?? nodeId.slice(0, 8);
    const [first, ...others] = knownEndpoints([host], own.addresses).flatMap(({ host, port }) => {
      const ip = parseIp(host);
      return ip === undefined || isPlaceholder(ip) ? [] : [{ nodeId, name, ip, port }];
    });
    return first === undefined || nodeId === own.nodeId ? [] : [{ first, others }];
  });
  return await Promise.all(hosts.slice(0, CONTACTS_MAX).map(({ first, others }) => probeHost(first, others)));
}

/**
 * Probes a member at its announced and local addresses. A local address may lead to a foreign machine, so its
 * result counts only if the member's key responds there.
 */
async function probeHost(announced: Target, local: readonly Target[]): Promise<Contact> {
  const results = await Promise.all([probeAgent(announced), ...local.map(probeAgent)]);
  return results.find(({ clockAheadMs }) => clockAheadMs !== null) ?? results[0];
}

async function probeAgent(member: Target): Promise<Contact> {
  const outcome = await connectTo(member);
  if (outcome !== 'answered') return { ...member, outcome, clockAheadMs: null };
  const endpoint = { host: member.ip, port: member.port };
  const sentMs = Date.now();
  const answer = await probe(
    endpoint,
    ({ publicKey }) =>
      nodeIdOf(publicKey.export({ format: 'der', type: 'spki' }).toString('base64')) === member.nodeId,
    deadline(CONTACT_MS),
  );
  const halfwayMs = (sentMs + Date.now()) / 2;
  return {
    ...member,
    outcome,
    clockAheadMs: answer === null ? null : Math.round(answer.timeMs - halfwayMs),
  };
}

export function connectTo({ ip, port }: Pick<Target, 'ip' | 'port'>): Promise<Contact['outcome']> {
  return new Promise((resolve) => {
    const socket = connect({ host: ip, port });
    const end = (outcome: Contact['outcome']): void => {
      clearTimeout(timer);
      socket.destroy();
      resolve(outcome);
    };
    const timer = setTimeout(() => end('silent'), CONTACT_MS);
    socket.once('connect', () => end('answered'));
    socket.once('error', (error: NodeJS.ErrnoException) =>
      end(error.code === 'ECONNREFUSED' ? 'refused' : error.code === 'ETIMEDOUT' ? 'silent' : 'unreachable'),
    );
  });
}
