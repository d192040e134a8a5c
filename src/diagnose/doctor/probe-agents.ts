/**
 * Probes the agents of other hosts over TCP: whether they answer, what time it is there and which feature level they know.
 * All are probed at once, each for one second. The probe sends nothing secret, and an answer counts only if it comes from
 * the holder of that node's key.
 */
import { connect } from 'node:net';
import type { Member } from '../../api/answers.ts';
import type { KnownMember } from '../../cluster/cluster-file.ts';
import { probe } from '../../cluster/probe.ts';
import { isPlaceholder } from '../../cluster/state/address-claims.ts';
import { nodeIdOf } from '../../cluster/state/member.ts';
import { deadline } from '../../lib/deadline.ts';
import { parseIp } from '../../lib/net/ip.ts';
import type { Contact } from './host-record.ts';

const CONTACT_MS = 1_000;
/** The most members to probe. Those in cluster.json come first, because they include the voters. */
const CONTACTS_MAX = 32;

type Target = Pick<Contact, 'nodeId' | 'name' | 'ip' | 'port'>;

/** Probes the members in cluster.json (`known`) and those that the agent lists. `ownPort` stands in for an unknown port. */
export async function probeAgents(
  ownId: string | null,
  known: readonly KnownMember[],
  members: readonly Member[],
  ownPort: number,
): Promise<readonly Contact[]> {
  const stored = known.map(({ nodeId, endpoint }) => ({ nodeId, ...endpoint }));
  const listed = members
    .filter(({ id }) => known.every(({ nodeId }) => nodeId !== id))
    .map(({ id, publicIp, publicIpv6, port = ownPort }) => ({
      nodeId: id,
      host: publicIp ?? publicIpv6 ?? '',
      port,
    }));
  const targets = [...stored, ...listed].flatMap(({ nodeId, host, port }) => {
    const ip = parseIp(host);
    const name = members.find(({ id }) => id === nodeId)?.name ?? nodeId.slice(0, 8);
    return ip === undefined || isPlaceholder(ip) || nodeId === ownId ? [] : [{ nodeId, name, ip, port }];
  });
  return await Promise.all(targets.slice(0, CONTACTS_MAX).map(probeAgent));
}

async function probeAgent(member: Target): Promise<Contact> {
  const outcome = await connectTo(member);
  if (outcome !== 'answered') return { ...member, outcome, clockAheadMs: null, featureLevel: null };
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
    featureLevel: answer?.featureLevel ?? null,
  };
}

function connectTo({ ip, port }: Target): Promise<Contact['outcome']> {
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
